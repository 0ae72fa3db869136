//! Message streams: leased messages for a receiver, and unleased messages for `peek`.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use qmesh::{Context, Failure, Outcome, Reason, Receiver, Sender};
use tokio::{
    sync::futures::OwnedNotified,
    time::{Instant, sleep_until},
};

use crate::mailbox::{
    Ending, Envelope, Lease, Leased, MailboxError, Part, Receive, Row, Seq, Settlement, StoreError,
    access::Rights,
    entry::{envelope, without_entity},
    instance::Instance,
    instance_state::Commit,
    mailbox_state::{MailboxState, ReceiveParams, SETTINGS, StepContext},
    names::Name,
};

/// How long a fetch may wait for its first message. The client then polls again.
const WAIT_MAX: Duration = Duration::from_secs(60 * 60);
/// The number of stream items ([`Part`]) buffered between the store and a receiver.
const BUFFERED_PARTS: usize = 32;
/// Maximum messages and bytes that `peek` reads at a time.
const PEEKED_MESSAGES: usize = 256;
const PEEKED_BYTES: u64 = 4 << 20;

/// A guard for one `receive` or `fetch` call. Dropping it closes the receiver.
struct ReceiverGuard {
    instance: Arc<Instance>,
    mailbox: String,
    rights: Rights,
    params: ReceiveParams,
}

/// The next step for a receiver.
enum NextStep {
    /// Deliver these messages, once their incremented attempt counts are on disk.
    Leased(Vec<Lease>, Commit),
    Wait(OwnedNotified),
    Closed,
}

/// Starts delivering. With `wait`, delivers one batch, waiting that long for the first message.
pub(super) async fn begin(
    instance: &Arc<Instance>,
    cx: &Context,
    rights: Rights,
    request: &Receive,
    receiver: u64,
    wait: Option<Duration>,
) -> Result<Receiver<Part>, MailboxError> {
    request.check()?;
    // The wait for a mailbox that is starting or moving counts too.
    let deadline = wait.map(|wait| Instant::now() + wait.min(WAIT_MAX));
    let Name { mailbox, side } = Name::parse(&request.mailbox)?;
    let is_new = instance.with_mailbox(mailbox, |state| {
        rights.check_receive(mailbox, state.settings(mailbox))?;
        state.check_attached()?;
        state.check_mailbox(mailbox)?;
        Ok(state.step(mailbox, instance.now(), |queues, _| queues.open(receiver)))
    });
    if !is_new.await? {
        return Err(MailboxError::Invalid(format!(
            "the receiver {receiver} is in use; choose a random number"
        )));
    }
    let params = ReceiveParams { receiver, side, prefetch: request.prefetch, lease_ms: request.lease_ms };
    let guard = ReceiverGuard { instance: Arc::clone(instance), mailbox: mailbox.to_owned(), rights, params };
    let (out, parts) = qmesh::stream(BUFFERED_PARTS);
    let draining = cx.draining();
    cx.spawn_named("streams", async move {
        let delivered = guard.deliver(&out, deadline, draining).await;
        end_stream(out, delivered);
    });
    Ok(parts)
}

/// Completes a stream, or aborts it if the store has failed.
fn end_stream(out: Sender<Part>, result: Result<(), MailboxError>) {
    match result {
        Ok(()) => out.finish(),
        Err(why) => out.fail(Failure::new(Outcome::Unknown, Reason::Unavailable, why.to_string())),
    }
}

impl ReceiverGuard {
    async fn deliver(
        &self,
        out: &Sender<Part>,
        mut deadline: Option<Instant>,
        draining: impl Future<Output = ()>,
    ) -> Result<(), MailboxError> {
        let mut draining = std::pin::pin!(draining);
        let mut count = 0;
        while deadline.is_none() || count < self.params.prefetch as usize {
            match self.lease(count, deadline.is_some()).await {
                Ok(NextStep::Leased(leases, commit)) => {
                    count += self.send_leased(&leases, commit.wait().await?, out).await;
                    // Once a batch has a message, stop waiting and add only the messages that are ready.
                    deadline = deadline.map(|deadline| if count > 0 { Instant::now() } else { deadline });
                }
                Ok(NextStep::Wait(changed)) => tokio::select! {
                    biased;
                    () = &mut draining => break,
                    () = out.closed() => break,
                    () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => break,
                    () = changed => continue,
                },
                // End the stream. The receiver's next call learns the new owner or the error.
                Ok(NextStep::Closed) | Err(_) => break,
            }
            if out.is_closed() || (&mut draining).now_or_never().is_some() {
                break;
            }
        }
        Ok(())
    }

