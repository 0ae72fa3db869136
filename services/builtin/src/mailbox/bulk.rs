//! Applies a change to all messages of a mailbox in slices, so that other calls and heartbeats can run in
//! between.

use std::sync::Arc;

use qmesh::{Failure, Outcome, Reason};

use crate::mailbox::{
    MailboxError, Seq,
    access::Rights,
    instance::Instance,
    instance_state::InstanceState,
    mailbox_state::{MailboxState, SETTINGS, StepContext},
    names::Side,
};

/// Maximum messages that a purge or retry changes in one step. Other calls run between steps.
const MESSAGES_PER_STEP: usize = 4096;

impl Instance {
    /// Deletes all messages of one queue, and returns their number.
    pub(super) async fn purge(
        self: &Arc<Self>,
        mailbox: &str,
        side: Side,
        rights: &Rights,
    ) -> Result<u64, MailboxError> {
        let check = |state: &InstanceState| rights.check_receive(mailbox, state.settings(mailbox));
        let purge = |queues: &mut MailboxState, seq, ctx: &mut StepContext<'_>| {
            queues.purge(side, seq, ctx);
            Ok(true)
        };
        self.change_all(mailbox, side, check, purge).await
    }

    /// Requeues all dead letters, or those with this id, and returns their number.
    pub(super) async fn retry(
        self: &Arc<Self>,
        mailbox: &str,
        id: Option<&str>,
        rights: &Rights,
    ) -> Result<u64, MailboxError> {
        let check = |state: &InstanceState| {
            rights.check_receive(mailbox, state.settings(mailbox))?;
            // Check for disk space, because a store may rewrite a small message, or the end of a large one,
            // when its entry changes.
            let retried_queues = state.mailboxes.get(mailbox).filter(|_| id.is_none());
            retried_queues.map_or(Ok(()), |queues| state.check_disk(queues.small_dead_bytes()))
        };
        let retry = |queues: &mut MailboxState, seq, ctx: &mut StepContext<'_>| queues.retry(seq, id, ctx);
        self.change_all(mailbox, Side::Dead, check, retry).await
    }

    /// If `check` passes, calls `step` for each message currently in the queue `side` (live messages or dead
    /// letters). Returns the number of messages changed. Stops at the first error from `step`, and returns
    /// that error only if no message was changed.
    async fn change_all(
        self: &Arc<Self>,
        mailbox: &str,
        side: Side,
        check: impl Fn(&InstanceState) -> Result<(), MailboxError>,
        step: impl Fn(&mut MailboxState, Seq, &mut StepContext<'_>) -> Result<bool, MailboxError>,
    ) -> Result<u64, MailboxError> {
        // `SETTINGS` is the lowest sequence number, so the first slice starts at the first message.
        let (mut count, mut after, mut end, mut step_error) = (0, SETTINGS, None, None);
        loop {
            let slice_result = self.with_mailbox(mailbox, |state| {
                if end.is_none() {
                    check(state)?;
                }
                state.check_attached()?;
                state.check_mailbox(mailbox)?;
                let is_last = state.step(mailbox, self.now(), |queues, ctx| {
                    let end = *end.get_or_insert_with(|| queues.last(side).unwrap_or(SETTINGS));
                    let slice = queues.first(side, after, MESSAGES_PER_STEP, u64::MAX);
                    for seq in slice.iter().copied().take_while(|seq| *seq <= end) {
                        match step(queues, seq, ctx) {
                            Ok(is_changed) => (count, after) = (count + u64::from(is_changed), seq),
                            Err(why) => {
                                step_error = Some(why);
                                return true;
                            }
                        }
                    }
                    slice.last().is_none_or(|last| *last >= end)
                });
                Ok((is_last, state.confirm(mailbox, true)))
            });
            let stored = match slice_result.await {
                Ok((is_last, commit)) => commit.wait().await.map(|_no_rows| is_last),
                Err(error) => Err(error),
            };
            match stored {
                Ok(false) => {}
                Ok(true) => return step_error.filter(|_| count == 0).map_or(Ok(count), Err),
                Err(error) if count == 0 => return Err(error),
                Err(error) => {
                    let why =
                        format!("interrupted after about {count} messages; repeat the operation ({error})");
                    return Err(Failure::new(Outcome::Unknown, Reason::Unavailable, why).into());
                }
            }
        }
    }
}
