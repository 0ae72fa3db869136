//! The methods of a run.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use qmesh::{Code, Context, Receiver, Status, identity::Role, trace::TraceParent};
use serde_json::Value;

use super::{RunState, Shared};
use crate::{
    contract::{Parent, RunInfo, RunStatus, Runs},
    execution::{Execution, Inner},
    fingerprint,
    head::{Head, History, INPUT_ROW},
    inbox::{Message, Source},
    journal::Outcome,
    metrics::Counters,
    stop::shortened,
    value::{self, NAME_BYTES_MAX, VALUE_BYTES_MAX},
};

impl Runs for RunState {
    async fn start(&mut self, cx: &Context, input: Option<Value>) -> Result<RunInfo, Status> {
        self.begin(cx, input.unwrap_or_default(), None)?;
        self.info(cx)
    }

    async fn signal(&mut self, cx: &Context, name: String, value: Option<Value>) -> Result<RunInfo, Status> {
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(invalid(
                "the name of the signal",
                &format!("it must have 1 to {NAME_BYTES_MAX} bytes"),
            ));
        }
        let (execution, source, value) =
            (self.unfinished(cx)?, Source::Signal(name), value.unwrap_or_default());
        value::check_json(&value, VALUE_BYTES_MAX)
            .and_then(|()| execution.inner.lock().waits.check(&source, &value))
            .map_err(|why| invalid("the value of the signal", &why))?;
        let has_room = |Inner { history: History { inbox, .. }, waits, .. }: &Inner| {
            !inbox.is_full() || waits.expecting(&source).any(|(_, fits)| inbox.first(&source, fits).is_none())
        };
        if !has_room(&execution.inner.lock()) {
            let why = "the run has too many signals that it has not taken; send this one later, with a new idempotency key";
            return Err(Status::new(Code::ResourceExhausted, why));
        }
        self.receive(cx, &execution, source, value::encode_own(&value));
        self.info(cx)
    }

    async fn cancel(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        if self.head(cx)?.is_cancelled {
            return self.info(cx);
        }
        let execution = self.unfinished(cx)?;
        execution.cancelled.cancel();
        self.run.iter_mut().for_each(|head| head.is_cancelled = true);
        execution.notify();
        self.save(cx);
        if self.head(cx)?.info.status == RunStatus::Blocked {
            self.relaunch(cx, |_| ());
        }
        self.info(cx)
    }

    async fn terminate(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        self.save(cx);
        match self.head(cx)?.info.status {
            RunStatus::Terminated => {}
            status if status.has_ended() => return Err(ended(cx, status)),
            _ => self.terminate_now(cx, "terminated without compensation"),
        }
        self.info(cx)
    }

    async fn retry(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        let execution = self.unfinished(cx)?;
        if self.head(cx)?.info.status == RunStatus::Blocked {
            self.relaunch(cx, |journal| journal.unblock(execution.now()));
            return self.info(cx);
        }
        execution.end_backoffs();
        self.save(cx);
        self.info(cx)
    }

    async fn skip(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        let (execution, is_blocked) =
            (self.unfinished(cx)?, self.head(cx)?.info.status == RunStatus::Blocked);
        let undo = execution.inner.lock().history.journal.blocked_undo().filter(|_| is_blocked);
        let why = "only a compensation that has failed and blocks its run can be skipped";
        let undo = undo.ok_or_else(|| Status::new(Code::FailedPrecondition, why))?;
        let skipped = Outcome::Stopped(format!("skipped by {}", cx.original_caller()).into());
        self.relaunch(cx, |journal| journal.update(undo, |entry| entry.end(skipped, execution.now())));
        self.info(cx)
    }

    async fn status(&self, cx: &Context) -> Result<RunInfo, Status> {
        self.info(cx)
    }

    async fn result(&self, cx: &Context) -> Result<Receiver<RunInfo>, Status> {
        Ok(cx.dependency::<Shared>().watchers.watch(cx, self.head(cx)?, true))
    }

    async fn watch(&self, cx: &Context) -> Result<Receiver<RunInfo>, Status> {
        Ok(cx.dependency::<Shared>().watchers.watch(cx, self.head(cx)?, false))
    }

    async fn start_child(&mut self, cx: &Context, input: Value, parent: Parent) -> Result<(), Status> {
        require_node(cx)?;
        // A child may outlast its parent, whose id then starts another run.
        let has_earlier_parent = |head: &Head| head.parent.as_ref().is_some_and(|it| it.precedes(&parent));
        if self.run.as_ref().is_some_and(|head| head.info.status.has_ended() && has_earlier_parent(head)) {
            let rows = cx.rows().await.map_err(|failure| Status::new(Code::Unavailable, failure.detail()))?;
            rows.keys().for_each(|id| cx.delete_row(id));
            self.run = None;
        }
        self.begin(cx, input, Some(parent))
    }

    async fn cancel_child(&mut self, cx: &Context, operation: String) -> Result<(), Status> {
        require_node(cx)?;
        let parent = self.run.as_ref().and_then(|head| head.parent.as_ref());
        if parent.is_none_or(|parent| parent.operation != operation) {
            return Ok(());
        }
        match self.cancel(cx).await {
            // A child that has ended reports that by itself.
            Ok(_) | Err(Status { code: Code::FailedPrecondition, .. }) => Ok(()),
            Err(status) => Err(status),
        }
    }

    async fn child_ended(&mut self, cx: &Context, operation: String, child: RunInfo) -> Result<(), Status> {
        require_node(cx)?;
        let is_awaited = |execution: &Arc<Execution>| {
            let number = operation.rsplit('-').next().and_then(|number| number.parse().ok());
            let journal = &execution.inner.lock().history.journal;
            number.is_some_and(|it| {
                it < journal.len() && journal[it].outcome.is_none() && execution.operation_id(it) == operation
            })
        };
        if let Some(execution) = self.execution.clone().filter(is_awaited) {
            value::check_json(&child.output, VALUE_BYTES_MAX).map_err(|why| invalid("the output", &why))?;
            let report = value::encode_own(&RunInfo { progress: Value::Null, ..child });
            self.receive(cx, &execution, Source::Child(operation), report);
        }
        Ok(())
    }
}