    async fn lease(&self, count: usize, is_batch: bool) -> Result<NextStep, MailboxError> {
        let mailbox = &self.mailbox;
        self.instance
            .with_mailbox(mailbox, |state| {
                state.check_attached()?;
                let maybe_leases = state.step_quietly(mailbox, self.instance.now(), |queues, ctx| {
                    self.rights.check_receive(mailbox, &queues.settings)?;
                    let max_count = if is_batch {
                        (self.params.prefetch as usize).saturating_sub(count)
                    } else {
                        usize::MAX
                    };
                    Ok::<_, MailboxError>(queues.lease(self.params, max_count, ctx))
                })?;
                Ok(match maybe_leases {
                    None => NextStep::Closed,
                    Some(leases) if leases.is_empty() => {
                        NextStep::Wait(Arc::clone(&state.mailboxes[&**mailbox].changed).notified_owned())
                    }
                    Some(leases) => {
                        let commit = state.commit(mailbox, leases.iter().map(|lease| lease.seq), true);
                        NextStep::Leased(leases, commit)
                    }
                })
            })
            .await
    }

    /// Sends messages to the receiver, and releases any that it does not accept. Returns the number of
    /// undamaged messages.
    async fn send_leased(&self, leases: &[Lease], rows: Vec<Option<Row>>, out: &Sender<Part>) -> usize {
        let mut intact = 0;
        for (lease, row) in leases.iter().zip(rows) {
            let Some(row) = row else {
                self.step(|queues, ctx| {
                    // The row is missing, which means damage only if the lease is still valid. Renew the
                    // lease to check that it is valid.
                    if queues.settle(&Settlement { lease: *lease, ending: Ending::Renew }, ctx) {
                        queues.quarantine(lease.seq, &StoreError::new("its row is missing"), ctx);
                    }
                });
                continue;
            };
            let Some(envelope) = self.instance.read(&self.mailbox, &row) else { continue };
            intact += 1;
            if !send(Leased { envelope, lease: Some(*lease) }, out).await {
                let release = Settlement { lease: *lease, ending: Ending::Release };
                self.step(|queues, ctx| queues.settle(&release, ctx));
            }
        }
        intact
    }

    /// Runs a state transition on the mailbox, if it is still in memory.
    fn step<T>(&self, step: impl FnOnce(&mut MailboxState, &mut StepContext<'_>) -> T) {
        self.instance.with(|state| {
            if state.mailboxes.contains_key(&*self.mailbox) {
                state.step(&self.mailbox, self.instance.now(), step);
            }
        });
    }
}

impl Instance {
    /// Decodes a row's message, unless it is deleted or damaged. A damaged message becomes a dead letter.
    pub(super) fn read(&self, mailbox: &str, row: &Row) -> Option<Envelope> {
        envelope(mailbox, row).map(|found| found.map(without_entity)).unwrap_or_else(|why| {
            self.with(|state| {
                if state.mailboxes.contains_key(mailbox) {
                    state.step(mailbox, self.now(), |queues, ctx| queues.quarantine(row.seq, &why, ctx));
                }
            });
            None
        })
    }
}

/// Sends a message. Returns whether the stream is still open.
async fn send(leased: Leased, out: &Sender<Part>) -> bool {
    for part in leased.into_parts() {
        if out.send(part).await.is_err() {
            return false;
        }
    }
    true
}

/// Streams the first messages of a mailbox without leasing them.
pub(super) async fn peek(
    instance: &Arc<Instance>,
    cx: &Context,
    rights: Rights,
    name: String,
    max: u32,
) -> Result<Receiver<Part>, MailboxError> {
    let mut rows = peek_after(instance, &rights, &name, SETTINGS, max as usize).await?;
    let (instance, (out, parts)) = (Arc::clone(instance), qmesh::stream(BUFFERED_PARTS));
    cx.spawn_named("streams", async move {
        let mut remaining = max as usize;
        let streamed = async {
            while let Some(last) = rows.iter().flatten().last().map(|row| row.seq) {
                remaining = remaining.saturating_sub(rows.len());
                let mailbox = Name::parse(&name)?.mailbox;
                for envelope in rows.into_iter().flatten().filter_map(|row| instance.read(mailbox, &row)) {
                    if !send(Leased { envelope, lease: None }, &out).await {
                        return Ok(());
                    }
                }
                rows = peek_after(&instance, &rights, &name, last, remaining).await?;
            }
            Ok(())
        };
        let streamed = streamed.await;
        end_stream(out, streamed);
    });
    Ok(parts)
}

async fn peek_after(
    instance: &Arc<Instance>,
    rights: &Rights,
    name: &str,
    after: Seq,
    count: usize,
) -> Result<Vec<Option<Row>>, MailboxError> {
    let Name { mailbox, side } = Name::parse(name)?;
    let commit = instance.with_mailbox(mailbox, |state| {
        rights.check_receive(mailbox, state.settings(mailbox))?;
        let queues = state.mailboxes.get(mailbox);
        let first = queues.map(|queues| queues.first(side, after, count.min(PEEKED_MESSAGES), PEEKED_BYTES));
        Ok(state.commit(mailbox, first.unwrap_or_default(), false))
    });
    commit.await?.wait().await
}

// === impl ReceiverGuard ===

impl Drop for ReceiverGuard {
    fn drop(&mut self) {
        self.step(|queues, _| queues.close(self.params.receiver));
    }
}
