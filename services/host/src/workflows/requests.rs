//! Starts, signals and awaits runs for a worker, with the worker's types.

use std::sync::Arc;

use bytes::Bytes;
use qmesh::{Code, Failure, NodeRef, Outcome, Reason, Status};
use qmesh_schema::Format;
use qmesh_workflows::{
    Run, WorkflowError,
    remote::{self, JsonType as _},
};
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    calls::{Rejection, invalid},
    frame::Options,
    pack::{Fields, NIL, encode},
    types::{Types, WorkflowType},
};

pub(super) struct Request<'a> {
    pub(super) node: &'a NodeRef,
    pub(super) types: &'a Types,
    pub(super) fields: &'a Fields,
    pub(super) options: &'a Options,
    pub(super) format: Format,
}

/// Makes a call of a run with the request's options, and with this idempotency key unless they have one. The calls
/// have different types.
macro_rules! send {
    ($request:expr, $call:expr, $key:expr) => {{
        let (options, mut call) = ($request.options, $call);
        for (name, value) in options.metadata.iter().flatten() {
            call = call.metadata(name.clone(), value.clone());
        }
        if let Some(key) = options.idempotency_key.clone().or($key) {
            call = call.idempotency_key(key);
        }
        if let Some(time) = options.timeout() {
            call = call.timeout(time);
        }
        call.await.map(drop).map_err(Rejection::from)
    }};
}

impl Request<'_> {
    pub(super) async fn start(&self) -> Result<(), Rejection> {
        let (run, input) = (self.run()?, self.json(self.fields, "input")?);
        let signal = self.fields.value("signal");
        if signal == NIL {
            return send!(self, run.client().start(Some(input)), None);
        }
        let (name, value) = self.signal_of(&Fields::of(signal).map_err(invalid)?)?;
        let call = run.client().signal_with_start(Some(input), name, Some(value));
        send!(self, call, Some(remote::unique_key(self.node)))
    }

    pub(super) async fn signal(&self) -> Result<(), Rejection> {
        let (run, (name, value)) = (self.run()?, self.signal_of(self.fields)?);
        send!(self, run.client().signal(name, Some(value)), Some(remote::unique_key(self.node)))
    }

    /// Returns the output, or the progress.
    pub(super) async fn wait(&self) -> Result<Bytes, Rejection> {
        let (run, value_type) = (self.run()?, self.value_type(self.fields)?);
        let is_progress = self.fields.read::<Option<bool>>("progress").map_err(invalid)? == Some(true);
        let waiting = async { if is_progress { run.progress().await } else { run.result().await } };
        let late = |_| Failure::new(Outcome::Unknown, Reason::DeadlineExceeded, "the run goes on");
        let result = match self.options.timeout() {
            Some(time) => timeout(time, waiting).await.map_err(late)?,
            None => waiting.await,
        };
        let unfit = |why| format!("the value of the run does not fit its type: {why}");
        let value = value_type.read(&result.map_err(rejection)?);
        Ok(value.map_err(|why| Failure::new(Outcome::Unknown, Reason::BadReply, unfit(why)))?)
    }

    fn run(&self) -> Result<Run<Value>, Failure> {
        let text = |key| self.fields.read::<String>(key).map_err(invalid);
        Ok(remote::run(self.node.clone(), &text("workflow")?, &text("id")?))
    }

    fn signal_of(&self, fields: &Fields) -> Result<(String, Value), Failure> {
        Ok((fields.read("name").map_err(invalid)?, self.json(fields, "value")?))
    }

    fn value_type(&self, fields: &Fields) -> Result<Arc<WorkflowType>, Failure> {
        self.types.get(&fields.read::<String>("type").map_err(invalid)?, self.format).map_err(invalid)
    }

    fn json(&self, fields: &Fields, key: &str) -> Result<Value, Failure> {
        let json = self.value_type(fields)?.to_json(fields.value(key));
        json.map_err(|why| invalid(format!("the {key} is invalid: {why}")))
    }
}

fn rejection(error: WorkflowError) -> Rejection {
    let (code, end) = match error {
        WorkflowError::Rejected(status) => return Rejection::Error(status, NIL),
        WorkflowError::Call(failure) => return failure.into(),
        WorkflowError::Failed(_) => (Code::Aborted, "failed"),
        WorkflowError::Cancelled => (Code::Cancelled, "cancelled"),
        WorkflowError::Terminated => (Code::Aborted, "terminated"),
        _ => return invalid(error).into(),
    };
    Rejection::Error(Status::new(code, error.to_string()), encode(&end))
}
