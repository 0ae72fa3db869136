//! Reads a backup and sends each record to the instance that owns its mailbox.

use std::{collections::BTreeSet, ops::AddAssign};

use serde::{Deserialize, Serialize};
use tokio::io::AsyncRead;

use crate::mailbox::{
    MailboxError,
    backup::{
        BackupError, Backups, Progress,
        format::Reader,
        protocol::{PAGE_BYTES_MAX, PAGE_RECORDS_MAX, ROLLBACK, Written, split},
        record::Record,
        survey::{RetryDeadline, Survey, call},
        transport::Transport,
    },
    instance_state::AWAITS_IMPORT,
};

/// The result of an import. Dead letters count as messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Imported {
    /// The number of messages stored.
    pub stored: u64,
    /// The number of messages that were already in their mailbox.
    pub present: u64,
    /// The number of messages skipped because they were already handled: their mailbox had received them
    /// earlier, and they were then acknowledged or purged.
    pub handled: u64,
    /// The number of mailboxes whose settings now match the backup.
    pub settings: u64,
    /// The number of mailboxes that kept different existing settings.
    pub other_settings: u64,
    /// The number of messages [missing](super::Contents::damaged) from the backup.
    pub damaged: u64,
}

/// An import in progress.
struct ImportRun {
    /// The name under which instances track this import's progress.
    name: String,
    /// The latest snapshot of the instances, which determines the owner of each mailbox.
    survey: Survey,
    retry_deadline: RetryDeadline,
    counts: Imported,
}

impl<T: Transport> Backups<T> {
    /// Adds the messages, dead letters and settings of a backup to the mailboxes. Existing messages and
    /// settings are left unchanged.
    ///
    /// Each instance keeps checkpoints of the most recently imported backup for as long as the instance runs.
    /// Importing that backup again therefore skips messages that were acknowledged or purged since the first
    /// import.
    ///
    /// # Errors
    /// [`BackupError`]. The records before a damaged line are stored. Call [`verify`](super::verify) first to
    /// check the whole backup.
    ///
    /// # Cancel safety
    /// If the future is dropped, only some of the records are stored. Repeat the import.
    pub async fn import(&mut self, input: impl AsyncRead + Unpin) -> Result<Imported, BackupError> {
        let reader = Reader::open(input).await?;
        self.import_as("", reader.id, reader).await
    }

    /// Like [`import`](Self::import), but also restores messages that were deleted after an earlier import.
    ///
    /// # Errors
    /// Same as [`import`](Self::import).
    pub async fn import_again(&mut self, input: impl AsyncRead + Unpin) -> Result<Imported, BackupError> {
        self.import_as("", rand::random(), Reader::open(input).await?).await
    }

    /// Like [`import_again`](Self::import_again), but also restores acknowledged messages within their
    /// deduplication window. Use it if the receivers' state returns to the time of the backup too.
    ///
    /// # Errors
    /// Same as [`import`](Self::import).
    pub async fn import_for_rollback(
        &mut self,
        input: impl AsyncRead + Unpin,
    ) -> Result<Imported, BackupError> {
        self.import_as(ROLLBACK, rand::random(), Reader::open(input).await?).await
    }

    async fn import_as(
        &mut self,
        kind: &str,
        run: u64,
        mut reader: Reader<impl AsyncRead + Unpin>,
    ) -> Result<Imported, BackupError> {
        let name = format!("{kind}{run:016x}");
        let survey = self.survey_for_import(&name).await?;
        let (retry_deadline, counts) = (RetryDeadline::default(), Imported::default());
        let mut run = ImportRun { name, survey, retry_deadline, counts };
        loop {
            let mut page = Vec::new();
            let has_more = read_page(&mut page, &mut reader).await;
            self.store(page, &mut run).await?;
            (self.on_progress)(Progress { done: reader.contents().all_messages(), expected: None });
            if !has_more? {
                return Ok(run.counts);
            }
        }
    }

    /// Also sends an empty page to each instance that awaits an import, which makes it serve from its store.
    async fn survey_for_import(&mut self, run: &str) -> Result<Survey, BackupError> {
        let mut told = BTreeSet::new();
        loop {
            match self.survey(&mut RetryDeadline::default()).await {
                Err(BackupError::Instance { node, error: MailboxError::Invalid(why) })
                    if why == AWAITS_IMPORT && !told.contains(&node) =>
                {
                    call(&node, self.transport.import(&node, run, split(&Vec::<Record>::new()))).await?;
                    told.insert(node);
                }
                result => return result,
            }
        }
    }

    /// Stores records, and keeps the order within each mailbox.
    async fn store(&mut self, mut records: Vec<Record>, run: &mut ImportRun) -> Result<(), BackupError> {
        while let Some(first) = records.first() {
            let view = &run.survey.view;
            let node = view.owner(first.position().0);
            let (mut for_node, others): (Vec<_>, Vec<_>) =
                records.into_iter().partition(|record| view.owner(record.position().0) == node);
            let error = match call(node, self.transport.import(node, &run.name, split(&for_node))).await {
                Ok(Written { done, counts, error }) => {
                    if done > 0 {
                        run.retry_deadline.reset();
                    }
                    for_node.drain(..done.min(for_node.len()));
                    run.counts += counts;
                    error.map(|error| BackupError::at(node, error))
                }
                Err(error) => Some(error),
            };
            for_node.extend(others);
            records = for_node;
            if let Some(error) = error {
                run.survey = self.recover(error, &mut run.retry_deadline).await?;
            }
        }
        Ok(())
    }
}

/// Reads a page of records. Returns whether more records follow.
async fn read_page(
    page: &mut Vec<Record>,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<bool, BackupError> {
    let start = reader.bytes;
    while page.len() < PAGE_RECORDS_MAX && reader.bytes.wrapping_sub(start) < PAGE_BYTES_MAX {
        let Some(record) = reader.next().await? else { return Ok(false) };
        page.push(record);
    }
    Ok(true)
}

// === impl Imported ===

impl AddAssign for Imported {
    fn add_assign(&mut self, Self { stored, present, handled, settings, other_settings, damaged }: Self) {
        self.stored += stored;
        self.present += present;
        self.handled += handled;
        self.settings += settings;
        self.other_settings += other_settings;
        self.damaged += damaged;
    }
}
