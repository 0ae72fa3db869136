//! Runs a whole mesh inside `cargo test`: nodes in one process, virtual time, manual or seeded fault
//! injection, and invariant checks.
//!
//! ```sh
//! cargo add --dev qmesh --features testing
//! ```
//!
//! ```
//! use std::time::Duration;
//!
//! use qmesh::{
//!     prelude::*,
//!     testing::{Mesh, each_seed, seeds},
//! };
//!
//! #[qmesh::service(name = "guests.Book")]
//! pub trait Book {
//!     #[idempotent]
//!     async fn lines(&self, cx: &Context) -> Vec<String>;
//! }
//!
//! struct Guests;
//!
//! impl Book for Guests {
//!     async fn lines(&self, cx: &Context) -> Vec<String> {
//!         vec![format!("kept by {}", cx.node())]
//!     }
//! }
//!
//! // In a test of yours, this is the body of a `#[test]` function.
//! each_seed(seeds(0..3, std::env::var("QMESH_SEED").ok()), |seed| async move {
//!     let mesh = Mesh::builder().nodes(5).seed(seed);
//!     let mesh = mesh.furnish(|site, node| match site.number() {
//!         0 | 1 => node.serve(BookServer::new(|| Guests)),
//!         _ => node,
//!     });
//!     let mesh = mesh.build().await;
//!
//!     // One of two servers dies, and the other is out of reach for ten seconds.
//!     let book: BookClient = mesh.client(4);
//!     mesh.crash(0);
//!     mesh.cut(1, 4);
//!     let call = tokio::spawn(async move { book.lines().timeout(Duration::from_secs(60)).await });
//!     tokio::time::sleep(Duration::from_secs(10)).await;
//!     mesh.heal();
//!     assert_eq!(call.await.unwrap().unwrap(), ["kept by node-1"]);
//!
//!     mesh.restart(0).await;
//!     mesh.agree(Duration::from_secs(10)).await;
//!     mesh.shutdown().await;
//! });
//! ```
//!
//! The ten seconds take no real time. [`each_seed`] is built on [`simulate`], which runs everything on one
//! thread and advances the clock only when all tasks are idle. A [`Mesh`] also works in
//! `#[tokio::test(start_paused = true)]`.
//!
//! # A seed replays exactly
//!
//! Keys, links, endpoint selection and backoff delays all derive from the seed. A failing seed therefore fails
//! again at the same moment, as long as the records of all nodes fit into one gossip message of 64 KB.
//! [`each_seed`] prints the seed with the last events and the command that runs only this seed. [`Log`] has
//! all events with their virtual times, and a fingerprint to compare. Your own code must not use other random
//! numbers either: see [`simulate`].
//!
//! # Fault injection
//!
//! Inject faults manually with [`Mesh::crash`], [`Mesh::restart`], [`Mesh::stop`], [`Mesh::pause`],
//! [`Mesh::resume`], [`Mesh::cut`], [`Mesh::cut_one_way`] and [`Mesh::heal`], or pass any [`Fault`] to
//! [`Mesh::inject`]. These include slow links, slow
//! handlers that call [`Site::be_slow`], clock jumps, limited bandwidth, gray failures ([`Sickness`]), and the
//! loss of all seed nodes. To inject faults from a seed, use [`FaultPlan::draw`] and [`Mesh::play`], then repair
//! them with [`Mesh::mend`].
//!
//! A [`MemoryStore`] keeps the state of [durable](crate::Server::durable) entities through all of these.
//!
//! # Invariants
//!
//! - continuously: no service holds more calls than its queue allows;
//! - by [`Mesh::agree`]: every running node sees exactly the running nodes;
//! - by [`Mesh::shutdown`]: once the mesh is idle, no queue slot is held, no send is unacknowledged and no
//!   task is left;
//! - by the [`Ledger`], for callers and handlers that record into it: every call finishes exactly once and on
//!   time; a call with a reply was handled; a call that was *not sent* or *not executed* was not handled; a
//!   non-idempotent call was handled at most once; ordered items were handled in order.
//!
//! The simulation uses no real sockets. One-way partitions, delays and losses are applied to in-memory
//! sessions. The layers below a session (packets, TLS) are not simulated.

mod builder;
mod checks;
mod fast_forward;
mod faults;
mod ledger;
mod log;
mod mesh;
mod run;
mod site;
mod store;

pub use self::{
    builder::MeshBuilder,
    checks::Report,
    faults::{Fault, FaultPlan},
    ledger::{CallKind, Ledger, Sums, Ticket},
    log::{Log, LogEntry},
    mesh::Mesh,
    run::{each_seed, seeds, simulate},
    site::{Sickness, Site},
    store::MemoryStore,
};
pub use crate::telemetry::counters::OneWayCounts;
pub use qmesh_transport::Link;
