//! Finds out which nodes of a mesh are alive and what they offer.
//!
//! Every node announces one signed [record](NodeRecord) about itself. Gossip spreads the records,
//! and every node holds all of them in a [`Directory`]. A [`GopherMap`] is the part of one node in
//! this. It opens no port and no session: gossip travels over the sessions of the runtime, through
//! a small interface, the [`Carrier`].
//!
//! ```text
//!   announce, greet, received           snapshot, watch
//!            |                                |
//!        GopherMap ---- records, life --> Directory
//!            |
//!       Membership (chitchat, behind a filter; or pulses)
//!            |
//!         Carrier: bytes to a node id
//! ```
//!
//! This crate knows no sessions, calls or actors. It dials nobody and elects no leader. It promises
//! what gossip can promise: the views of two nodes may differ for a moment, and agree when nothing
//! changes.
//!
//! # Which information is trusted
//! A record is trusted because its owner signed it, and the owner because the authority of the mesh
//! certified its key. Signs of life are not signed, so any member can report them. A lying member
//! can therefore keep a dead node in view for as long as it lies. It can neither change what a node
//! offers, nor remove a living node, nor stop the gossip of others. Such attempts are rejected and
//! counted ([`Rejection`]).
//!
//! # Modules, in reading order
//! - `record`: what a node announces, and its signed form
//! - `directory`: snapshots, watches, and the pure reducer that makes them
//! - `config`, `stats`, `tally`, `now`: the limits, the counters, and both clocks
//! - `carrier`: the interface to the sessions of the runtime
//! - `membership`: the interface to a membership protocol
//! - `neighbours`, `buried`: with whom a node stays in touch in a large mesh, and who has certainly
//!   ended
//! - `gossip`: chitchat behind that interface, its driver, its wire format and the filter in front
//!   of it
//! - `pulse`: our own protocol behind that interface, which is much cheaper for large meshes
//! - `gopher_map`: the handle that connects all of this
//! - `seeds`: the addresses to dial first
//! - `fuzzing`: one function for each decoder, in tests and under fuzzers only

mod carrier;
mod config;
mod directory;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod gopher_map;
#[cfg(feature = "chitchat")]
mod gossip;
mod membership;
mod neighbours;
mod now;
mod pulse;
mod record;
mod seeds;
mod stats;
mod suspicions;
#[cfg_attr(not(feature = "chitchat"), expect(dead_code, reason = "only chitchat has these events"))]
mod tally;

#[cfg(feature = "mdns")]
pub use self::seeds::Mdns;
pub use self::{
    carrier::Carrier,
    config::{Config, ConfigError, Protocol},
    directory::{Change, Departure, Directory, Snapshot, Watch},
    gopher_map::{AnnounceError, GopherMap, StartError},
    membership::GossipStopped,
    neighbours::neighbours,
    record::{Announcement, NodeRecord, NodeState, RECORD_BYTES_MAX, RecordTooLarge, ServiceRecord},
    seeds::{SeedError, SeedSource},
    stats::{GossipStats, Rejection},
};
