//! The backup service of an instance: authorization, status and call handlers.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use qmesh::{Context, Receiver, Server, server::Decision};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    mailbox::{
        self, MailboxError, Standing,
        access::{Owners, check_operator},
        backup::{
            protocol::{
                Backup, BackupContract, BackupServer, CALL_MAX, Status, View, Wanted, Written, join, split,
            },
            record::Record,
            write::Checkpoints,
        },
        instance::{Instance, unix_ms},
        instance_state::{AWAITS_IMPORT, InstancePhase, InstanceState},
        mailbox_state::MailboxState,
        report::CurrentInstance,
    },
    topics,
};

/// Maximum pages that an instance reads or writes concurrently. Further calls wait.
const PAGES_MAX: usize = 4;
/// Maximum mailbox names in one reply. The rest need another call.
const NAMES_MAX: usize = 8192;

/// The state of the service.
#[derive(Clone)]
struct Handler {
    instance: CurrentInstance,
    owners: Vec<Owners>,
    /// Whether mailboxes on this node can subscribe to topics.
    has_topics: bool,
    /// Limits how many pages are read or written concurrently.
    pages: Arc<Semaphore>,
    checkpoints: Arc<Mutex<Checkpoints>>,
}

/// The backup service that runs alongside an instance.
pub(in crate::mailbox) fn server(
    instance: &CurrentInstance,
    owners: &[Owners],
    has_topics: bool,
) -> Server<BackupContract, impl Backup + use<>> {
    let (instance, pages) = (Arc::clone(instance), Arc::new(Semaphore::new(PAGES_MAX)));
    let handler =
        Handler { instance, owners: owners.to_vec(), has_topics, pages, checkpoints: Arc::default() };
    BackupServer::new(move || handler.clone()).version(qmesh_ingress::BUILT_IN_VERSION)
}

impl Handler {
    /// Returns the instance if this node is the call's target, the caller is an operator, and the node's
    /// rules let the caller use these `methods` of `mailbox.Mailbox`.
    fn authorize(&self, cx: &Context, node: &str, methods: &[&str]) -> Result<Arc<Instance>, MailboxError> {
        if cx.node() != node {
            return Err(MailboxError::Moving);
        }
        check_operator(cx, &self.owners)?;
        methods.iter().try_for_each(|method| check_rules(cx, mailbox::SERVICE, method))?;
        self.instance.lock().upgrade().ok_or(MailboxError::Moving)
    }

    /// Checks that the caller may subscribe to the topics in a settings record, as `configure` does.
    fn check_topics(&self, cx: &Context, record: &Record) -> Result<(), MailboxError> {
        match record {
            Record::Settings { topics, .. } if !topics.is_empty() && self.has_topics => {
                check_rules(cx, topics::SERVICE, "subscribe")
            }
            Record::Settings { mailbox, topics, .. } if !topics.is_empty() => {
                Err(MailboxError::Invalid(format!(
                    "{mailbox} subscribes to topics, but topics are not enabled for the mailboxes of {}; see MailboxService::topics",
                    cx.node()
                )))
            }
            _ => Ok(()),
        }
    }
}

fn check_rules(cx: &Context, service: &str, method: &str) -> Result<(), MailboxError> {
    if cx.node_ref().decide(cx.caller(), service, method) == Decision::Allow {
        return Ok(());
    }
    Err(MailboxError::Refused(format!("{} may not call {service}/{method}", cx.caller())))
}

impl Instance {
    fn view(&self, state: &InstanceState) -> Result<View, MailboxError> {
        if state.phase != InstancePhase::Serving {
            return Err(MailboxError::Moving);
        }
        if state.awaits_import {
            return Err(MailboxError::Invalid(AWAITS_IMPORT.to_owned()));
        }
        if state.has_lost_store() {
            return Err(MailboxError::Invalid("the node has lost its store".to_owned()));
        }
        if state.is_shared {
            let snapshot = self.node.directory().snapshot();
            let names = snapshot.endpoints(mailbox::SERVICE).iter().map(|record| record.name.clone());
            let mut owners: Vec<_> = names.filter(|name| state.members.is_live(name)).collect();
            if owners.iter().any(|name| !state.members.drained.contains(name)) {
                owners.retain(|name| !state.members.drained.contains(name));
            }
            owners.sort_unstable();
            let shared_store =
                Some(state.store.as_ref().map(|store| store.id.to_string()).unwrap_or_default());
            return Ok(View { shared_store, members: BTreeMap::new(), owners });
        }
        let members = state.members.stored.members.clone();
        // A member's `standing` is its membership status.
        let serving = members.iter().filter(|(_, member)| member.standing == Standing::Serving);
        Ok(View { shared_store: None, owners: serving.map(|(name, _)| name.clone()).collect(), members })
    }

