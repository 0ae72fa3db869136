//! Skips the time in which durable entities only wait for their reminders.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    testing::{MemoryStore, Mesh},
    time::duration::millis,
};

/// Shorter waits are simulated, so that work in progress takes its time.
const SKIPPED_MIN: Duration = Duration::from_secs(10);
/// The time that is simulated before a reminder, in which its instance finds and activates the entity.
const LEAD: Duration = Duration::from_millis(1200);
/// How often the store is asked for the next reminder.
const STEP: Duration = Duration::from_millis(100);

impl Mesh {
    /// Lets `time` pass on the clocks of all nodes. The clocks jump from one reminder in `store` to the next, so
    /// days take milliseconds, and reminders and workflows still run on time and in order.
    ///
    /// tokio's timers do not see the jumps. The clocks do not jump while a step runs or an outbox has a call.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn fast_forward(&self, store: &MemoryStore, time: Duration) {
        let (start, mut skipped) = (Instant::now(), Duration::ZERO);
        while start.elapsed() + skipped <= time {
            sleep(STEP).await;
            let now = self.nodes().iter().map(|node| node.inner().clock().now_ms()).min();
            let idle = now.zip(store.next_due()).map(|(now, due)| due.saturating_sub(now));
            let left = time.saturating_sub(start.elapsed() + skipped);
            let idle = idle.map_or(left, Duration::from_millis).min(left);
            if idle > SKIPPED_MIN {
                let jump = idle.saturating_sub(LEAD);
                (0..self.len()).for_each(|number| self.shift_clock(number, millis(jump).cast_signed()));
                skipped += jump;
            }
        }
    }
}
