//! Tracks previously seen peers, and schedules redials of the missing ones. Sans-I/O: the `redial` module
//! does the dialling.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use qmesh_transport::{Address, Backoff, NodeId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::time::duration::millis;

/// Maximum known peers to store. Peers that left are evicted first. Unresponsive peers keep up to half of the
/// slots.
const PEERS_MAX: usize = 128;
/// Maximum announced addresses stored per peer.
const ADDRESSES_MAX: usize = 8;
/// Maximum missing peers dialled per round, which lasts one seed interval. The rest are dialled in later
/// rounds.
const REDIALS_MAX: usize = 8;
/// Backoff for an unresponsive peer. A second stands for a round, and rounds have their own jitter.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));
/// The same for a peer that left. It dials this node when it returns, unless this node is behind a NAT.
const LEFT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(64));
/// How long a peer that left is remembered by a node that has other peers.
const LEFT_RETENTION: Duration = Duration::from_hours(24);
/// The version of the storage format.
const FORMAT: u32 = 1;

/// The peers that are or were in the directory.
#[derive(Debug)]
pub(crate) struct KnownPeers {
    own: NodeId,
    peers: BTreeMap<NodeId, KnownPeer>,
    /// The number of the current redial round.
    round: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct KnownPeer {
    name: String,
    addresses: Vec<String>,
    /// The source address of the peer's packets, if the peer does not announce that address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    observed: Option<String>,
    /// When the peer disappeared from the directory, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missing_since_ms: Option<u64>,
    #[serde(default)]
    has_left: bool,
    /// The address at which the last dial was refused.
    #[serde(skip)]
    refused_at: Option<String>,
    /// The earliest round in which the peer is dialled again.
    #[serde(skip)]
    due: u64,
    /// The number of dials since the peer went missing.
    #[serde(skip)]
    dials: u32,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    peers: BTreeMap<String, KnownPeer>,
}

/// A peer to dial again.
#[derive(Debug)]
pub(crate) struct MissingPeer {
    pub(crate) id: NodeId,
    pub(crate) addresses: Vec<Address>,
}

impl KnownPeers {
    pub(crate) const fn new(own: NodeId) -> Self {
        Self { own, peers: BTreeMap::new(), round: 0 }
    }

    /// Adds the peers stored by an earlier incarnation. All start as missing and due for a dial.
    pub(crate) fn restore(&mut self, text: &str, now_ms: u64) -> Result<(), String> {
        let Stored { format, peers } = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if format != FORMAT {
            return Err(format!("it has format {format}, and this version reads format {FORMAT}"));
        }
        for (id, mut peer) in peers.into_iter().take(PEERS_MAX) {
            peer.missing_since_ms.get_or_insert(now_ms);
            peer.addresses.truncate(ADDRESSES_MAX);
            self.peers.insert(id.parse::<NodeId>().map_err(|error| error.to_string())?, peer);
        }
        Ok(())
    }

    /// Serializes the peers for [`restore`](Self::restore).
    pub(crate) fn stored(&self) -> String {
        let peers = self.peers.iter().map(|(id, peer)| (id.to_string(), peer.clone())).collect();
        serde_json::to_string_pretty(&Stored { format: FORMAT, peers })
            .expect("strings and numbers serialize as JSON")
    }

    /// Records that a peer is in the directory.
    pub(crate) fn record_present(&mut self, id: NodeId, name: &str, addresses: &[Address]) {
        let peer = self.peers.entry(id).or_default();
        name.clone_into(&mut peer.name);
        let own = addresses.iter().filter(|address| !matches!(address, Address::Relay(_)));
        peer.addresses = own.take(ADDRESSES_MAX).map(Address::to_string).collect();
        (peer.missing_since_ms, peer.has_left, peer.refused_at) = (None, false, None);
        if self.peers.len() > PEERS_MAX
            && let Some(id) = self.eviction_candidate()
        {
            self.forget(id);
        }
    }

    /// Records that a peer is no longer in the directory.
    pub(crate) fn record_missing(&mut self, id: NodeId, has_left: bool, now_ms: u64) {
        if let Some(peer) = self.peers.get_mut(&id) {
            (peer.missing_since_ms, peer.has_left) = (Some(now_ms), has_left);
            // A departing peer still responds for a moment, so skip one round.
            (peer.due, peer.dials) = (self.round + 1 + u64::from(has_left), 0);
        }
    }

    /// Records the source address of a peer's packets. Returns whether it changed.
    pub(crate) fn record_observed(&mut self, id: NodeId, address: &Address) -> bool {
        let Some(peer) = self.peers.get_mut(&id) else { return false };
        let observed = Some(address.to_string()).filter(|text| !peer.addresses.contains(text));
        std::mem::replace(&mut peer.observed, observed) != peer.observed
    }

