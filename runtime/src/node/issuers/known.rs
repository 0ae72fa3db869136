//! Tracks the members that issue certificates.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::NodeId;
use tokio::time::Instant;

/// Maximum members with a CA to track. The oldest entry is evicted.
const KNOWN_MAX: usize = 16;

/// A member that issues certificates.
#[derive(Clone, Debug)]
pub(crate) struct Issuing {
    pub(crate) name: String,
    /// The signing key. Older versions do not report it.
    pub(crate) signer: Option<NodeId>,
}

/// The members with a CA that a node has contacted, and when.
#[derive(Debug, Default)]
pub(crate) struct KnownIssuers {
    met: Mutex<BTreeMap<NodeId, (Instant, Issuing)>>,
    /// The time of the last search for an issuer.
    last_search: Mutex<Option<Instant>>,
}

impl KnownIssuers {
    /// Remembers a member if it issues certificates, and forgets it if not.
    pub(crate) fn remember(&self, id: NodeId, issuing: Option<Issuing>) {
        let mut met = self.met.lock();
        met.remove(&id);
        let Some(issuing) = issuing else { return };
        let oldest = met.iter().min_by_key(|(_, (since, _))| *since).map(|(id, _)| *id);
        if let Some(oldest) = oldest.filter(|_| met.len() >= KNOWN_MAX) {
            met.remove(&oldest);
        }
        met.insert(id, (Instant::now(), issuing));
    }

    /// Returns the issuers that match `is_wanted`.
    pub(crate) fn list(&self, is_wanted: impl Fn(&Issuing) -> bool) -> Vec<NodeId> {
        let met = self.met.lock();
        met.iter().filter(|(_, (_, issuing))| is_wanted(issuing)).map(|(id, _)| *id).collect()
    }

    /// Rate-limits searches: returns `true` at most once per `pause`.
    pub(crate) fn may_search(&self, pause: Duration) -> bool {
        let (now, mut last) = (Instant::now(), self.last_search.lock());
        let may = last.is_none_or(|last| now.saturating_duration_since(last) >= pause);
        if may {
            *last = Some(now);
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_most_recently_seen_members_are_remembered() {
        let known = KnownIssuers::default();
        let id = |number: u8| NodeId::from_bytes([number; 16]);
        for number in 0..20 {
            let issuing = Issuing { name: format!("node-{number}"), signer: None };
            known.remember(id(number), Some(issuing));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(known.list(|_any| true), (4..20).map(id).collect::<Vec<_>>());
        known.remember(id(19), None);
        assert_eq!(known.list(|issuing| issuing.name.ends_with('9')), [id(9)]);
        let pause = Duration::from_secs(10);
        assert!(known.may_search(pause) && !known.may_search(pause));
        tokio::time::advance(pause).await;
        assert!(known.may_search(pause));
    }
}
