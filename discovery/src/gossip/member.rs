//! chitchat's identifier for one run (generation) of a node.
//!
//! chitchat identifies nodes by a name, a generation and a socket address. The address is synthetic: it is an
//! IPv6 address with the 16 bytes of the node id. Ids and addresses therefore convert in both directions, and
//! nothing is ever sent to such an address. The name is empty: it would carry no information, but would be in
//! every message for every node.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use chitchat::ChitchatId;
use qmesh_transport::NodeId;

use super::wire::MemberId;

/// The port of every synthetic address. It has no meaning.
const PORT: u16 = 1;

/// The chitchat name of every node.
pub(super) const NAME: &str = "";

/// Converts a node id to its synthetic address.
pub(super) fn address_of(id: NodeId) -> SocketAddr {
    SocketAddr::new(IpAddr::V6(Ipv6Addr::from(*id.as_bytes())), PORT)
}

/// Converts a synthetic address to its node id.
pub(super) fn node_of(address: SocketAddr) -> Option<NodeId> {
    match address.ip() {
        IpAddr::V6(ip) if address.port() == PORT => Some(NodeId::from_bytes(ip.octets())),
        IpAddr::V6(_) | IpAddr::V4(_) => None,
    }
}

/// The chitchat id of a run.
pub(super) fn chitchat_id(id: NodeId, generation: u64) -> ChitchatId {
    ChitchatId::new(NAME, generation, address_of(id))
}

impl MemberId {
    /// Like [`chitchat_id`], in the form used in messages.
    pub(super) fn new(id: NodeId, generation: u64) -> Self {
        Self { name: NAME.to_owned(), generation, address: address_of(id) }
    }
}
