//! Compares *views*, the hashes of the nodes' directories, and rate-limits the repair of differences.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::{Backoff, NodeId};
use tokio::time::Instant;

/// The time between two repairs doubles at most this often while the same two views differ.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;

/// This node's view, and the views that peers have just reported.
#[derive(Default)]
pub(super) struct Views {
    own: u64,
    /// When to report a changed view. The delay lets forwarded records arrive first.
    announce_at: Option<Instant>,
    reported: BTreeMap<NodeId, u64>,
    last_repair: Option<Repair>,
    /// Since when roll calls have postponed the repair of a difference.
    postponed_since: Option<Instant>,
}

struct Repair {
    at: Instant,
    own: u64,
    theirs: u64,
    doublings: u32,
}

impl Views {
    pub(super) const fn own(&self) -> u64 {
        self.own
    }

    pub(super) fn set_own(&mut self, view: u64, announce_at: Instant) {
        if std::mem::replace(&mut self.own, view) != view {
            self.announce_at.get_or_insert(announce_at);
        }
    }

    pub(super) const fn announce_at(&self) -> Option<Instant> {
        self.announce_at
    }

    pub(super) fn take_announcement(&mut self, now: Instant) -> bool {
        self.announce_at.take_if(|at| *at <= now).is_some()
    }

    pub(super) fn report(&mut self, peer: NodeId, view: u64) {
        self.reported.insert(peer, view);
    }

    /// Discards the reports, unless a repair has already been postponed for `limit`.
    pub(super) fn postpone_repair(&mut self, limit: Duration, now: Instant) {
        let differs = self.reported.values().any(|theirs| *theirs != self.own);
        if !differs || now < *self.postponed_since.get_or_insert(now) + limit {
            self.reported.clear();
        }
    }

    pub(super) const fn stop_postponing(&mut self) {
        self.postponed_since = None;
    }

    /// A peer whose view differs, if a repair is allowed now. Discards the other reports, since probes repeat
    /// them.
    pub(super) fn take_repair(&mut self, spacing: Duration, now: Instant) -> Option<NodeId> {
        let (own, last) = (self.own, self.last_repair.as_ref());
        let differing = std::mem::take(&mut self.reported).into_iter().filter(|(_, theirs)| *theirs != own);
        let mut repairs = differing.map(|(peer, theirs)| {
            let same = last.filter(|last| (last.own, last.theirs) == (own, theirs));
            let doublings = same.map_or(0, |last| BACKOFF_DOUBLINGS_MAX.min(last.doublings + 1));
            (peer, Repair { at: now, own, theirs, doublings })
        });
        let backoff = Backoff::new(spacing, Duration::MAX);
        let (peer, repair) = repairs.find(|(_, repair)| {
            last.is_none_or(|last| last.at + backoff.without_jitter(repair.doublings) <= now)
        })?;
        self.last_repair = Some(repair);
        self.stop_postponing();
        Some(peer)
    }
}
