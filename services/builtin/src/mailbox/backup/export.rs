//! Writes a backup: lists all mailboxes, then reads each in order from its owner.
//!
//! A message keeps its sequence number when its mailbox moves, and when it is dead-lettered or requeued. An
//! export can therefore resume at any instance without missing messages.

use std::collections::{BTreeSet, VecDeque};

use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::mailbox::{
    MailboxError,
    backup::{
        BackupError, Backups, Contents, Progress,
        format::Writer,
        protocol::{Copied, Cursor, PAGE_RECORDS_MAX, Page, View, Wanted, join},
        survey::{RetryDeadline, Survey, call},
        transport::Transport,
    },
};

/// One pass over all mailboxes.
pub(super) struct Pass {
    /// The latest snapshot of the instances, taken while no mailbox was moving.
    pub(super) survey: Survey,
    remaining: Remaining,
    retry_deadline: RetryDeadline,
}

/// The mailboxes that a pass has yet to read.
struct Remaining {
    mailboxes: VecDeque<String>,
    /// The resume position in the first mailbox.
    cursor: Option<Cursor>,
}

impl<T: Transport> Backups<T> {
    /// Writes a backup of all mailboxes and flushes `output`. The backup contains every message that had a
    /// receipt before this call and is not deleted during it, except [damaged](Contents::damaged) messages.
    ///
    /// # Errors
    /// [`BackupError`]. The output then has no trailer, so an import cannot mistake it for a complete backup.
    ///
    /// # Cancel safety
    /// Cancellation has the same effect as an error.
    pub async fn export(&mut self, mut output: impl AsyncWrite + Unpin) -> Result<Contents, BackupError> {
        let mut pass = self.begin_pass().await?;
        let mut writer = Writer::new(rand::random(), pass.survey.unix_ms);
        let expected = Some(pass.survey.messages);
        while let Some((node, page)) = self.next_page(&mut pass, |_| None).await? {
            let added = page.records.iter().try_for_each(|record| writer.add(record));
            added.map_err(|error| BackupError::at(&node, error))?;
            output.write_all(&writer.take()).await?;
            (self.on_progress)(Progress { done: writer.contents().all_messages(), expected });
        }
        writer.finish();
        output.write_all(&writer.take()).await?;
        output.flush().await?;
        Ok(writer.contents())
    }

    pub(super) async fn begin_pass(&mut self) -> Result<Pass, BackupError> {
        let mut retry_deadline = RetryDeadline::default();
        let mut survey = self.survey(&mut retry_deadline).await?;
        let mut remaining = loop {
            match self.list(&survey.view).await {
                Ok(names) => break Remaining { mailboxes: names.into_iter().collect(), cursor: None },
                Err(error) => survey = self.resume(error, &survey, &mut retry_deadline).await?,
            }
        };
        retry_deadline.reset();
        remaining.group_by_owner(&survey.view);
        Ok(Pass { survey, remaining, retry_deadline })
    }

    /// Returns the next page, and its node. `copied` returns what earlier passes have read of a mailbox.
    pub(super) async fn next_page(
        &mut self,
        Pass { survey, remaining, retry_deadline }: &mut Pass,
        copied: impl Fn(&str) -> Option<Copied>,
    ) -> Result<Option<(String, Page)>, BackupError> {
        while let Some((node, wanted)) = remaining.next(&survey.view, &copied) {
            match call(node, self.read(node, wanted, &survey.view)).await {
                Ok(page) => {
                    remaining.advance(&page);
                    retry_deadline.reset();
                    return Ok(Some((node.to_owned(), page)));
                }
                Err(error) => {
                    *survey = self.resume(error, survey, retry_deadline).await?;
                    remaining.group_by_owner(&survey.view);
                }
            }
        }
        Ok(None)
    }

    /// Waits until the export can resume after an error. Fails if messages were lost in the meantime.
    async fn resume(
        &mut self,
        error: BackupError,
        earlier: &Survey,
        retry_deadline: &mut RetryDeadline,
    ) -> Result<Survey, BackupError> {
        let survey = self.recover(error, retry_deadline).await?;
        let lost = survey.view.lost_since(&earlier.view).cloned();
        lost.map_or(Ok(survey), |node| Err(BackupError::Lost(node)))
    }

    /// Reads a page, provided that the instances still match the survey.
    async fn read(&mut self, node: &str, wanted: Wanted, surveyed: &View) -> Result<Page, MailboxError> {
        let (view, page): (View, Page) = join(self.transport.export(node, wanted).await?).await?;
        if view == *surveyed { Ok(page) } else { Err(MailboxError::Moving) }
    }

    /// Lists all mailboxes, provided that the instances still match the survey.
    async fn list(&mut self, view: &View) -> Result<BTreeSet<String>, BackupError> {
        let mut names = BTreeSet::new();
        for node in view.owners.iter().take(if view.shared_store.is_some() { 1 } else { usize::MAX }) {
            let mut after = Some(String::new());
            while after.is_some() {
                let status = call(node, self.transport.status(node, after)).await?;
                if status.view != *view {
                    return Err(BackupError::at(node, MailboxError::Moving));
                }
                after = status.names.last().cloned();
                names.extend(status.names);
            }
        }
        Ok(names)
    }
}

impl Remaining {
    /// Groups mailboxes by node so that they can share calls. A partly read mailbox stays first.
    fn group_by_owner(&mut self, view: &View) {
        let partly_read = usize::from(self.cursor.is_some());
        self.mailboxes.make_contiguous()[partly_read..].sort_by_cached_key(|mailbox| view.owner(mailbox));
    }

    /// Returns the node to call next, and a request for the mailboxes at the front of the queue that this
    /// node owns.
    fn next<'a>(&self, view: &'a View, copied: impl Fn(&str) -> Option<Copied>) -> Option<(&'a str, Wanted)> {
        let node = view.owner(self.mailboxes.front()?);
        let same_owner =
            self.mailboxes.iter().take(PAGE_RECORDS_MAX).take_while(|next| view.owner(next) == node);
        let mailboxes = Vec::from_iter(same_owner.cloned());
        let copied = mailboxes.iter().filter_map(|name| Some((name.clone(), copied(name)?))).collect();
        Some((node, Wanted { mailboxes, cursor: self.cursor, copied }))
    }

    fn advance(&mut self, &Page { finished, cursor, .. }: &Page) {
        self.mailboxes.drain(..finished.min(self.mailboxes.len()));
        self.cursor = cursor;
    }
}