    /// Records a refused dial. Either the peer was revoked or another mesh now has the address, so the
    /// address is removed. A peer without addresses is removed too. Nothing is removed while no known peer is
    /// in the directory, because this node's own certificate may be the cause.
    pub(crate) fn record_refusal(&mut self, id: NodeId, address: &Address) {
        let (has_peer_in_directory, address) = (self.has_peer_in_directory(), address.to_string());
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if !has_peer_in_directory {
            peer.refused_at = Some(address);
            return;
        }
        peer.addresses.retain(|known| *known != address);
        peer.observed.take_if(|known| *known == address);
        if peer.addresses.is_empty() && peer.observed.is_none() {
            self.forget(id);
        }
    }

    /// The addresses at which missing peers have refused this node.
    pub(crate) fn refusing(&self) -> Vec<String> {
        self.missing().filter_map(|(_, peer)| peer.refused_at.clone()).collect()
    }

    pub(crate) fn forget(&mut self, id: NodeId) {
        self.peers.remove(&id);
    }

    /// Marks the unresponsive peers of this name as having left. Returns whether there were any.
    pub(crate) fn mark_as_left(&mut self, name: &str) -> bool {
        let mut was_unresponsive = false;
        for peer in
            self.peers.values_mut().filter(|peer| peer.name == name && peer.missing_since_ms.is_some())
        {
            was_unresponsive |= !std::mem::replace(&mut peer.has_left, true);
        }
        was_unresponsive
    }

    /// Whether any known peer is in the directory.
    pub(crate) fn has_peer_in_directory(&self) -> bool {
        self.peers.values().any(|peer| peer.missing_since_ms.is_none())
    }

    /// The names of the missing peers that have not left, sorted.
    pub(crate) fn unresponsive_names(&self) -> Vec<String> {
        let unresponsive = self.missing().filter(|(_, peer)| !peer.has_left);
        let mut names: Vec<_> = unresponsive.map(|(_, peer)| peer.name.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Starts a round, and returns the peers to dial. Half of them are the most recently seen peers, so that
    /// long-dead peers do not delay recovery from a short partition. The other half have waited longest for a
    /// dial, so that the other side of a long partition is still found.
    pub(crate) fn next_round(&mut self, now_ms: u64) -> Vec<MissingPeer> {
        self.round += 1;
        if self.has_peer_in_directory() {
            let is_old = |since: u64| now_ms.saturating_sub(since) > millis(LEFT_RETENTION);
            self.peers.retain(|_, peer| !(peer.has_left && peer.missing_since_ms.is_some_and(is_old)));
        }
        let round = self.round;
        let mut due: Vec<_> = self.peers.iter_mut().collect();
        due.retain(|(_, peer)| peer.missing_since_ms.is_some() && peer.due <= round);
        due.sort_by_key(|(_, peer)| (peer.has_left, Reverse(peer.missing_since_ms)));
        if let Some(others) = due.get_mut(REDIALS_MAX / 2..) {
            others.sort_by_key(|(_, peer)| peer.due);
        }
        let dial = |(id, peer): (&NodeId, &mut KnownPeer)| {
            let backoff = if peer.has_left { LEFT_BACKOFF } else { BACKOFF };
            peer.due = round + backoff.without_jitter(peer.dials).as_secs();
            peer.dials = peer.dials.saturating_add(1);
            // Skip addresses that do not parse. A later version may have stored schemes that this one does
            // not support.
            let addresses =
                peer.observed.iter().chain(&peer.addresses).filter_map(|text| text.parse().ok()).collect();
            MissingPeer { id: *id, addresses }
        };
        due.into_iter().take(REDIALS_MAX).map(dial).collect()
    }

    fn missing(&self) -> impl Iterator<Item = (&NodeId, &KnownPeer)> {
        self.peers.iter().filter(|(_, peer)| peer.missing_since_ms.is_some())
    }

    /// Picks the peer to evict. Unresponsive peers may keep half of the slots, because they may be on the
    /// other side of a partition. Peers that are in the directory are evicted by a hash that includes this
    /// node's id, so that each node keeps a different sample of them.
    fn eviction_candidate(&self) -> Option<NodeId> {
        let oldest = self.missing().min_by_key(|(_, peer)| (!peer.has_left, peer.missing_since_ms));
        let oldest = oldest.filter(|(_, peer)| peer.has_left || self.missing().count() > PEERS_MAX / 2);
        let present = self.peers.iter().filter(|(_, peer)| peer.missing_since_ms.is_none());
        let hash = |id: &NodeId| xxh3_64([*self.own.as_bytes(), *id.as_bytes()].as_flattened());
        oldest.or_else(|| present.max_by_key(|(id, _)| hash(id))).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests;
