//! Schedules the check that the ring of probes is still closed after a change of the members.

use std::time::Duration;

use tokio::time::Instant;

/// Delays each check until its change has settled. Further changes do not postpone a pending check.
#[derive(Default)]
pub(super) struct Review {
    due_at: Option<Instant>,
    /// When the latest change will have settled.
    settled_at: Option<Instant>,
}

impl Review {
    pub(super) fn request(&mut self, now: Instant, delay: Duration) {
        self.due_at.get_or_insert(now + delay);
        self.settled_at = Some(now + delay);
    }

    pub(super) const fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Whether a check is due. Schedules another one if a change is too recent for this one.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        let is_due = self.due_at.is_some_and(|at| at <= now);
        if is_due {
            self.due_at = self.settled_at.filter(|at| *at > now);
        }
        is_due
    }
}
