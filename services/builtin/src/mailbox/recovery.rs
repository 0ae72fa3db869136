//! Reads mailboxes from the store into memory, a page at a time, and checks that the store is the right one.

use std::{future::pending, sync::Arc};

use futures_util::future::BoxFuture;
use qmesh::{
    ServiceClient as _,
    durable::{self, Owned, StoreId, StoreRecord},
};

use crate::{
    mailbox::{
        Embedded, MailboxError, NodeReport, Seq, Store, StoreError,
        entry::unseal,
        instance::Instance,
        instance_state::{InstancePhase, InstanceState, MEMBERS},
        mailbox_state::SETTINGS,
        members::{Location, Members, StoredMembers},
    },
    overview::{REPORT_MAX, reports},
};

impl Instance {
    /// Checks the identity of the open store. If the store is not shared, loads all mailboxes.
    pub(super) async fn recover(&self) -> Result<(), StoreError> {
        let record = record_of(&**self.store.lock().await);
        let (id, earlier) = match &record {
            Some(record) => (Some(record.id), self.check_identity(record).await.map_err(StoreError::new)?),
            None => (None, None),
        };
        let has_moved =
            earlier.as_ref().zip(record.as_ref()).is_some_and(|(it, now)| it.has_other_address_than(now));
        let earlier = earlier.map(|earlier| earlier.id);
        let store = &mut **self.store.lock().await;
        let is_lost = if store.is_shared() {
            self.peers_report_lost_store(id).await?.unwrap_or_else(|| earlier.is_some() && earlier != id)
        } else {
            self.restore_members(store, id, earlier).await?;
            for mailbox in store.mailboxes().await?.iter().filter(|mailbox| *mailbox != MEMBERS) {
                let mut after = None;
                while let Some(last) = self.restore_page(store, mailbox, after).await? {
                    after = Some(last);
                }
            }
            self.with(InstanceState::mark_legacy_partial_mailboxes);
            false
        };
        let is_new_database = is_lost && has_moved && store.mailboxes().await?.is_empty();
        let is_lost = is_lost && !is_new_database;
        let awaits_import =
            is_new_database || record.as_ref().is_some_and(|it| self.may_have_lost_setting(it));
        self.with(|state| {
            (state.store, state.has_lost_database, state.awaits_import) =
                (record.clone(), is_lost, awaits_import);
        });
        self.flush(store, true).await?;
        // Record this store for the next start, unless it has yet to be accepted. A file that replaces a lost
        // file can be recorded, because this instance's entry in the member list still identifies the lost file.
        match record.filter(|_| !is_lost && !awaits_import) {
            Some(record) => self.guard.remember(record).await.map_err(StoreError::new),
            None => Ok(()),
        }
    }

    /// Starts to serve from a database that replaces a lost one, or from a store that awaits an import. Returns
    /// whether the instance had either.
    pub(super) async fn accept_store(&self) -> Result<bool, MailboxError> {
        let unaccepted =
            self.with(|state| state.store.clone().filter(|_| state.has_lost_database || state.awaits_import));
        let Some(record) = unaccepted else { return Ok(false) };
        self.guard.remember(record).await.map_err(|why| MailboxError::Store(why.to_string()))?;
        self.with(|state| {
            (state.has_lost_database, state.awaits_import) = (false, false);
            self.guard.set_problem(state.store_problem());
        });
        self.changed.notify_waiters();
        Ok(true)
    }

    /// Returns once another mesh has taken the store over.
    pub(super) async fn watch_owner(&self) -> StoreError {
        let Some(record) = self.with(|state| state.store.clone()) else { return pending().await };
        self.guard.advance(record.id, self).await;
        StoreError::new(self.guard.watch_owner(&record, self).await)
    }

    /// Records that the store has all writes so far.
    pub(super) async fn finish_generation(&self) {
        if let Some(record) = self.with(|state| state.store.clone()) {
            self.guard.finish(record.id, self).await;
        }
    }

    /// Whether the node has a file after a database, or its default file after another one.
    fn may_have_lost_setting(&self, current: &StoreRecord) -> bool {
        let earlier = self.guard.left_behind(current).filter(|_| !current.is_database());
        earlier.is_some_and(|earlier| earlier.is_database() || current.location.is_empty())
    }

    /// Refuses the store of another mesh. Returns the store that the node last had in the same location.
    async fn check_identity(
        &self,
        current: &StoreRecord,
    ) -> Result<Option<StoreRecord>, durable::StoreError> {
        self.guard.check_owner(current, self).await?;
        let earlier = self.guard.earlier(current).await?;
        // Earlier versions kept no record, so look for their store file instead.
        let has_file =
            || self.node.folder().is_some_and(|folder| folder.join(Embedded::MAILBOX_FILE).exists());
        if earlier.is_none() && current.is_database() && has_file() {
            self.guard.warn_of_move("");
        }
        Ok(earlier.filter(|earlier| earlier.location == current.location))
    }

