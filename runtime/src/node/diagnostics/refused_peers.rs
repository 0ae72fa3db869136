//! Incoming peers that a node has refused. Each is reported once, and listed if it keeps trying.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::Address;
use tokio::time::Instant;

use crate::{
    node::diagnostics::{Novelty, is_same_reason},
    report::RefusedInfo,
};

/// Maximum refused peers to track. The least recently seen is evicted.
const REFUSED_PEERS_MAX: usize = 64;
/// A peer that has not dialled for this long is considered to have stopped trying.
const RECENT: Duration = Duration::from_mins(1);
/// Attempts after which a peer is assumed to be a node. A control client tries only once.
const ATTEMPTS_OF_A_NODE: u64 = 3;

/// Recently refused peers, by source address. A TCP peer uses a new port each time, so only its host is used.
#[derive(Debug, Default)]
pub(crate) struct RefusedPeers(Mutex<BTreeMap<Address, RefusedPeer>>);

/// Returns the part of an address that is stable across redials.
fn origin(address: &Address) -> Address {
    match address {
        Address::Tcp { host, .. } | Address::Ws { host, .. } | Address::Wss { host, .. } => {
            Address::Tcp { host: host.clone(), port: 0 }
        }
        other => other.clone(),
    }
}

#[derive(Debug)]
struct RefusedPeer {
    refused: RefusedInfo,
    last: Instant,
}

impl RefusedPeers {
    /// Records that a peer was refused.
    pub(crate) fn record(&self, address: &Address, refused: RefusedInfo) -> Novelty {
        let (mut peers, now, address) = (self.0.lock(), Instant::now(), origin(address));
        let known = peers.get_mut(&address).filter(|known| now.duration_since(known.last) < RECENT);
        if let Some(known) = known {
            if !is_same_reason(&known.refused.why, &refused.why) {
                *known = RefusedPeer { refused, last: now };
                return Novelty::NewReason;
            }
            let times = known.refused.times + 1;
            *known = RefusedPeer { refused: RefusedInfo { times, ..refused }, last: now };
            return Novelty::Known;
        }
        if peers.len() >= REFUSED_PEERS_MAX
            && let Some(least_recent) =
                peers.iter().min_by_key(|(_, peer)| peer.last).map(|(at, _)| at.clone())
        {
            peers.remove(&least_recent);
        }
        peers.insert(address, RefusedPeer { refused, last: now });
        Novelty::First
    }

    /// Whether a peer from this address was refused recently.
    pub(crate) fn has_refused(&self, address: &str) -> bool {
        let Ok(address) = address.parse::<Address>() else { return false };
        self.0.lock().get(&origin(&address)).is_some_and(|peer| peer.last.elapsed() < RECENT)
    }

    /// Forgets the peer at this address, which was accepted.
    pub(crate) fn forget(&self, address: &Address) {
        self.0.lock().remove(&origin(address));
    }

    /// Returns the nodes that keep trying and are refused each time.
    pub(crate) fn list(&self) -> Vec<RefusedInfo> {
        let peers = self.0.lock();
        let is_repeatedly_refused =
            |peer: &&RefusedPeer| peer.last.elapsed() < RECENT && peer.refused.times >= ATTEMPTS_OF_A_NODE;
        peers.values().filter(is_repeatedly_refused).map(|peer| peer.refused.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(why: &str) -> RefusedInfo {
        RefusedInfo { address: "memory://a".into(), peer: None, why: why.into(), times: 1, same_key: false }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_reported_once_per_reason_and_a_repeatedly_refused_node_is_listed() {
        let (peers, address) = (RefusedPeers::default(), Address::memory("a"));
        let record = |why| peers.record(&address, refused(why));
        assert_eq!(record("it expired, and the time here is 23:59:59 UTC"), Novelty::First);
        assert_eq!(record("it expired, and the time here is 0:00:00 UTC"), Novelty::Known);
        assert!(peers.list().is_empty(), "two attempts do not identify a node");
        assert_eq!(record("it expired, and the time here is 0:00:01 UTC"), Novelty::Known);
        assert_eq!(peers.list().iter().map(|refused| refused.times).collect::<Vec<_>>(), [3]);
        assert_eq!(record("it belongs to another mesh"), Novelty::NewReason);
        tokio::time::advance(RECENT).await;
        assert_eq!(record("it belongs to another mesh"), Novelty::First, "the old entry has expired");
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_dials_by_tcp_is_the_same_from_any_port() {
        let peers = RefusedPeers::default();
        let from = |port| Address::Tcp { host: "10.0.0.5".to_owned(), port };
        assert_eq!(peers.record(&from(40_000), refused("no")), Novelty::First);
        assert_eq!(peers.record(&from(40_001), refused("no")), Novelty::Known);
        assert!(peers.has_refused("tcp://10.0.0.5:4433") && !peers.has_refused("quic://10.0.0.5:4433"));
    }

    #[tokio::test(start_paused = true)]
    async fn many_refused_peers_do_not_prevent_tracking_another() {
        let peers = RefusedPeers::default();
        for number in 0..REFUSED_PEERS_MAX * 2 {
            tokio::time::advance(Duration::from_millis(1)).await;
            for _ in 0..3 {
                peers.record(&Address::memory(format!("peer-{number}")), refused("no"));
            }
            assert_eq!(peers.list().len(), (number + 1).min(REFUSED_PEERS_MAX));
        }
    }
}
