//! Stores a page of an import in the mailboxes of an instance.
//!
//! A message keeps its sequence number, so a message that is still present is recognized regardless of age.
//! An acknowledged message is forgotten after ten minutes. To skip such messages, the instance keeps a
//! checkpoint per mailbox.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use qmesh::server::ClockReading;
use tokio::time::Instant;

use crate::mailbox::{
    MailboxError, Member, Row, Seq, Settings,
    backup::{
        Imported,
        protocol::{PAGE_RECORDS_MAX, PAGE_TIME, ROLLBACK, Written},
        record::{Record, Restored},
    },
    entry::{Entry, seal},
    instance::Instance,
    instance_state::InstanceState,
    mailbox_state::{MailboxState, SETTINGS},
};

/// Maximum mailboxes for which an instance keeps an import checkpoint. Without a checkpoint, a repeated
/// import restores acknowledged messages.
const CHECKPOINTS_MAX: usize = 100_000;

/// Checkpoints of the latest import. They are discarded whenever the store may have lost the imported rows:
/// after a service restart or a membership change.
#[derive(Default)]
pub(super) struct Checkpoints {
    instance: Weak<Instance>,
    members: BTreeMap<String, Member>,
    /// The name of the import that the checkpoints belong to.
    run: String,
    /// For each mailbox, the last record that the store has confirmed.
    last_stored: BTreeMap<String, Seq>,
}

/// Imports the records of one mailbox in a page.
struct MailboxImport<'a> {
    mailbox: &'a str,
    checkpoint: Option<Seq>,
    is_rollback: bool,
    now: ClockReading,
    written: Written,
}

impl Instance {
    /// Stores the records of a page, stopping at the first that does not fit or belongs to another instance.
    pub(super) async fn write_page(
        self: &Arc<Self>,
        records: &[Record],
        run: &str,
        checkpoints: &Mutex<Checkpoints>,
    ) -> Result<Written, MailboxError> {
        let records = &records[..records.len().min(PAGE_RECORDS_MAX)];
        let restored = records.iter().map(Record::restored).collect::<Result<Vec<_>, _>>()?;
        let members = self.with(|state| state.members.stored.members.clone());
        checkpoints.lock().begin(self, members, run);
        let (mut restored, mut commits, started_at) = (restored.into_iter(), Vec::new(), Instant::now());
        let mut total = Written::default();
        for records in records.chunk_by(|one, next| one.position().0 == next.position().0) {
            let mailbox = records[0].position().0;
            let checkpoint = checkpoints.lock().last_stored(run, mailbox);
            let stored = self.with_mailbox(mailbox, |state| {
                let mut importer = MailboxImport {
                    mailbox,
                    checkpoint,
                    is_rollback: run.starts_with(ROLLBACK),
                    now: self.now(),
                    written: Written::default(),
                };
                let stored =
                    restored.by_ref().take(records.len()).try_for_each(|one| importer.store(state, one));
                Ok((Written { error: stored.err(), ..importer.written }, state.confirm(mailbox, true)))
            });
            match stored.await {
                Ok((Written { done, counts, error }, commit)) => {
                    commits.push((commit, records[..done].last()));
                    (total.done, total.error) = (total.done + done, error);
                    total.counts += counts;
                }
                Err(error) => total.error = Some(error),
            }
            if total.error.is_some() || started_at.elapsed() >= PAGE_TIME {
                break;
            }
        }
        for (commit, last) in commits {
            commit.wait().await?;
            if let Some((mailbox, seq)) = last.map(Record::position) {
                checkpoints.lock().advance(run, mailbox, seq);
            }
        }
        Ok(total)
    }
}

impl MailboxImport<'_> {
    fn store(&mut self, state: &mut InstanceState, restored: Restored) -> Result<(), MailboxError> {
        self.written.counts += match restored {
            Restored::Settings(settings) => self.configure(state, &settings)?,
            Restored::Message(entry, row) => self.add(state, &entry, row)?,
            Restored::Nothing => Imported { damaged: 1, ..Imported::default() },
        };
        self.written.done += 1;
        Ok(())
    }

    fn configure(&self, state: &mut InstanceState, settings: &Settings) -> Result<Imported, MailboxError> {
        state.check_mailbox(self.mailbox)?;
        state.step(self.mailbox, self.now, MailboxState::drop_lost_settings);
        if *state.settings(self.mailbox) == Settings::default() {
            let row = Row { seq: SETTINGS, entry: seal(settings), body: bytes::Bytes::new() };
            state.import(self.mailbox, vec![row], self.now)?;
        }
        let is_same = state.settings(self.mailbox) == settings;
        if !is_same {
            let mailbox = self.mailbox;
            tracing::warn!(target: "qmesh::mailbox", mailbox, "the mailbox keeps its settings, which differ from the backup");
        }
        Ok(Imported { settings: is_same.into(), other_settings: (!is_same).into(), ..Imported::default() })
    }

    fn add(&self, state: &mut InstanceState, entry: &Entry, row: Row) -> Result<Imported, MailboxError> {
        let Self { mailbox, checkpoint, now, .. } = *self;
        let queues = state.mailboxes.get(mailbox);
        let present = queues.and_then(|queues| queues.entry(row.seq));
        let is_revived = self.is_rollback
            && checkpoint < Some(row.seq)
            && queues.is_some_and(|it| it.has_tombstone(row.seq));
        if is_revived || present.is_some_and(|present| present.damaged) {
            state.check_disk(entry.bytes)?;
            state.step(mailbox, now, |queues, ctx| queues.delete_rows(&[row.seq], ctx));
            state.import(mailbox, vec![row], now)?;
            return Ok(Imported { stored: 1, ..Imported::default() });
        }
        if present.is_some() {
            return Ok(Imported { present: 1, ..Imported::default() });
        }
        if checkpoint >= Some(row.seq)
            || queues.is_some_and(|queues| {
                queues.was_recently_accepted(row.seq, entry, now.unix_ms, &state.limits)
            })
        {
            return Ok(Imported { handled: 1, ..Imported::default() });
        }
        state.check_mailbox(mailbox)?;
        state.check_capacity(entry.bytes)?;
        state.step_quietly(mailbox, now, |queues, ctx| queues.check_capacity_for(entry, ctx.limits))?;
        state.import(mailbox, vec![row], now)?;
        Ok(Imported { stored: 1, ..Imported::default() })
    }
}

impl Checkpoints {
    /// Discards the checkpoints unless the instance, the members and the import are all unchanged.
    fn begin(&mut self, instance: &Arc<Instance>, members: BTreeMap<String, Member>, run: &str) {
        let instance = Arc::downgrade(instance);
        if !self.instance.ptr_eq(&instance) || self.members != members || self.run != run {
            *self = Self { instance, members, run: run.to_owned(), last_stored: BTreeMap::new() };
        }
    }

    fn last_stored(&self, run: &str, mailbox: &str) -> Option<Seq> {
        self.last_stored.get(mailbox).copied().filter(|_| self.run == run)
    }

    fn advance(&mut self, run: &str, mailbox: &str, seq: Seq) {
        if self.run == run
            && (self.last_stored.len() < CHECKPOINTS_MAX || self.last_stored.contains_key(mailbox))
        {
            let last_stored = self.last_stored.entry(mailbox.to_owned()).or_default();
            *last_stored = seq.max(*last_stored);
        }
    }
}
