//! Serves the workflows of workers with qmesh's own engine. `docs/protocol/worker-workflows.md` has the protocol.

mod call;
pub(crate) mod commands;
mod requests;
mod session;

use std::sync::Arc;

use bytes::Bytes;
use qmesh::{Code, NodeRef, Status};
use qmesh_schema::Format;
use qmesh_workflows::{
    WorkflowServer,
    remote::{self, TestClock},
    testing::{self, ReplayError},
};

use self::session::{Attempts, Function};
use crate::{
    calls::{Rejection, invalid},
    frame::Options,
    handler::Version,
    pack::{Fields, NIL, Number, encode},
    types::Types,
};

/// What the workflows of a node share.
pub(crate) struct Workflows {
    node: NodeRef,
    types: Arc<Types>,
    attempts: Arc<Attempts>,
    clock: Arc<TestClock>,
}

impl Workflows {
    pub(crate) fn new(node: NodeRef) -> Self {
        Self { node, types: Arc::default(), attempts: Arc::default(), clock: Arc::default() }
    }

    /// The server of a version that is a workflow.
    pub(crate) fn server(&self, version: &Arc<Version>) -> WorkflowServer {
        let (types, attempts) = (Arc::clone(&self.types), Arc::clone(&self.attempts));
        let function = Function { version: Arc::clone(version), types, attempts };
        let workflow = function.workflow();
        let clock = workflow.skips_time.then(|| Arc::clone(&self.clock));
        let mut server =
            remote::server(version.definition.contract.name(), Arc::new(function.clone()), clock)
                .version(workflow.version)
                .journal_max(workflow.operations_max, remote::JOURNAL_BYTES_MAX);
        if let Some(retention) = workflow.retention {
            server = server.retention(retention);
        }
        for (name, cron, overlap, input) in workflow.schedules.iter().cloned() {
            server = server.schedule(&name, cron, overlap, move |_| input.clone());
        }
        server
    }

    /// Checks a version against exported journals, and returns their number.
    pub(crate) async fn replay(&self, version: &Arc<Version>, exported: &str) -> Result<Bytes, Rejection> {
        match testing::replay(self.server(version), exported).await {
            Ok(count) => Ok(encode(&count)),
            Err(error @ ReplayError::Blocked { .. }) => {
                Err(Rejection::Error(Status::new(Code::FailedPrecondition, error.to_string()), NIL))
            }
            Err(error) => Err(invalid(error).into()),
        }
    }

    /// Runs an operation of the host that is about runs.
    pub(crate) async fn request(
        &self,
        method: &str,
        fields: &Fields,
        options: &Options,
        format: Format,
    ) -> Result<Bytes, Rejection> {
        let request = requests::Request { node: &self.node, types: &self.types, fields, options, format };
        match method {
            "start_run" => request.start().await.map(|()| NIL),
            "signal_run" => request.signal().await.map(|()| NIL),
            "await_run" => request.wait().await,
            "heartbeat" => {
                let id: String = fields.read("attempt_id").map_err(invalid)?;
                let number = fields.read("attempt_number").map_err(invalid)?;
                Ok(encode(
                    &self.attempts.heartbeat(&id, number, &fields.value("checkpoint")).map_err(invalid)?,
                ))
            }
            _ => {
                let time = fields.read("ms").map(Number::millis).map_err(invalid)?;
                let late = |why| Rejection::Error(Status::new(Code::DeadlineExceeded, why), NIL);
                self.clock.skip(&self.node, time).await.map(|()| NIL).map_err(late)
            }
        }
    }
}
