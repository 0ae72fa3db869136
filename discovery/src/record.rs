//! The record that a node announces about itself.

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod place;
mod sealed;
mod wire;

use qmesh_transport::{Address, NodeId};

pub use self::sealed::RecordTooLarge;
pub(crate) use self::sealed::{Order, RecordError, Sealed, is_revoked, open};

/// The largest sealed record, in bytes, including the signature and the certificate chain.
///
/// chitchat silently stops all updates of a node if one value does not fit into a message. Records are
/// therefore checked when they are made. The limit leaves room for 40 to 60 services. `announce` fails for a
/// larger record.
pub const RECORD_BYTES_MAX: usize = 4096;

/// The state that a node reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeState {
    /// The node is starting and does not serve yet.
    Starting,
    /// The node serves calls.
    Ready,
    /// The node completes its running work and accepts no new work.
    Draining,
    /// The node has left the mesh. Only a newer incarnation can follow.
    Gone,
}

/// A service that a node offers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServiceRecord {
    /// The name of the contract, such as `chat.Chat`.
    pub name: String,
    /// The version, for people.
    pub version: String,
    /// The weight of this endpoint among the endpoints of the same service. An endpoint of weight 0
    /// gets no share.
    pub weight: u32,
    /// A fingerprint of the methods of the contract.
    pub fingerprint: u64,
}

/// What a node announces: the part of its record that it can choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The state of the node.
    pub state: NodeState,
    /// The addresses at which peers can dial the node, best first. Never a wildcard.
    pub addresses: Vec<Address>,
    /// A label for placement, such as a rack or a region.
    pub zone: Option<String>,
    /// The services that the node offers.
    pub services: Vec<ServiceRecord>,
}

/// The decoded and verified record of a node. The key that the node's id derives from has signed
/// it, and its certificate belongs to this mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The mesh, from the certificate.
    pub mesh: String,
    /// The id of the node, from its key.
    pub id: NodeId,
    /// The name of the node, from the certificate.
    pub name: String,
    /// Grows each time the process of the node starts. Sessions with an older incarnation end.
    pub incarnation: u64,
    /// Grows each time the gossip of the node starts, so at least as often as `incarnation`.
    /// Records are ordered by this first.
    pub generation: u64,
    /// Grows with each announcement. Orders the records of one generation.
    pub version: u64,
    /// The state of the node.
    pub state: NodeState,
    /// The addresses at which to dial the node from here, best first. A Unix socket of another host is
    /// not among them.
    pub addresses: Vec<Address>,
    /// The placement label of the node.
    pub zone: Option<String>,
    /// The services that the node offers.
    pub services: Vec<ServiceRecord>,
}

impl NodeRecord {
    /// The numbers that order the records of a node: generation, then version.
    #[must_use]
    pub const fn order(&self) -> (u64, u64) {
        (self.generation, self.version)
    }
}

#[cfg(test)]
mod tests;
