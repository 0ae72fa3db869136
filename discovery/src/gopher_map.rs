//! [`GopherMap`], a node's membership handle. It announces the node's record, receives gossip and maintains
//! the directory.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_transport::{Credentials, NodeId, PeerIdentity};
use tokio::time::{Instant, timeout};

use crate::{
    Announcement, Carrier, Config, ConfigError, Directory, GossipStats, GossipStopped, NodeState,
    RecordTooLarge,
    directory::Event,
    gossip::Gossip,
    record::{Order, Sealed},
};

/// Maximum known peers that a restarted gossip loop contacts directly. The other peers learn of the restart
/// through gossip.
const GREETED_PEERS_MAX: usize = 8;

/// A node's handle to mesh membership. Cheap to clone; all clones refer to the same node. Dropping the last
/// clone stops gossip as if the node had been killed. Use [`leave`](Self::leave) to notify the other nodes
/// first.
///
/// ```
/// use std::sync::{Arc, OnceLock};
///
/// use bytes::Bytes;
/// use qmesh_discovery::{Announcement, Carrier, Config, GopherMap, NodeState};
/// use qmesh_transport::{Authority, Identity, NodeId};
///
/// /// A session between two nodes: the other side receives what this side sends.
/// #[derive(Default)]
/// struct Session {
///     own: OnceLock<NodeId>,
///     peer: OnceLock<GopherMap>,
/// }
///
/// impl Carrier for Session {
///     fn send(&self, _to: NodeId, message: Bytes) {
///         if let (Some(own), Some(peer)) = (self.own.get(), self.peer.get()) {
///             peer.received(*own, message);
///         }
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let identity = Identity::issued_by(&Authority::ephemeral("demo")?);
/// let mut started = Vec::new();
/// for name in ["lobby", "cellar"] {
///     let (credentials, session) = (identity.credentials(name)?, Arc::<Session>::default());
///     let id = credentials.id();
///     let (state, addresses, services, unready) = (NodeState::Ready, vec![], vec![], vec![]);
///     let announcement = Announcement { state, addresses, zone: None, services, is_stalled: false, unready };
///     let map = GopherMap::start(Config::local(), credentials, 1, announcement, session.clone()).await?;
///     session.own.get_or_init(|| id);
///     started.push((id, map, session));
/// }
/// let [(_, lobby, to_cellar), (cellar_id, cellar, to_lobby)] = &started[..] else { unreachable!() };
/// to_cellar.peer.get_or_init(|| cellar.clone());
/// to_lobby.peer.get_or_init(|| lobby.clone());
///
/// let mut watch = lobby.directory().watch();
/// lobby.greet(*cellar_id);
/// while lobby.directory().snapshot().node(*cellar_id).is_none() {
///     watch.next().await;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GopherMap {
    node: Arc<Node>,
}

/// The state that all clones of a `GopherMap` share.
struct Node {
    id: NodeId,
    incarnation: u64,
    interval: Duration,
    directory: Directory,
    gossip: Gossip,
    own: Mutex<OwnRecord>,
    /// Prevents concurrent calls of `restart`.
    restart_lock: tokio::sync::Mutex<()>,
    /// The number of calls to `suspect`, for the statistics.
    suspicions: AtomicU64,
}

/// This node's announcement, with its signing key, generation and version.
struct OwnRecord {
    credentials: Credentials,
    announcement: Announcement,
    generation: u64,
    version: u64,
}

/// An error starting gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid. Nothing was started.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The first record is too large to announce. Nothing was started.
    #[error(transparent)]
    TooLarge(#[from] RecordTooLarge),
    /// The node has left the mesh. Only a new incarnation can join again.
    #[error("the node has left the mesh")]
    Left,
}

/// An error announcing a record. The previous announcement stays valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AnnounceError {
    /// The record is larger than peers accept.
    #[error(transparent)]
    TooLarge(#[from] RecordTooLarge),
    /// The node has left the mesh, so it cannot announce anything.
    #[error("the node has left the mesh")]
    Left,
    /// The credentials belong to another node.
    #[error("the credentials belong to another node")]
    OtherNode,
}

impl GopherMap {
    /// Starts gossip. At first no other node is known: call [`greet`](Self::greet) for every peer
    /// that you have a session with.
    ///
    /// `incarnation` must increase with each start of the node: use `max(stored + 1, Unix time in ms)`, where
    /// `stored` is the previous incarnation. `incarnation` is also the first *generation*, the number that
    /// increases each time gossip starts. If `incarnation` did not increase (nothing was stored, and the
    /// clock went back), the mesh reports a newer generation and [`stopped`](Self::stopped) returns that
    /// generation.
    ///
    /// # Errors
    /// [`StartError`]; nothing was started.
    pub async fn start(
        config: Config,
        credentials: Credentials,
        incarnation: u64,
        announcement: Announcement,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let directory = Directory::new(credentials.id());
        let node = Node {
            id: credentials.id(),
            incarnation,
            interval: config.interval,
            gossip: Gossip::new(config, credentials.clone(), carrier, directory.clone()),
            directory,
            own: Mutex::new(OwnRecord { credentials, announcement, generation: 0, version: 0 }),
            restart_lock: tokio::sync::Mutex::default(),
            suspicions: AtomicU64::new(0),
        };
        let map = Self { node: Arc::new(node) };
        map.restart().await?;
        Ok(map)
    }

