//! The interface that every membership protocol implements.
//!
//! `gossip` implements it with the chitchat crate, on which no other module depends. `pulse` is our own
//! protocol. It draws no random numbers, so simulations can use it.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use qmesh_transport::{Credentials, NodeId};
use tokio::time::Instant;

use crate::{GossipStats, NodeRecord, record::Sealed};

/// An event that a protocol reports to the [directory](crate::Directory).
#[derive(Debug)]
pub(crate) enum Event {
    /// Records that were received and verified. They may be old or repeated.
    Records(Vec<Arc<NodeRecord>>),
    /// The complete set of live nodes. It may or may not contain this node.
    Alive(BTreeSet<NodeId>),
    /// Nodes that the protocol has forgotten.
    Forgotten(Vec<NodeId>),
    /// Nodes whose records no longer count, because their certificates were revoked.
    Revoked(Vec<NodeId>),
}

/// The reason that gossip stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GossipStopped {
    /// Gossip stopped gracefully, because the node left the mesh.
    #[error("gossip stopped because the node left the mesh")]
    InOrder,
    /// The gossip loop panicked or was aborted. The directory stays as it is until a restart, which
    /// is safe.
    #[error("the gossip loop failed")]
    Broken,
    /// Another node reported a higher generation of this node, because the clock went back. A restart picks a
    /// generation above it, and needs no backoff.
    #[error("a peer reported a newer generation of this node ({generation})")]
    Superseded {
        /// The reported generation.
        generation: u64,
    },
}

/// A membership protocol, which detects which nodes are alive and spreads their records.
///
/// An instance lives as long as its node. Gossip may stop and start again; each such run has a higher
/// generation.
#[async_trait]
pub(crate) trait Membership: Send + Sync + 'static {
    /// Starts gossip with our own record, and stops the previous run.
    async fn start(&self, own: Sealed);

    /// Replaces our own record, and sends it to the live peers.
    fn announce(&self, own: Sealed);

    /// Resolves once all live peers have acknowledged our newest record. This may never happen, so callers
    /// use a timeout.
    async fn acknowledged(&self);

    /// Handles a message from an authenticated peer. Never blocks: messages are dropped when the queue is
    /// full.
    fn received(&self, from: NodeId, message: Bytes);

    /// Records evidence of liveness other than gossip: data arrived from the peer at `at` or later.
    fn heard(&self, peer: NodeId, at: Instant);

    /// Starts gossip with a peer at once, because a session with it is open.
    fn greet(&self, peer: NodeId);

    /// Reports that this node or another one lost its session with a peer. The peer is declared dead unless
    /// other nodes hear from it.
    fn suspect(&self, peer: NodeId);

    /// Reports that an idle session with a peer was closed. This is the counterpart of `greet`.
    fn part(&self, peer: NodeId);

    /// See `GopherMap::expect_nodes`.
    fn expect_nodes(&self, _count: usize) {}

    /// Reports that a peer's process has exited. The peer counts as dead until it sends a message directly.
    fn bury(&self, peer: NodeId);

    /// Replaces this node's credentials, which are used to verify peers.
    fn renew(&self, credentials: Credentials);

    /// The newest record of another node, in its signed form.
    fn signed_record(&self, id: NodeId) -> Option<Arc<str>>;

    /// Checks the known records again, after certificates were revoked.
    fn recheck(&self);

    /// The newest generation of this node that the mesh remembers from earlier runs; 0 if none.
    fn newest_generation(&self) -> u64;

    /// Resolves when the current run of gossip has stopped.
    async fn stopped(&self) -> GossipStopped;

    /// See `GopherMap::take_panic`. A protocol without a task of its own has already panicked in `stopped`.
    fn take_panic(&self) -> Option<String> {
        None
    }

    /// Stops gossip.
    async fn stop(&self);

    /// Returns the protocol's statistics.
    fn stats(&self) -> GossipStats;
}