    /// Whether every other instance on this shared store reports it as a replacement for a lost store. `None`
    /// if there are no such instances. Fails if an instance is serving from a different store.
    async fn peers_report_lost_store(&self, id: Option<StoreId>) -> Result<Option<bool>, StoreError> {
        let Some(id) = id.map(|id| id.to_string()) else { return Ok(None) };
        // Wait until the directory has been filled.
        self.node.knows_mesh().await;
        let replies = self
            .client
            .each(|instance_client| async move { instance_client.report().timeout(REPORT_MAX).await })
            .await;
        let mut is_lost = None;
        for report in reports(replies, |_, _| NodeReport::default()) {
            match report
                .store
                .filter(|_| report.is_shared == Some(true) && self.instances.allow(&report.node))
            {
                Some(same) if same == id => is_lost = Some(is_lost.unwrap_or(true) && report.has_lost_store),
                Some(_) if !report.has_lost_store => {
                    return Err(StoreError::new(format!(
                        "{} keeps the mailboxes in another database; give all instances the same one",
                        report.node
                    )));
                }
                _ => {}
            }
        }
        Ok(is_lost)
    }

    async fn restore_members(
        &self,
        store: &mut dyn Store,
        id: Option<StoreId>,
        earlier: Option<StoreId>,
    ) -> Result<(), StoreError> {
        let rows = store.load(MEMBERS).await?;
        let restored = self.with(|state| {
            let mut stored = StoredMembers::default();
            for row in &rows {
                if row.seq == SETTINGS {
                    stored = unseal(&row.entry)?;
                } else {
                    state.marks.restore(row)?;
                }
            }
            state.members = Members::new(&state.name, id, stored);
            state.change_members(|members| members.recognize_store(earlier));
            Ok(())
        });
        restored.map_err(|why: StoreError| {
            StoreError::new(format!("the list of instances is damaged ({why}); run `qmesh mailbox verify`"))
        })
    }

    /// Loads the rows after a sequence number and stores the resulting changes. Returns the last row, if any.
    async fn restore_page(
        &self,
        store: &mut dyn Store,
        mailbox: &str,
        after: Option<Seq>,
    ) -> Result<Option<Seq>, StoreError> {
        if self.with(|state| state.has_work()) {
            self.flush(store, false).await?;
        }
        let rows = self.timed(store.load_page(mailbox, after)).await?;
        self.with(|state| state.restore(mailbox, &rows, self.now()));
        Ok(rows.last().map(|row| row.seq))
    }

    /// Takes ownership of a mailbox in a shared store and loads it. Runs in a task, since it must not be
    /// cancelled halfway.
    pub(super) async fn load(self: &Arc<Self>, mailbox: &str) -> Result<(), MailboxError> {
        self.with(|state| state.check_mailbox(mailbox))?;
        let (instance, mailbox) = (Arc::clone(self), mailbox.to_owned());
        let loading = self.node.spawn(async move {
            let loaded = instance.load_pages(&mailbox).await;
            loaded.inspect_err(|why| instance.fail(why))
        });
        loading.await.ok().and_then(Result::ok).ok_or(MailboxError::Moving)
    }

    async fn load_pages(&self, mailbox: &str) -> Result<(), StoreError> {
        let should_load = self.with(|state| {
            state.locate(mailbox) == Ok(Location::Load)
                && state.loading.insert(mailbox.to_owned(), true).is_none()
        });
        if !should_load {
            return Ok(());
        }
        let mut after = None;
        // Lock the store for each page, so that other mailboxes' batches can run in between.
        while let Some(last) = self.restore_page(&mut **self.store.lock().await, mailbox, after).await?
            && self.with(|state| state.loading[mailbox])
        {
            after = Some(last);
        }
        self.with(|state| {
            if state.loading.remove(mailbox) == Some(false) {
                state.unload(mailbox);
            }
        });
        self.changed.notify_waiters();
        Ok(())
    }
}

impl Owned for Instance {
    fn swap<'a>(
        &'a self,
        expected: &'a str,
        new: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, durable::StoreError>> {
        Box::pin(async move {
            let mut store = self.store.lock().await;
            if self.with(|state| matches!(state.phase, InstancePhase::Ended(_))) {
                return Ok(None);
            }
            let owner = self.timed(store.swap_owner(expected, new)).await;
            self.guard.set_asynchronous_standbys(store.has_asynchronous_standbys());
            owner.inspect_err(|why| self.fail(why)).map_err(durable::StoreError::new)
        })
    }

    fn has_rollback(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.store.lock().await.has_rollback() })
    }

    fn clear_rollback(&self, is_accepted: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.store.lock().await.clear_rollback(is_accepted) })
    }
}

/// Returns the record of an open store, or `None` if the store has no identity.
fn record_of(store: &dyn Store) -> Option<StoreRecord> {
    let (id, location) = (StoreId(store.id()?), store.location());
    Some(if store.is_shared() {
        StoreRecord::in_database(id, &location)
    } else {
        StoreRecord::new(id, location)
    })
}
