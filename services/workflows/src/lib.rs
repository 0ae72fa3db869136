//! Workflows: async functions that survive crashes, moves and upgrades.
//!
//! ```
//! # use std::time::Duration;
//! use qmesh::testing::{MemoryStore, Mesh};
//! use qmesh_workflows::{Flow, Stop, Workflow};
//!
//! const TRIAL: Workflow<String, bool> = Workflow::new("docs.Trial");
//! const MONTH: Duration = Duration::from_hours(30 * 24);
//!
//! async fn trial(flow: &mut Flow, address: String) -> Result<bool, Stop> {
//!     flow.step("welcome", |_| send_mail(&address)).await?;
//!     match flow.signal::<()>("subscribed").within(MONTH).await {
//!         Err(stop) if stop.is_timeout() => Ok(false),
//!         signal => signal.map(|()| true),
//!     }
//! }
//! # async fn send_mail(_: &str) -> std::io::Result<()> { Ok(()) }
//!
//! # qmesh::testing::simulate(async {
//! let store = MemoryStore::new();
//! let shared = store.clone();
//! let mesh = Mesh::builder().furnish(move |_, node| node.serve(TRIAL.server(trial).durable(shared.clone())));
//! let mesh = mesh.build().await;
//!
//! let run = TRIAL.start(&mesh.node(0), "ada", &"ada@example.com".to_owned()).await.unwrap();
//! mesh.fast_forward(&store, MONTH).await;
//! assert!(!run.result().await.unwrap());
//! # });
//! ```
//!
//! Each *run* is a [durable entity](qmesh::durable) with a *journal* of its operations. Whenever the entity is
//! activated, the function runs from its start, and finished operations return their recorded results. The code
//! between operations must therefore be deterministic: see [`Flow`].

mod admin;
mod attempts;
mod children;
mod client;
mod clock;
mod compensation;
mod contract;
mod crashes;
mod driver;
mod entity;
mod execution;
mod export;
mod fingerprint;
mod flow;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod head;
mod heartbeats;
mod ids;
mod inbox;
mod instances;
mod journal;
mod limit;
mod limiter;
mod loss;
mod metrics;
mod operation;
mod order;
mod permits;
mod process;
mod reading;
#[doc(hidden)]
pub mod remote;
mod resumption;
mod schedule;
mod server;
mod session;
mod settings;
mod stop;
mod sweep;
pub mod testing;
mod tickets;
mod typed_hash;
mod value;
mod waits;
mod watchers;

pub use self::{
    attempts::Attempt,
    client::{Run, Workflow, WorkflowError},
    contract::{RunInfo, RunStatus, RunsClient, RunsContract},
    entity::RunState,
    flow::{
        Flow,
        branches::{Branch, Each, Function},
        call::FlowCall,
        child::Child,
        step::Step,
        wait::Signal,
    },
    limit::Limit,
    schedule::Overlap,
    server::WorkflowServer,
    stop::Stop,
};
