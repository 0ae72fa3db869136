//! Tracks the members that issue certificates.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::NodeId;
use tokio::time::Instant;

/// Maximum members with a CA to track. The oldest entry is evicted.
const KNOWN_MAX: usize = 16;

/// A member that issues certificates.
#[derive(Clone, Debug)]
pub(crate) struct IssuerInfo {
    pub(crate) name: String,
    /// The id of the key that signs the certificates.
    pub(crate) signer: NodeId,
}

/// The members with a CA that a node has contacted, and when.
#[derive(Debug, Default)]
pub(crate) struct KnownIssuers {
    issuers: Mutex<BTreeMap<NodeId, (Instant, IssuerInfo)>>,
    /// The time of the last search for an issuer.
    last_search: Mutex<Option<Instant>>,
}

impl KnownIssuers {
    /// Remembers a member if it issues certificates, and forgets it if not.
    pub(crate) fn remember(&self, id: NodeId, issuing: Option<IssuerInfo>) {
        let mut issuers = self.issuers.lock();
        issuers.remove(&id);
        let Some(issuing) = issuing else { return };
        let oldest = issuers.iter().min_by_key(|(_, (since, _))| *since).map(|(id, _)| *id);
        if let Some(oldest) = oldest.filter(|_| issuers.len() >= KNOWN_MAX) {
            issuers.remove(&oldest);
        }
        issuers.insert(id, (Instant::now(), issuing));
    }

    /// Returns the issuers that match `is_wanted`.
    pub(crate) fn list(&self, is_wanted: impl Fn(&IssuerInfo) -> bool) -> Vec<NodeId> {
        let issuers = self.issuers.lock();
        issuers.iter().filter(|(_, (_, issuing))| is_wanted(issuing)).map(|(id, _)| *id).collect()
    }

    /// Rate-limits searches: returns `true` at most once per `interval`.
    pub(crate) fn may_search(&self, interval: Duration) -> bool {
        let (now, mut last) = (Instant::now(), self.last_search.lock());
        let may = last.is_none_or(|last| now.saturating_duration_since(last) >= interval);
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
            let issuing = IssuerInfo { name: format!("node-{number}"), signer: id(number) };
            known.remember(id(number), Some(issuing));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(known.list(|_any| true), (4..20).map(id).collect::<Vec<_>>());
        known.remember(id(19), None);
        assert_eq!(known.list(|issuing| issuing.name.ends_with('9')), [id(9)]);
        let interval = Duration::from_secs(10);
        assert!(known.may_search(interval) && !known.may_search(interval));
        tokio::time::advance(interval).await;
        assert!(known.may_search(interval));
    }
}
