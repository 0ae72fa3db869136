//! Membership and service discovery: tracks which nodes of a mesh are alive and which services they offer.
//!
//! Every node announces one signed [record](NodeRecord) about itself. Gossip spreads the records, and every
//! node holds all of them in a [`Directory`]. A [`GopherMap`] is one node's handle to this protocol. It opens
//! no port and no session: gossip travels over the sessions of the runtime, through a small interface, the
//! [`Carrier`].
//!
//! ```text
//!   announce, greet, received           snapshot, watch
//!            |                                |
//!        GopherMap ---- records, life --> Directory
//!            |
//!         Gossip (chitchat, behind a filter)
//!            |
//!         Carrier: bytes to a node id
//! ```
//!
//! This crate has no notion of sessions, calls or actors. It never dials, and elects no leader. The directory
//! is eventually consistent: the views of two nodes may differ briefly, and converge once changes stop.
//!
//! # Which information is trusted
//! A record is trusted because its owner signed it, and the mesh's CA certified the owner's key. Heartbeats
//! are not signed, so any member can report them. A malicious member can therefore make a dead node appear
//! alive for as long as it keeps lying. It cannot change a node's services, remove a live node, or stop other
//! nodes' gossip. Such attempts are rejected and counted ([`Rejection`]).
//!
//! # Modules, in reading order
//! - `record`: what a node announces, and its signed form
//! - `directory`: snapshots, watches, and the pure reducer that builds them
//! - `config`, `stats`, `tally`, `now`: the settings, the statistics, their counters, and clock readings
//! - `carrier`, `compression`: the interface to the sessions of the runtime, and what a channel does to large messages
//! - `neighbours`, `suspicions`: the peers that a node stays connected to in a large mesh, and the nodes that
//!   are suspected or known to be dead
//! - `gossip`: the protocol: chitchat's driver, the wire format, the message filter and the failure detector
//! - `gopher_map`: the public handle, which ties the other modules together
//! - `seeds`: the addresses to dial first
//! - `fuzzing`: one function for each decoder, in tests and under fuzzers only

mod carrier;
mod compression;
mod config;
mod directory;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod gopher_map;
mod gossip;
mod neighbours;
mod now;
mod record;
mod seeds;
mod stats;
mod suspicions;
mod tally;

#[cfg(feature = "mdns")]
pub use self::seeds::Mdns;
pub use self::{
    carrier::Carrier,
    config::{Config, ConfigError},
    directory::{Change, Departure, Directory, Snapshot, Watch},
    gopher_map::{AnnounceError, GopherMap, StartError},
    gossip::GossipStopped,
    neighbours::neighbours,
    record::{
        Announcement, NodeRecord, NodeState, RECORD_BYTES_MAX, RecordTooLarge, ServiceRecord,
        UnreadyInstance, UnreadyService, UnreadyState,
    },
    seeds::{SeedError, SeedSource},
    stats::{GossipStats, Rejection},
};
#[doc(hidden)]
pub use self::{
    compression::{Compressor, Decompressor},
    neighbours::{FULL_MESH_MAX, SESSION_IDLE_TIMEOUT},
    seeds::read_address_file,
};
