//! Finds the mailbox instances of a mesh, and waits until their membership is stable.
//!
//! Rows only ever move to the owner of their mailbox. A stray row is a row that one instance holds and
//! another instance owns, such as a message that a second (fallback) node accepted. Suppose that all
//! instances agree on the member list and no instance holds stray rows. Then every earlier message is at its
//! owner, and stays there until the list changes.

use std::{collections::BTreeMap, time::Duration};

use qmesh::{Failure, Outcome, Reason};
use tokio::time::{Instant, sleep, timeout};

use crate::mailbox::{
    self, MailboxError, Standing,
    backup::{
        BackupError, Backups,
        protocol::{CALL_MAX, Status, View},
        transport::Transport,
    },
    members::rank,
};

/// Time to wait for an instance that serves mailboxes to start serving backups too. After this time, the
/// operation fails with an error that names the node.
const LAG_MAX: Duration = Duration::from_secs(3);
/// The delay before the instances are queried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A snapshot of the instances, taken while no mailbox was moving.
pub(super) struct Survey {
    pub(super) view: View,
    /// The number of messages and dead letters that the instances have in memory.
    pub(super) messages: u64,
    pub(super) unix_ms: u64,
    /// The [`Status::order_epoch`] of each instance.
    pub(super) order_epochs: Vec<String>,
}

/// Decides when to stop retrying.
#[derive(Default)]
pub(super) struct RetryDeadline {
    /// The time at which progress stopped.
    stalled_since: Option<Instant>,
    /// The time since which every attempt has found an instance without backup support.
    unsupported_since: Option<Instant>,
    /// The fewest stray rows (rows that another instance owns) that each node has reported since the last
    /// reset.
    stray_rows: BTreeMap<String, u64>,
}

impl<T: Transport> Backups<T> {
    /// Waits until all instances reply, agree, and hold only their own mailboxes.
    pub(super) async fn survey(&mut self, retry_deadline: &mut RetryDeadline) -> Result<Survey, BackupError> {
        loop {
            match Box::pin(self.query_all(retry_deadline)).await {
                Ok(survey) => return Ok(survey),
                Err(error) => retry_deadline.wait(error, self.retry_deadline).await?,
            }
        }
    }

    /// Surveys again after a transient error. Returns any other error.
    pub(super) async fn recover(
        &mut self,
        error: BackupError,
        retry_deadline: &mut RetryDeadline,
    ) -> Result<Survey, BackupError> {
        retry_deadline.wait(error, self.retry_deadline).await?;
        self.survey(retry_deadline).await
    }

    async fn query_all(&mut self, retry_deadline: &mut RetryDeadline) -> Result<Survey, BackupError> {
        let instances = self.transport.instances().await.map_err(BackupError::Directory)?;
        if let Some((node, _)) = instances.iter().find(|(_, has_backups)| !**has_backups) {
            return Err(BackupError::Unsupported(node.clone()));
        }
        let (mut first, mut messages, mut error_to_retry) = (None::<(&String, Status)>, 0, None);
        let mut order_epochs = Vec::new();
        for node in instances.keys() {
            let status = call(node, self.transport.status(node, None)).await?;
            messages += status.messages;
            order_epochs.push(status.order_epoch.clone());
            if status.stray_rows > 0 {
                retry_deadline.record_stray_rows(node, status.stray_rows);
                error_to_retry = Some(BackupError::HandOver(node.clone()));
            }
            match &first {
                Some((other, known)) if known.view != status.view => {
                    error_to_retry = Some(BackupError::Divided((*other).clone(), node.clone()));
                }
                Some(_) => {}
                None => first = Some((node, status)),
            }
        }
        let Some((node, Status { view, unix_ms, .. })) = first else {
            let why = format!("no node serves {}", mailbox::SERVICE);
            return Err(BackupError::Directory(
                Failure::new(Outcome::NotSent, Reason::NoEndpoint, why).into(),
            ));
        };
        if let Some(unavailable_node) = view.holders().find(|holder| !instances.contains_key(*holder)) {
            return Err(BackupError::Away(unavailable_node.clone()));
        }
        if view.owners.is_empty() {
            return Err(BackupError::at(node, MailboxError::Moving));
        }
        error_to_retry.map_or(Ok(Survey { view, messages, unix_ms, order_epochs }), Err)
    }
}

/// Waits for a call to a node, with a timeout.
pub(super) fn call<T>(
    node: &str,
    call: impl Future<Output = Result<T, MailboxError>>,
) -> impl Future<Output = Result<T, BackupError>> {
    let timed_out =
        |_late| Err(Failure::new(Outcome::Unknown, Reason::DeadlineExceeded, "no answer in time").into());
    let call = Box::pin(timeout(CALL_MAX, call));
    async move { call.await.unwrap_or_else(timed_out).map_err(|error| BackupError::at(node, error)) }
}

impl View {
    /// The node that owns a mailbox.
    pub(super) fn owner(&self, mailbox: &str) -> &str {
        self.owners.iter().max_by_key(|node| rank(mailbox, node)).expect("a survey has found an owner")
    }

    /// Finds a node that held messages in the view `earlier`, and has since lost them without handing them
    /// over.
    pub(super) fn lost_since<'a>(&'a self, earlier: &'a Self) -> Option<&'a String> {
        if self.shared_store != earlier.shared_store {
            return self.owners.first();
        }
        // A member's `standing` is its membership status. A member that has left holds no messages.
        let mut holders =
            earlier.members.iter().filter(|(_, old_entry)| old_entry.standing != Standing::Left);
        let lost = holders.find(|(name, old_entry)| {
            self.members.get(*name).is_none_or(|new_entry| new_entry.has_lost_rows_since(old_entry))
        });
        lost.map(|(name, _)| name)
    }

    /// The nodes that may have messages.
    fn holders(&self) -> impl Iterator<Item = &String> {
        let members = self.members.iter().filter(|(_, member)| member.standing != Standing::Left);
        members.map(|(name, _)| name).chain(&self.owners)
    }
}

impl RetryDeadline {
    /// Records progress, which resets the deadline.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    fn record_stray_rows(&mut self, node: &str, rows: u64) {
        let fewest = self.stray_rows.entry(node.to_owned()).or_insert(rows);
        if rows < *fewest {
            (*fewest, self.stalled_since) = (rows, None);
        }
    }

    /// Backs off if the error is transient and time remains. Otherwise returns the error.
    async fn wait(&mut self, error: BackupError, limit: Duration) -> Result<(), BackupError> {
        let is_unsupported = matches!(error, BackupError::Unsupported(_));
        self.unsupported_since = is_unsupported.then(|| self.unsupported_since.unwrap_or_else(Instant::now));
        let has_timed_out = matches!(&error, BackupError::Instance { error: MailboxError::Failed(failure), .. }
            if failure.reason() == Reason::DeadlineExceeded);
        if !is_transient(&error)
            || (has_timed_out && CALL_MAX >= limit)
            || self.stalled_since.get_or_insert_with(Instant::now).elapsed() >= limit
            || self.unsupported_since.is_some_and(|at| at.elapsed() >= LAG_MAX)
        {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

fn is_transient(error: &BackupError) -> bool {
    match error {
        BackupError::Directory(error) | BackupError::Instance { error, .. } => match error {
            // A backup also waits for an instance that is slow or overloaded, but not for an upgrade.
            MailboxError::Failed(failure) => {
                !error.is_permanent() && !matches!(failure.reason(), Reason::BadReply | Reason::Incompatible)
            }
            error => error.is_transient(),
        },
        error => error.node().is_some(),
    }
}
