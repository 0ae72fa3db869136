//! Rejects cancelled and expired calls in a queue, so that they release their slots early.

use tokio::time::Instant;

use crate::{
    call::Failure,
    service::{Batch, Envelope, Inbox},
};

impl Inbox {
    /// Rejects the queued calls that are cancelled or past their deadline.
    pub(crate) fn refuse_abandoned(&self, now: Instant) {
        self.refuse_where(|call, _| call.reason_to_skip(now));
    }

    /// Rejects the queued calls for which `refusal` returns a failure. `refusal` also gets the time at which
    /// the call was queued.
    pub(crate) fn refuse_where(&self, mut refusal: impl FnMut(&Envelope, Instant) -> Option<Failure>) {
        let (mut abandoned, now) = (Vec::new(), Instant::now());
        {
            let mut queue = self.queue.lock();
            for batch in &mut queue.waiting {
                if batch.calls.iter().all(|call| refusal(call, batch.queued_at).is_none()) {
                    continue;
                }
                for call in std::mem::take(&mut batch.calls) {
                    match refusal(&call, batch.queued_at) {
                        Some(failure) => abandoned.push((batch.scope.clone(), call, failure)),
                        None => batch.calls.push_back(call),
                    }
                }
            }
            queue.waiting.retain(|batch| batch.len() > 0);
        }
        self.throughput.calls_waiting.fetch_sub(abandoned.len(), std::sync::atomic::Ordering::Relaxed);
        self.release(abandoned.len());
        for (scope, call, failure) in abandoned {
            Batch::of_one(scope, call, now).refuse(&failure);
        }
    }
}
