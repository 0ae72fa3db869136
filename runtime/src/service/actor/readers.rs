//! The wait of a `&mut self` turn for the `&self` handlers that are still running. Queued calls wait behind it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until};

use crate::{
    call::{Failure, Reason, inherited::nested_deadline},
    service::{
        Batch,
        actor::{runner::CallRunner, taken_batch::TakenBatch},
    },
};

/// How often the queue is checked for new calls that are near their deadline.
const CHECK_EVERY: Duration = Duration::from_millis(50);

impl CallRunner {
    /// Waits until the call or job `next` can have the state for itself.
    pub(super) async fn wait_for_handlers(&mut self, next: &'static str) {
        let core = Arc::clone(&self.core);
        let _blocking = core.block(next, false);
        let mut check_at = Instant::now() + CHECK_EVERY;
        while self.must_wait_for_handlers() {
            if let Some(call) = self.inbox.take_overtaking() {
                self.run_overtaking(call);
                continue;
            }
            tokio::select! {
                biased;
                () = self.run_state.handler_ended.notified() => {}
                () = self.inbox.overtaken.notified() => {}
                () = sleep_until(check_at) => check_at = self.refuse_late_calls(next),
            }
        }
    }

    /// Rejects queued calls shortly before their deadline, so that their callers learn what they have waited for. Returns
    /// the time of the next check.
    #[cold]
    fn refuse_late_calls(&self, next: &str) -> Instant {
        let now = Instant::now();
        let mut check_at = now + CHECK_EVERY;
        // In a pool, another state may take them.
        if self.core.is_member() {
            return check_at;
        }
        self.inbox.refuse_where(|call, queued_at| {
            // The search for deadlocks explains the wait of a nested call.
            let deadline = call.conditions.deadline.filter(|_| call.conditions.head.labels.edge().is_none())?;
            let late_at = nested_deadline(deadline, queued_at);
            if late_at > now {
                check_at = check_at.min(late_at);
                return None;
            }
            let detail = format!(
                "the service starts no call, because `{next}` takes `&mut self` and waits for slow `&self` handlers; let \
                 it take `&self`, or let them return a deferred reply"
            );
            Some(Failure::not_executed(Reason::DeadlineExceeded, detail))
        });
        check_at
    }

    /// Starts a `&self` call out of order, because a running handler waits for it.
    #[cold]
    fn run_overtaking(&mut self, mut batch: Batch) {
        if let Some(call) = batch.calls.front_mut().filter(|call| call.waits_for_key()) {
            let labels = &mut call.conditions.head.labels;
            // The result of a claim is a message, which the waiting actor cannot handle.
            let Some(Ok(Some(held))) = labels.key().map(|key| self.core.keys().enter_now(key.text())) else {
                let detail =
                    "calls wait for each other in a cycle, in which the service cannot claim this call's key";
                return self.inbox.refuse(batch, &Failure::not_executed(Reason::TooManyHops, detail));
            };
            labels.hold_key(Box::new(held));
        }
        let taken = TakenBatch::new(Arc::clone(&self.inbox), batch.in_scope_of(&self.core), Instant::now());
        // A panic ends the wait for the handlers, after which `check_intact` reports it.
        drop(self.run_shared(taken));
    }
}