impl RunState {
    fn begin(&mut self, cx: &Context, input: Value, parent: Option<Parent>) -> Result<(), Status> {
        let (Shared { program, settings, .. }, node) = (cx.dependency(), cx.node_ref());
        value::check_json(&input, VALUE_BYTES_MAX).map_err(|why| invalid("the input", &why))?;
        let fingerprint = format!("{:016x}", fingerprint::of_input(&input));
        if let Some(head) = &self.run {
            let other = if head.parent == parent { "input" } else { "parent" };
            let why = || format!("the run {:?} exists with another {other}; choose a new id", cx.key());
            let is_same = (&head.input, &head.parent) == (&fingerprint, &parent);
            return is_same.then_some(()).ok_or_else(|| Status::new(Code::AlreadyExists, why()));
        }
        (program.fits_input)(&input).map_err(|why| invalid("the input", &why))?;
        let now = value::unix_ms(node.now());
        self.run = Some(Head {
            info: RunInfo { version: settings.version, started_ms: now, since_ms: now, ..RunInfo::default() },
            nonce: format!("{now:011x}{:016x}", node.random()),
            input: fingerprint,
            parent,
            trace: TraceParent::resumable().headers().map(|(name, value)| (name.to_owned(), value)).collect(),
            ..Head::default()
        });
        cx.put_row(INPUT_ROW, &value::encode_own(&input));
        Counters::of(&node, cx.service()).started.fetch_add(1, Relaxed);
        self.launch(cx, History { input, ..History::default() });
        Ok(())
    }

    fn receive(&mut self, cx: &Context, execution: &Execution, source: Source, value: Bytes) {
        let message = Message { source, at: execution.now(), value };
        let (row, mut inner) = (value::encode_own(&message), execution.inner.lock());
        inner.waits.wake_for(&message.source);
        cx.put_row(&inner.history.inbox.push(message), &row);
        drop(inner);
        self.run
            .iter_mut()
            .for_each(|head| (head.messages, head.revision) = (head.messages + 1, head.revision + 1));
        execution.notify();
        self.save(cx);
    }

    fn head(&self, cx: &Context) -> Result<&Head, Status> {
        self.run.as_ref().ok_or_else(|| Self::not_found(cx.service(), cx.key()))
    }

    fn info(&self, cx: &Context) -> Result<RunInfo, Status> {
        Ok(self.head(cx)?.info.clone())
    }

    fn unfinished(&mut self, cx: &Context) -> Result<Arc<Execution>, Status> {
        self.save(cx);
        let RunInfo { status, detail, .. } = &self.head(cx)?.info;
        let damaged = || Status::new(Code::DataLoss, format!("the run is damaged: {detail}"));
        self.execution.clone().ok_or_else(|| if status.has_ended() { ended(cx, *status) } else { damaged() })
    }

    pub(crate) fn not_found(workflow: &str, id: &str) -> Status {
        Status::new(
            Code::NotFound,
            format!("{workflow} has no run {id:?}: it has not started, or has expired"),
        )
    }
}

fn require_node(cx: &Context) -> Result<(), Status> {
    let is_node = cx.on_behalf_of().is_none() && cx.caller().role() == Role::Node;
    is_node.then_some(()).ok_or_else(|| Status::new(Code::PermissionDenied, "only runs call this method"))
}

fn invalid(what: &str, why: &str) -> Status {
    Status::new(Code::InvalidArgument, shortened(format_args!("{what} is invalid: {why}")))
}

fn ended(cx: &Context, status: RunStatus) -> Status {
    Status::new(Code::FailedPrecondition, format!("the run {:?} has already ended as {status}", cx.key()))
}
