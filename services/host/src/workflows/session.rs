//! Passes the events and attempts of a run to the worker that executes its function.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use qmesh::{Code, HumanDuration, Reason, trace::TraceParent};
use qmesh_workflows::{
    Attempt, Stop,
    remote::{Command, Ending, Event, Interruption, JsonType, Position, RemoteCall, RemoteFunction, Session},
};
use tokio::time::timeout;

use super::{call::FlowCall, commands::Parser};
use crate::{
    definition::Workflow,
    frame::{self, Answer, Invocation, InvocationContext, Target},
    handler::Version,
    pack::{Fields, NIL, Writer},
    pool::Offer,
    types::{Types, WorkflowType},
    worker::{Open, Running},
};

/// The methods of a workflow's offer.
const DECIDE: usize = 0;
const ATTEMPT: usize = 1;
const CLOSE: usize = 2;
/// A function that takes longer to reach its next operation blocks its run.
const DECISION_TIME_MAX: Duration = Duration::from_secs(10);
/// A run leaves a worker whose event loop has not answered for this long.
const LAG_MAX: Duration = Duration::from_secs(5);

/// The function of a workflow, in the workers that offer one version.
#[derive(Clone)]
pub(super) struct Function {
    pub(super) version: Arc<Version>,
    pub(super) types: Arc<Types>,
    pub(super) attempts: Arc<Attempts>,
}

/// The attempts that workers are running, by their id.
#[derive(Default)]
pub(super) struct Attempts(Mutex<BTreeMap<String, Attempt>>);

/// One execution of the function.
struct Execution {
    function: Function,
    offer: Arc<Offer>,
    run: String,
    number: u64,
}

/// Lists an attempt while it runs.
struct Listed<'a>(&'a Attempts, String);

impl Function {
    pub(super) fn workflow(&self) -> &Workflow {
        self.version.definition.workflow.as_ref().expect("only a workflow has a function")
    }
}

impl RemoteFunction for Function {
    fn input(&self) -> Arc<dyn JsonType> {
        Arc::<WorkflowType>::clone(&self.workflow().input)
    }

    fn open<'a>(&'a self, run: &'a str) -> BoxFuture<'a, Arc<dyn Session>> {
        Box::pin(async move {
            let offer = self.version.pool.choose().await;
            let number = offer.worker.next_id();
            Arc::new(Execution { function: self.clone(), offer, run: run.to_owned(), number })
                as Arc<dyn Session>
        })
    }
}

impl Attempts {
    /// Returns whether the attempt should end.
    pub(super) fn heartbeat(&self, id: &str, number: u32, checkpoint: &Bytes) -> Result<bool, String> {
        let Some(attempt) = self.0.lock().get(id).filter(|it| it.number == number).cloned() else {
            return Ok(true);
        };
        attempt.heartbeat(checkpoint).map_err(|stop| stop.message().to_owned())?;
        Ok(attempt.cancelled().now_or_never().is_some())
    }

    fn list(&self, attempt: Attempt) -> Listed<'_> {
        let id = attempt.id.clone();
        self.0.lock().insert(id.clone(), attempt);
        Listed(self, id)
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

// === impl Execution ===

impl Execution {
    fn invoke(
        &self,
        method: usize,
        trace: (Option<String>, Option<String>),
        arguments: &[u8],
    ) -> Option<Running> {
        let (caller, (traceparent, tracestate)) = (format!("node/{}", self.offer.worker.node.name()), trace);
        let context =
            InvocationContext { caller, key: Some(&self.run), traceparent, tracestate, ..Default::default() };
        let invocation = Invocation { target: Target::Method(method), context, state: None, arguments };
        self.offer.slot().invoke(Open::default(), &invocation).ok()
    }

    /// Invokes a method, unless the worker is leaving or does not respond.
    async fn ask(&self, method: usize, arguments: &[u8]) -> Result<Answer, Interruption> {
        let worker = &self.offer.worker;
        if self.offer.is_withdrawn() || worker.lag() >= LAG_MAX {
            return Err(Interruption::NotSent);
        }
        let trace = (method == ATTEMPT).then(|| TraceParent::resumable().header_values_with_placeholder());
        let mut running =
            self.invoke(method, trace.unwrap_or_default(), arguments).ok_or(Interruption::NotSent)?;
        let answer = running.answer().await;
        running.detach_nested();
        match answer {
            Answer::Failed(_) if worker.is_closed() => Err(Interruption::Lost),
            answer => Ok(answer),
        }
    }

