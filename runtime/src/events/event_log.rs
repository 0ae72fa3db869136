//! The last events of a node. Readers can ask for past events, or wait for the next one.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    events::{Events, Happened, MeshEvent},
    task::{Changes, Following},
    time::{WallClock, rate_limit::RateLimit},
};

/// The number of events that are kept. A new event replaces the oldest. Readers that missed it are notified.
const KEPT_MAX: usize = 1024;
/// How many event numbers each millisecond of a node's incarnation provides. No node has as many
/// events in a millisecond, so the numbers grow over all incarnations.
const PER_INCARNATION: u64 = 1000;

/// Burst size for each kind of event that peers can cause at will: rejected peers, broken channels and
/// rejected gossip. Excess events are dropped, and counted in the next event.
const FLOOD_BURST: u32 = 16;
/// Refill interval for [`FLOOD_BURST`].
const FLOOD_EVERY: Duration = Duration::from_secs(1);
/// Burst size for session and dial events, which are frequent while a large mesh starts. Excess events are
/// dropped, and counted in the next event.
const SESSIONS_BURST: u32 = 512;
/// Refill interval for [`SESSIONS_BURST`].
const SESSIONS_EVERY: Duration = Duration::from_millis(50);

/// The events of a node, the newest [`KEPT_MAX`] of them.
#[derive(Debug)]
pub(crate) struct EventLog {
    node: String,
    clock: WallClock,
    /// The number before the first event.
    base: u64,
    kept: Mutex<EventRing>,
    changes: Arc<Changes>,
    /// Rate limits for events of refused peers, of channels, of gossip, of certificates for others,
    /// and of sessions.
    pub(crate) refused_peers: RateLimit,
    pub(crate) broken_channels: RateLimit,
    pub(crate) rejected_records: RateLimit,
    pub(crate) certificates: RateLimit,
    pub(crate) sessions: RateLimit,
}

#[derive(Debug)]
struct EventRing {
    ring: VecDeque<Happened>,
    /// The number of the newest event.
    newest: u64,
    has_ended: bool,
}

/// The events that a reader gets.
#[derive(Debug, Default)]
pub(crate) struct EventPage {
    pub(crate) events: Vec<Happened>,
    /// How many events after the reader's last one are no longer kept.
    pub(crate) missed: u64,
    /// Whether no further event will come, because the node has ended.
    pub(crate) is_last: bool,
}

impl EventLog {
    pub(crate) fn new(node: &str, clock: WallClock, incarnation: u64) -> Self {
        let base = incarnation.saturating_mul(PER_INCARNATION);
        let flood = || RateLimit::new(FLOOD_BURST, FLOOD_EVERY);
        Self {
            node: node.to_owned(),
            clock,
            base,
            kept: Mutex::new(EventRing { ring: VecDeque::new(), newest: base, has_ended: false }),
            changes: Arc::default(),
            refused_peers: flood(),
            broken_channels: flood(),
            rejected_records: flood(),
            certificates: flood(),
            sessions: RateLimit::new(SESSIONS_BURST, SESSIONS_EVERY),
        }
    }

    /// Adds an event.
    pub(crate) fn tell(&self, event: MeshEvent) {
        self.tell_one(event, 0);
    }

    /// Adds an event unless the rate limit holds it back.
    pub(crate) fn tell_at(&self, pace: &RateLimit, event: impl FnOnce() -> MeshEvent) {
        if let Some(left_out) = pace.pass(Instant::now()) {
            self.tell_one(event(), left_out);
        }
    }

    fn tell_one(&self, event: MeshEvent, left_out: u64) {
        event.log(&self.node, (left_out > 0).then_some(left_out));
        let (unix_ms, node) = (self.clock.now_ms(), self.node.clone());
        let mut kept = self.kept.lock();
        kept.newest += 1;
        let seq = kept.newest;
        if kept.ring.len() == KEPT_MAX {
            kept.ring.pop_front();
        }
        kept.ring.push_back(Happened { seq, unix_ms, node, left_out, event });
        drop(kept);
        self.changes.bump();
    }

    /// Up to `max` events after the one with that number, the oldest first. 0 means from the
    /// beginning. So does a number that this node has not reached yet: it comes from an earlier run
    /// of which this node knows nothing.
    pub(crate) fn after(&self, seq: u64, max: usize) -> EventPage {
        let kept = self.kept.lock();
        let oldest = kept.newest - kept.ring.len() as u64 + 1;
        let is_known = (self.base..=kept.newest).contains(&seq);
        let from = if is_known { seq + 1 } else { oldest };
        let missed = oldest.saturating_sub(from);
        let skipped = usize::try_from(from.saturating_sub(oldest)).unwrap_or(usize::MAX);
        let events = kept.ring.iter().skip(skipped).take(max).cloned().collect();
        EventPage { events, missed, is_last: kept.has_ended }
    }

    /// As [`after`](Self::after). If there is no event yet, waits for one until `reply_timeout` has
    /// passed or the node ends.
    pub(crate) async fn after_patiently(&self, seq: u64, max: usize, patience: Duration) -> EventPage {
        let mut changed = self.follow();
        let end = Instant::now() + patience;
        loop {
            let told = self.after(seq, max);
            if !told.events.is_empty() || told.is_last {
                return told;
            }
            if tokio::time::timeout_at(end, changed.changed()).await.is_err() {
                return told;
            }
        }
    }

    pub(crate) fn follow(&self) -> Following {
        self.changes.follow()
    }

    /// All events that are kept, and then the new ones.
    pub(crate) fn events(self: &Arc<Self>) -> Events {
        Events::new(Arc::clone(self))
    }

    /// Ends the log. Waiting readers learn that no further event comes.
    pub(crate) fn end(&self) {
        self.kept.lock().has_ended = true;
        self.changes.bump();
    }
}

// === impl EventLog ===

impl Default for EventLog {
    /// An event log without a node.
    fn default() -> Self {
        Self::new("", WallClock::default(), 0)
    }
}
