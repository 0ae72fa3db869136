//! Rejects the calls that an inbox cannot start in time, when they arrive and when their turn comes.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::Instant;

use super::{OLDEST_MAX, Queue};
use crate::{
    call::Failure,
    service::{Envelope, Inbox},
};

/// The methods in a queue are estimated from this many batches, and this many calls of each.
const SAMPLED: usize = 8;
/// Calls that are faster than this start however little time they have left.
const SLOW_CALL: Duration = Duration::from_millis(1);

impl Inbox {
    /// How long a call that is queued now would wait, or zero if that is too short to matter.
    pub(in crate::service) fn expected_wait(&self) -> Duration {
        if self.throughput.estimate_wait() < OLDEST_MAX {
            return Duration::ZERO;
        }
        let queue = self.queue.lock();
        let Some(times) = &queue.times else { return Duration::ZERO };
        let mut total = Duration::ZERO;
        let mut calls = 0;
        for batch in queue.waiting.iter().step_by(queue.waiting.len() / SAMPLED + 1) {
            let step = batch.calls.len() / SAMPLED + 1;
            let decoded = batch.calls.iter().step_by(step).map(|call| (call.method_number(), step));
            for (method, count) in
                decoded.chain(batch.encoded.as_ref().map(|sends| (sends.method, sends.len())))
            {
                total += times.of(method).mul_f64(count as f64);
                calls += count;
            }
        }
        total.mul_f64(self.waiting() as f64 / calls.max(1) as f64)
    }

    /// The failure of a new call that expects this wait, unless it has the time.
    pub(in crate::service) fn refusal(
        &self,
        wait: Duration,
        deadline: Instant,
        now: Instant,
    ) -> Option<Failure> {
        if wait < OLDEST_MAX { None } else { self.shedder.refusal(wait, deadline - now) }
    }

    /// Whether a call could be rejected when its turn comes.
    #[inline]
    pub(in crate::service) fn may_shed_at_start(&self) -> bool {
        self.has_slow_calls.load(Relaxed) || self.shedder.backlogs.may_shed()
    }

    /// The failure of a call whose wait has left it too little time, so that it would take effect behind a timeout.
    pub(in crate::service) fn refusal_at_start(
        &self,
        call: &Envelope,
        queued_at: Instant,
    ) -> Option<Failure> {
        let now = Instant::now();
        let remaining = call.conditions.deadline? - now;
        let waited = now - queued_at;
        let expected = self.queue.lock().times.as_mut()?.shortfall(
            call.method_number(),
            waited,
            remaining,
            self.waiting() > 0,
        )?;
        Some(self.shedder.shed_at_start(call.method_name(), waited, expected))
    }

    /// Leaves a rejected call of the current batch out of the time per call.
    pub(in crate::service) fn discount_call(&self) {
        if let Some(batch) = &mut self.queue.lock().current_batch {
            batch.calls = batch.calls.saturating_sub(1);
        }
    }

    #[inline(never)]
    pub(super) fn record_turn(&self, queue: &mut Queue, method: usize, calls: usize, time: Duration) {
        let times = queue.times.get_or_insert_default();
        times.record(method, calls, time);
        if times.of(method) >= SLOW_CALL {
            self.has_slow_calls.store(true, Relaxed);
        }
    }
}