    fn status(&self, state: &InstanceState, after: Option<&str>) -> Result<Status, MailboxError> {
        let non_empty = || state.mailboxes.values().filter(|queues| queues.rows() > 0);
        let is_stray = |mailbox| !state.is_shared && state.members.owner(mailbox) != Some(&state.name);
        Ok(Status {
            view: self.view(state)?,
            stray_rows: non_empty()
                .filter(|queues| is_stray(&queues.name))
                .map(|queues| queues.rows() as u64)
                .sum(),
            messages: non_empty().map(MailboxState::all_messages).sum(),
            names: after
                .map(|after| next_names(non_empty().map(|queues| &*queues.name), after))
                .unwrap_or_default(),
            unix_ms: unix_ms(&self.node),
            order_epoch: format!("{:x}", state.order_epoch),
        })
    }
}

/// Returns the first page of sorted names that follow `after`.
fn next_names<'a>(names: impl Iterator<Item = &'a str>, after: &str) -> Vec<String> {
    names.filter(|name| *name > after).take(NAMES_MAX).map(str::to_owned).collect()
}

// === impl Handler ===

impl Backup for Handler {
    async fn status(
        &self,
        cx: &Context,
        node: String,
        after: Option<String>,
    ) -> Result<Status, MailboxError> {
        let instance = self.authorize(cx, &node, &[])?;
        let mut status = instance.with(|state| instance.status(state, after.as_deref()))?;
        if let Some(after) = after.filter(|_| status.view.shared_store.is_some()) {
            // Run this in a task, because a store operation must not be cancelled halfway.
            let listing = cx.node_ref().spawn(async move { instance.stored_mailboxes().await });
            let stored = listing.await.map_err(|_ended| MailboxError::Moving)?;
            let mut stored = stored.map_err(|why| MailboxError::Store(why.to_string()))?;
            stored.sort_unstable();
            status.names = next_names(stored.iter().map(String::as_str), &after);
        }
        Ok(status)
    }

    async fn export(
        &self,
        cx: &Context,
        node: String,
        wanted: Wanted,
    ) -> Result<Receiver<String>, MailboxError> {
        let instance = self.authorize(cx, &node, &["peek"])?;
        let _permit = self.pages.acquire().await;
        let page = Box::pin(instance.read_page(wanted)).await?;
        Ok(split(&(instance.with(|state| instance.view(state))?, page)))
    }

    async fn import(
        &self,
        cx: &Context,
        node: String,
        run: String,
        records: Receiver<String>,
    ) -> Result<Written, MailboxError> {
        let instance = self.authorize(cx, &node, &["send", "configure"])?;
        let permit = Arc::clone(&self.pages).acquire_owned().await;
        let timed_out = |_late| MailboxError::Invalid("the page has not arrived within a minute".to_owned());
        let records: Vec<Record> = timeout(CALL_MAX, join(records)).await.map_err(timed_out)??;
        records.iter().try_for_each(|record| self.check_topics(cx, record))?;
        if instance.with(|state| state.awaits_import) {
            instance.accept_store().await?;
        }
        let checkpoints = Arc::clone(&self.checkpoints);
        // Run this in a task, so that the checkpoints advance even if the call is cancelled.
        let writing = cx.node_ref().spawn(async move {
            let _permit = permit;
            instance.write_page(&records, &run, &checkpoints).await
        });
        writing.await.map_err(|_ended| MailboxError::Store("the service has stopped".to_owned()))?
    }
}