    fn parse(&self, commands: Bytes) -> Result<Vec<Command>, String> {
        let (Function { version, types, .. }, worker) = (&self.function, &self.offer.worker);
        let call = |call| -> Arc<dyn RemoteCall> {
            Arc::new(FlowCall::new(worker.node.clone(), Arc::clone(&version.catalog), worker.format, call))
        };
        let parser = Parser { workflow: self.function.workflow(), types, format: worker.format, call: &call };
        parser.parse(commands).map_err(|why| why.0)
    }
}

impl Session for Execution {
    fn process(&self) -> u64 {
        self.offer.worker.id
    }

    fn decide(&self, event: Event, position: Position) -> BoxFuture<'_, Result<Vec<Command>, Interruption>> {
        let mut arguments = Vec::new();
        let mut out = Writer(&mut arguments);
        write_event(out.array(4).value(&self.number), &event);
        out.value(&position.is_live).value(&position.is_long);
        Box::pin(async move {
            let commands = match timeout(DECISION_TIME_MAX, self.ask(DECIDE, &arguments)).await {
                Ok(answer) => match answer? {
                    Answer::Reply { value, .. } => self.parse(value),
                    Answer::Error { status, .. } => Err(status.message),
                    Answer::Failed(failure) => Err(failure.detail().to_owned()),
                },
                Err(_late) => Err(format!(
                    "the worker with the pid {} has not come to the next operation within {}; check whether it is \
                     paused, or a step blocks its event loop, and move long work into steps",
                    self.offer.worker.pid,
                    HumanDuration(DECISION_TIME_MAX)
                )),
            };
            commands.map_err(Interruption::Invalid)
        })
    }

    fn attempt(
        &self,
        index: usize,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Result<Bytes, Stop>, Interruption>> {
        Box::pin(async move {
            let checkpoint = match attempt.checkpoint::<Bytes>() {
                Ok(checkpoint) => checkpoint.unwrap_or(NIL),
                Err(stop) => return Ok(Err(stop)),
            };
            let mut arguments = Vec::new();
            let mut out = Writer(&mut arguments);
            out.array(5)
                .value(&self.number)
                .value(&index)
                .value(&attempt.id)
                .value(&attempt.number)
                .encoded(&checkpoint);
            let _listed = self.function.attempts.list(attempt);
            Ok(match self.ask(ATTEMPT, &arguments).await? {
                Answer::Reply { value, .. } => Ok(value),
                Answer::Error { status, .. } if status.code == Code::FailedPrecondition => {
                    Err(Stop::permanent(status.message))
                }
                Answer::Error { status, .. } => Err(status.message.into()),
                Answer::Failed(failure) if failure.reason() == Reason::BadReply => {
                    return Err(Interruption::Invalid(failure.detail().to_owned()));
                }
                Answer::Failed(failure) => Err(failure.detail().into()),
            })
        })
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        let mut arguments = Vec::new();
        Writer(&mut arguments).array(1).value(&self.number);
        // A worker that has exited has no executions.
        if let Some(closing) = self.invoke(CLOSE, (None, None), &arguments) {
            closing.detach();
        }
    }
}

fn write_event(out: &mut Writer<'_>, event: &Event) {
    let (index, ending) = match event {
        Event::Start { input, version, patches } => {
            out.array(4).value("start").encoded(input).value(version).value(patches);
            return;
        }
        Event::Ended(index, ending) => (index, ending),
    };
    match ending {
        Ending::Done => out.value(&("done", index, ())),
        #[expect(clippy::cast_precision_loss, reason = "times end in the year 9999")]
        Ending::Time(unix_ms) => out.value(&("done", index, *unix_ms as f64)),
        Ending::Value(value) => out.array(3).value("done").value(index).encoded(value),
        Ending::Stopped(stop) => out.value(&("stopped", index, cause_of(stop), stop.message())),
        Ending::Response(response) => match &response.error {
            None => out.array(3).value("done").value(index).encoded(&response.body),
            Some(message) => {
                // Only a status has a code.
                let code =
                    Fields::of(response.body.clone()).and_then(|it| it.read("code")).unwrap_or(Code::Aborted);
                out.array(5)
                    .value("error")
                    .value(index)
                    .value(&code.number())
                    .value(message)
                    .encoded(&response.body)
            }
        },
        Ending::Failure(failure) => {
            let (outcome, reason, code, message) = frame::describe(failure);
            out.value(&("failure", index, outcome, reason, code, message))
        }
    };
}

fn cause_of(stop: &Stop) -> &'static str {
    match stop {
        _ if stop.is_cancelled() => "cancelled",
        _ if stop.is_timeout() => "timeout",
        _ if stop.is_permanent() => "permanent",
        _ => "error",
    }
}
