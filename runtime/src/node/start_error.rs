//! Why a node did not start.

use qmesh_discovery::{AnnounceError, SeedError, StartError as GossipError};
use qmesh_transport::{Address, BindError, IdentityError};

use crate::{config::ConfigError, node::DataDirError};

/// An error starting a node. No part of the node is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The builder was given no identity.
    #[error("node `{0}` has no identity: for development, add .identity(Identity::dev(\"./.qmesh\")?)")]
    NoIdentity(String),
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The identity is not valid.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The node cannot listen on an address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The node listens on a wildcard address and has no address to advertise: none was configured, and the
    /// host does not have exactly one usable network interface.
    #[error(
        "{0} is a wildcard address, which peers cannot dial: add .advertise(…) with an address that others can reach"
    )]
    NothingToAdvertise(Address),
    /// The data directory is not usable.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A thread for one of the [`shards`](crate::Config::shards) could not be started.
    #[error("cannot start a shard thread: {0}")]
    Shards(#[source] std::io::Error),
    /// Gossip cannot start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// A seed source cannot start.
    #[error(transparent)]
    Seeds(#[from] SeedError),
    /// A service cannot start.
    #[error("service {name}: {reason}")]
    Service {
        /// The name of its contract.
        name: &'static str,
        /// The cause of the error.
        reason: String,
    },
    /// The services do not fit into the node's record in the directory.
    #[error(transparent)]
    Announce(#[from] AnnounceError),
    /// An internal component of the node cannot start.
    #[error("{0}")]
    Part(String),
}