    /// The directory of live nodes and their services. It stays valid when gossip restarts.
    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.node.directory
    }

    /// Changes what this node announces. The new record goes to live peers at once, and to all
    /// others by gossip. If `change` changes nothing, nothing is announced.
    ///
    /// `change` runs under a lock: it must be quick and must not call methods of this type.
    ///
    /// # Errors
    /// [`AnnounceError`]; the previous announcement stays valid.
    pub fn announce(&self, change: impl FnOnce(&mut Announcement)) -> Result<(), AnnounceError> {
        let mut own = self.node.own.lock();
        let mut announcement = own.announcement.clone();
        change(&mut announcement);
        if announcement == own.announcement {
            return own.check_not_left();
        }
        self.node.publish(&mut own, None, announcement)
    }

    /// Announces a renewed certificate for this node's key. From now on, other nodes are verified against the
    /// CAs in these credentials.
    ///
    /// # Errors
    /// [`AnnounceError`]; the old certificate stays in use.
    pub fn renew(&self, credentials: Credentials) -> Result<(), AnnounceError> {
        if credentials.id() != self.node.id {
            return Err(AnnounceError::OtherNode);
        }
        let mut own = self.node.own.lock();
        let announcement = own.announcement.clone();
        self.node.publish(&mut own, Some(credentials), announcement)
    }

    /// The number of bytes by which this node's announcement and certificate chain can still grow.
    #[must_use]
    pub fn spare_record_bytes(&self) -> usize {
        let own = self.node.own.lock();
        let order =
            Order { incarnation: self.node.incarnation, generation: own.generation, version: own.version };
        Sealed::spare_bytes(&own.credentials, order, &own.announcement)
    }

    /// Returns the identity in the newest record of another node, if its certificate is valid now.
    #[must_use]
    pub fn identity_of(&self, id: NodeId) -> Option<PeerIdentity> {
        let text = self.node.gossip.signed_record(id)?;
        let credentials = self.node.own.lock().credentials.clone();
        crate::record::signer(&text, &credentials, crate::now::Now::read().wall)
    }

    /// Removes nodes from the directory if their certificates have been revoked since verification. Call it
    /// when the [`Revocations`](qmesh_transport::Revocations) of this node's credentials have changed. Later
    /// records with such a certificate are ignored.
    pub fn recheck(&self) {
        self.node.gossip.recheck();
    }

    /// Handles a message that the [`Carrier`] of `from` sent. `from` must be the id authenticated by the
    /// session, and must belong to a node, not to a client. Never blocks. Invalid messages are counted in
    /// [`stats`](Self::stats).
    pub fn received(&self, from: NodeId, message: Bytes) {
        self.node.gossip.received(from, message);
    }

    /// Reports that data of any kind arrived from a peer at `at` or later. The peer then counts as alive for
    /// at least [`Config::silence_min`] from that time, even if its gossip is delayed. A peer that was
    /// declared dead with [`bury`](Self::bury) stays dead.
    pub fn heard(&self, peer: NodeId, at: Instant) {
        self.node.gossip.heard(peer, at);
    }

    /// Reports how many addresses the seeds list when this node starts. Nodes that start together can starve
    /// each other of CPU time, so the node is slower to declare a peer dead until it has met half as many,
    /// for a time that grows with their number.
    pub fn expect_nodes(&self, count: usize) {
        self.node.gossip.expect_nodes(count);
    }

    /// Starts gossip with a peer at once. Call it when a session with the peer is open.
    pub fn greet(&self, peer: NodeId) {
        self.node.gossip.greet(peer);
    }

    /// Marks a peer as suspected, because this node or another one lost its session with the peer. This alone
    /// does not declare the peer dead, since the failure may be in the network path. This node declares the
    /// peer dead if no node hears from the peer for [`Config::silence_min`]. The peer becomes alive again
    /// when it is heard from or [greeted](Self::greet).
    pub fn suspect(&self, peer: NodeId) {
        self.node.suspicions.fetch_add(1, Relaxed);
        self.node.gossip.suspect(peer);
    }

    /// Declares a peer dead on this node immediately. Call it only if the peer's process has certainly
    /// exited, for example because the OS reports that its socket has no listener. The peer becomes alive
    /// again when it is [greeted](Self::greet) or sends a message directly.
    #[doc(alias = "declare_dead")]
    pub fn bury(&self, peer: NodeId) {
        self.node.gossip.bury(peer);
    }

    /// Waits until gossip stops, and returns the reason. Afterwards, call [`restart`](Self::restart): at once after
    /// [`GossipStopped::Superseded`], with backoff after [`GossipStopped::Broken`], and never after a
    /// graceful stop ([`GossipStopped::InOrder`]).
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next call still reports a stop that was missed.
    pub async fn stopped(&self) -> GossipStopped {
        self.node.gossip.stopped().await
    }

    /// Takes the message of the panic that ended the run before the last [`restart`](Self::restart), if any.
    #[must_use]
    pub fn take_panic(&self) -> Option<String> {
        self.node.gossip.take_panic()
    }

    /// Restarts gossip, whether or not it has stopped. The record and the directory are preserved. The new
    /// generation is higher than any seen for this node.
    ///
    /// # Errors
    /// [`StartError::Left`] after [`leave`](Self::leave).
    ///
    /// # Cancel safety
    /// If cancelled, gossip may be stopped or running. Calling it again is safe.
    pub async fn restart(&self) -> Result<(), StartError> {
        let node = &*self.node;
        let _one_at_a_time = node.restart_lock.lock().await;
        // Sign ("seal") our record with the new generation.
        let sealed = {
            let mut own = node.own.lock();
            own.check_not_left().map_err(|_left| StartError::Left)?;
            let newest = own.generation.max(node.gossip.newest_generation());
            let generation = node.incarnation.max(newest.saturating_add(1));
            let order = Order { incarnation: node.incarnation, generation, version: own.version + 1 };
            let sealed = Sealed::seal(&own.credentials, order, &own.announcement)?;
            (own.generation, own.version) = (generation, own.version + 1);
            node.directory.apply(Event::Records(vec![Arc::clone(&sealed.record)]));
            sealed
        };
        node.gossip.start(sealed).await;
        let snapshot = node.directory.snapshot();
        let peers = snapshot.nodes().map(|record| record.id).filter(|id| *id != node.id);
        peers.take(GREETED_PEERS_MAX).for_each(|peer| node.gossip.greet(peer));
        Ok(())
    }

    /// Leaves the mesh gracefully. Announces [`NodeState::Gone`] to connected peers immediately, gossips for
    /// two more intervals to reach the remaining nodes, and then stops gossip. With up to 64
    /// other nodes, it stops as soon as all of them have acknowledged the announcement. A second call does
    /// nothing.
    ///
    /// # Cancel safety
    /// If cancelled, the announcement stays valid and gossip may still run. Calling it again stops gossip.
    pub async fn leave(&self) {
        // Announcing fails here only after an earlier `leave`, because a record without services is never too
        // large.
        let announced = self.announce(|own| {
            own.state = NodeState::Gone;
            own.addresses.clear();
            own.services.clear();
            own.unready.clear();
        });
        if announced.is_ok() {
            let _may_time_out = timeout(self.node.interval * 2, self.node.gossip.acknowledged()).await;
        }
        self.node.gossip.stop().await;
    }

    /// Stops gossip without telling the peers, although handles to this map remain.
    pub fn abort(&self) {
        self.node.gossip.abort();
    }

    /// Returns the gossip counters since the node started.
    #[must_use]
    pub fn stats(&self) -> GossipStats {
        let suspicions = self.node.suspicions.load(Relaxed);
        GossipStats { suspicions, ..self.node.gossip.stats() }
    }
}

