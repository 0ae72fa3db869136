//! One node's state of a roll call: the answers that it has, and the peers that lack some of them.

use std::collections::BTreeSet;

use qmesh_transport::NodeId;
use tokio::time::Instant;

use super::timing::Timing;

/// A roll call. Nodes that start one at the same time choose the same number, so their roll calls merge.
pub(super) struct RollCall {
    pub(super) number: u64,
    /// The number at the start. Answers count if their number is at least this one.
    pub(super) first_number: u64,
    pub(super) started_at: Instant,
    /// When the roll call started, or an awaited node last answered.
    pub(super) progress_at: Instant,
    /// When the roll call was last repeated on all sessions.
    repeated_at: Instant,
    /// When `number` was last set.
    numbered_at: Instant,
    /// The nodes that have answered.
    present: BTreeSet<NodeId>,
    /// The peers that are known to have all of `present`.
    in_sync: BTreeSet<NodeId>,
    /// Whether `present` has grown since it was last forwarded.
    pub(super) has_grown: bool,
    /// Whether it replaced its predecessor before `replaceable_at`.
    pub(super) started_early: bool,
}

impl RollCall {
    pub(super) fn new(number: u64, own: NodeId, now: Instant) -> Self {
        Self {
            number,
            first_number: number,
            started_at: now,
            progress_at: now,
            repeated_at: now,
            numbered_at: now,
            present: BTreeSet::from([own]),
            in_sync: BTreeSet::new(),
            has_grown: true,
            started_early: false,
        }
    }

    pub(super) const fn present(&self) -> &BTreeSet<NodeId> {
        &self.present
    }

    pub(super) fn add(&mut self, id: NodeId) {
        if self.present.insert(id) {
            self.in_sync.clear();
            self.has_grown = true;
        }
    }

    pub(super) fn set_in_sync(&mut self, peer: NodeId, is_in_sync: bool) {
        if is_in_sync {
            self.in_sync.insert(peer);
        } else {
            self.in_sync.remove(&peer);
        }
    }

    pub(super) fn is_in_sync(&self, peer: NodeId) -> bool {
        self.in_sync.contains(&peer)
    }

    /// Continues under a higher number. This postpones the next roll call, which would otherwise come too
    /// early for the peer that has just started this number, and so on without end.
    pub(super) const fn renumber(&mut self, number: u64, now: Instant) {
        self.number = number;
        self.numbered_at = now;
    }

    /// Prepares a repetition. It includes the peers that were in sync, since their later answers may have
    /// been lost.
    pub(super) fn repeat(&mut self, now: Instant) {
        self.repeated_at = now;
        self.in_sync.clear();
    }

    /// The earliest time at which a higher number replaces this roll call. This limits the rate of roll
    /// calls, and lets each one reach its verdicts.
    pub(super) fn replaceable_at(&self, timing: &Timing, awaits_answers: bool) -> Instant {
        let since = if awaits_answers { self.progress_at } else { self.started_at };
        since + timing.quiet()
    }

    /// Whether `number` replaces this roll call even before `replaceable_at`. For a node that joined it late, such
    /// as a new one, the next number always comes early. Renumbering would pass old answers off as new ones, and
    /// keep dead nodes alive while nodes keep joining.
    pub(super) fn yields_early_to(&self, number: u64) -> bool {
        !self.started_early && self.number.checked_add(1) == Some(number)
    }

    pub(super) fn is_over(&self, timing: &Timing, now: Instant) -> bool {
        self.ends_at(timing) <= now
    }

    pub(super) fn ends_at(&self, timing: &Timing) -> Instant {
        self.progress_at + timing.lifetime()
    }

    /// The time of the last progress or repetition.
    pub(super) fn idle_since(&self) -> Instant {
        self.progress_at.max(self.repeated_at)
    }

    /// The earliest start of the next roll call. It leaves all nodes time for their verdicts. A malicious
    /// member can force the highest number; the numbers then start over once this roll call is over
    /// everywhere.
    pub(super) fn next_allowed_at(&self, timing: &Timing) -> Instant {
        if self.number == u64::MAX {
            return self.ends_at(timing) + timing.lifetime();
        }
        self.progress_at.max(self.numbered_at) + timing.quiet() + timing.interval
    }
}
