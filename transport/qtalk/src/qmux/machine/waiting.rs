//! The timers of the state machine.

use std::time::Duration;

use super::Machine;
use crate::qmux::{ChannelId, SessionError};

impl Machine {
    /// Whether [`elapse`](Self::elapse) needs to be called. An idle session needs no timer.
    pub const fn needs_time(&self) -> bool {
        !self.is_terminated && (self.has_pending_timer || !self.output.has_room_for_control())
    }

    /// Advances time. Call this a few times per second while the machine [`needs_time`](Self::needs_time).
    pub fn elapse(&mut self, time: Duration) {
        if self.is_terminated {
            return;
        }
        if !self.output.has_room_for_control() {
            self.output_full_for += time;
            if self.output_full_for >= self.config.stall_timeout {
                return self.end(SessionError::Stalled);
            }
        }
        if !self.unaccepted.is_empty() {
            self.unaccepted_for += time;
            if self.is_accept_overdue() {
                self.close_unaccepted();
            }
        }
        self.has_pending_timer = !self.unaccepted.is_empty();
        let ids: Vec<_> = self.channels.keys().copied().collect();
        for id in ids {
            self.replenish_window(id);
            self.age_blocked_write(id, time);
        }
    }

    /// Whether the accept queue has stalled. If so, the session rejects channels until the next `accept`.
    pub(super) fn is_accept_overdue(&self) -> bool {
        self.unaccepted_for > self.config.stall_timeout
    }

    fn age_blocked_write(&mut self, id: ChannelId, time: Duration) {
        let Some(entry) = self.channels.get_mut(&id) else { return };
        if entry.unsent.is_empty() || entry.is_queued {
            return;
        }
        entry.blocked_for += time;
        entry.send_window.record_wait(entry.blocked_for);
        if entry.is_released && entry.blocked_for >= self.config.stall_timeout {
            entry.discard_unsent();
        }
        self.send(id);
    }
}
