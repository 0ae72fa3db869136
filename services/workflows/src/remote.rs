//! Workflows whose function runs in another process. This is for `qmesh-host`, and may change in any release.
//!
//! The engine sends one [`Event`] at a time, and the function answers with [`Command`]s. It may have many operations
//! open at once, so the journal records the order of their outcomes, and a replay sends them in that order.

use std::sync::Arc;

use qmesh::NodeRef;
use serde_json::Value;

pub use crate::{
    attempts::Policy,
    clock::TestClock,
    schedule::SCHEDULE_NAME_BYTES_MAX,
    server::RETENTION_MIN,
    session::{Command, Ending, Event, Interruption, Position, RemoteCall, RemoteFunction, Session, Work},
    settings::JOURNAL_BYTES_MAX,
    value::JsonType,
};
use crate::{client::Run, driver::Program, ids, server::WorkflowServer, settings::Settings};

/// Implements the workflow with this name. Its runs follow `clock`, if there is one.
pub fn server(
    name: &str,
    function: Arc<dyn RemoteFunction>,
    clock: Option<Arc<TestClock>>,
) -> WorkflowServer {
    let settings = Settings { is_remote: true, clock, ..Settings::default() };
    WorkflowServer { name: name.into(), program: Program::remote(function), settings }
}

/// Returns a handle to a run of any workflow.
pub fn run(node: impl Into<NodeRef>, workflow: &str, id: &str) -> Run<Value> {
    Run::new(node.into(), workflow, id)
}

/// An idempotency key for the retries of one request to a run.
#[must_use]
pub fn unique_key(node: &NodeRef) -> String {
    ids::unique_key(node.random())
}