// === impl OwnRecord ===

impl OwnRecord {
    fn check_not_left(&self) -> Result<(), AnnounceError> {
        if self.announcement.state == NodeState::Gone { Err(AnnounceError::Left) } else { Ok(()) }
    }
}

// === impl Node ===

impl Node {
    /// Signs the next version of our record and announces it. Changes nothing on failure.
    fn publish(
        &self,
        own: &mut OwnRecord,
        renewed: Option<Credentials>,
        announcement: Announcement,
    ) -> Result<(), AnnounceError> {
        own.check_not_left()?;
        let order =
            Order { incarnation: self.incarnation, generation: own.generation, version: own.version + 1 };
        let sealed = Sealed::seal(renewed.as_ref().unwrap_or(&own.credentials), order, &announcement)?;
        if let Some(renewed) = renewed {
            self.gossip.renew(renewed.clone());
            own.credentials = renewed;
        }
        own.announcement = announcement;
        own.version += 1;
        self.directory.apply(Event::Records(vec![Arc::clone(&sealed.record)]));
        self.gossip.announce(sealed);
        Ok(())
    }
}

// === impl GopherMap ===

impl fmt::Debug for GopherMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GopherMap").field("id", &self.node.id).field("directory", self.directory()).finish()
    }
}

#[cfg(test)]
mod tests;
