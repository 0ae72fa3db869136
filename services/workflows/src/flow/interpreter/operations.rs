//! Turns the commands that begin operations into entries and work, and their outcomes into events.

use std::{future::pending, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::durable::StoredCall;

use super::{Awaited, Interpreter};
use crate::{
    attempts::Body,
    execution::Execution,
    fingerprint,
    flow::{Flow, state::CANCELLED_OPERATIONS_MAX},
    journal::{Entry, Kind, Outcome},
    operation::{Operation, Scope},
    session::{Ending, Interruption, RemoteCall, Work},
    stop::Stop,
    value::{self, Fits, JsonType, VALUE_BYTES_MAX},
};

/// How the value of an outcome reaches the function.
pub(super) enum Reader {
    AsStored,
    Json(Arc<dyn JsonType>),
    Response(Arc<dyn RemoteCall>),
}

impl<'a> Interpreter<'a> {
    /// Matches an entry with the journal, or adds it. It never returns if that blocks the run.
    pub(super) async fn enter(&mut self, entry: Entry, lineage: u64) -> Operation<'a> {
        let execution = &*self.flow.execution;
        match execution.enter(Entry { seen: self.origin.seen, ..entry }, lineage) {
            Some(number) => Operation { execution, number },
            None => pending().await,
        }
    }

    pub(super) async fn begin(&mut self, name: &str, work: Work) {
        // The function may be in a loop that ignores its cancellation.
        if self.origin.cancellations >= CANCELLED_OPERATIONS_MAX {
            self.causality.skip();
            return self.numbers.push(None);
        }
        let (flow, index) = (self.flow, self.numbers.len());
        let entry = entry_of(flow, name, &work).await;
        let (lineage, until) = (self.causality.begin(&entry), entry.until);
        let operation = self.enter(entry, lineage).await;
        let number = operation.number;
        self.numbers.push(Some(number));
        if operation.read(|entry| entry.is_reset) {
            let call = first_call(flow, operation, &work).await;
            operation.update(|entry| (entry.call, entry.until, entry.is_reset) = (call, until, false));
        }
        let reader = match &work {
            Work::Call { call, .. } => Reader::Response(Arc::clone(call)),
            Work::Signal { value, .. } | Work::Child { output: value, .. } => Reader::Json(Arc::clone(value)),
            _ => Reader::AsStored,
        };
        let scope = Scope { cancelled: self.scope.cancelled.child_token(), lost: self.scope.lost.clone() };
        // An outcome that no execution has got yet comes last.
        if let Some(order) = operation.read(|it| it.outcome.as_ref().map(|_| it.order.unwrap_or(u32::MAX))) {
            self.recorded.insert((order, number));
        } else {
            let work = self.perform(operation, index, work, scope.clone());
            self.running.push(operation.run(work).map(move |_| number).boxed());
        }
        let cancellations = self.origin.cancellations;
        self.awaited.insert(number, Awaited { index, scope, cancellations, reader });
    }

    pub(super) async fn add_undo_step(&mut self, name: &str) {
        let (entry, index) = (Entry::new(Kind::Undo, name), self.numbers.len());
        let lineage = self.causality.begin(&entry);
        let number = self.enter(entry, lineage).await.number;
        self.numbers.push(Some(number));
        self.flow.keep_undo_step(number, self.body(index, number));
    }

    pub(super) async fn add_undo(&mut self, name: &str, call: &dyn RemoteCall) {
        let entry = call_entry(&self.flow.execution, Entry::new(Kind::Undo, name), call).await;
        self.enter(entry, 0).await;
    }

    fn perform(
        &self,
        operation: Operation<'a>,
        index: usize,
        work: Work,
        scope: Scope,
    ) -> BoxFuture<'a, Outcome> {
        let flow = self.flow;
        match work {
            Work::Step { policy, .. } => {
                let body = self.body(index, operation.number);
                async move { operation.check_size(operation.step(&scope, &policy, body).await).await }.boxed()
            }
            Work::Call { policy, .. } => {
                async move { operation.check_size(operation.call(&scope, &policy).await).await }.boxed()
            }
            Work::Sleep(_) | Work::SleepUntil { .. } => async move { operation.sleep(&scope).await }.boxed(),
            Work::Signal { value, .. } => {
                async move { operation.signal(&scope, Fits::Remote(value)).await }.boxed()
            }
            Work::Child { id, input, .. } => {
                async move { flow.run_child(operation, &scope, id.is_none().then_some(&input)).await }.boxed()
            }
            Work::Now => async { Outcome::Done }.boxed(),
        }
    }

    /// The body of a step or a compensation. The execution owns it, so it must not keep that alive.
    fn body(&self, index: usize, number: usize) -> Body<'static> {
        let (session, execution) = (Arc::clone(&self.session), Arc::downgrade(&self.flow.execution));
        Box::new(move |attempt| {
            let (session, execution) = (Arc::clone(&session), execution.clone());
            Box::pin(async move {
                let was_sent = match session.attempt(index, attempt).await {
                    Ok(result) => return result.map(Ok),
                    Err(Interruption::Invalid(why)) => return Ok(Err(why)),
                    Err(Interruption::NotSent) => false,
                    Err(Interruption::Lost) => true,
                };
                if let Some(execution) = execution.upgrade() {
                    let mut inner = execution.inner.lock();
                    inner.is_interrupted = true;
                    if !was_sent {
                        // The next execution must not count a crash.
                        inner.history.journal.update(number, |entry| entry.process = None);
                    }
                }
                Err(Stop::interrupted())
            })
        })
    }
}

async fn entry_of(flow: &Flow, name: &str, work: &Work) -> Entry {
    let (execution, new) = (&*flow.execution, |kind| Entry::new(kind, name));
    let after = |time| value::later(execution.now(), time);
    match work {
        Work::Step { arguments, .. } => {
            Entry { content: arguments.as_deref().map_or(0, fingerprint::of_remote), ..new(Kind::Step) }
        }
        Work::Call { call, .. } => call_entry(execution, new(Kind::Call), &**call).await,
        Work::Sleep(time) => Entry { until: Some(after(*time)), ..new(Kind::Sleep) },
        Work::SleepUntil { unix_ms } => {
            Entry { until: Some(value::unix_ms(value::system_time(*unix_ms))), ..new(Kind::Sleep) }
        }
        Work::Signal { within, .. } => Entry { until: within.map(after), ..new(Kind::Signal) },
        Work::Child { workflow, id, input, .. } => {
            let entry = value::check_json(input, VALUE_BYTES_MAX)
                .and_then(|()| flow.child_entry(name, workflow, id.clone(), input, true));
            or_block(execution, &new(Kind::Child), entry).await
        }
        Work::Now => new(Kind::Clock),
    }
}

/// Adds the fingerprint of a call to its entry, and also the call unless the journal has that entry.
async fn call_entry(execution: &Execution, entry: Entry, call: &dyn RemoteCall) -> Entry {
    let is_new = execution.inner.lock().history.journal.ahead(None).is_none();
    let stored = if is_new { Some(or_block(execution, &entry, store(call).await).await) } else { None };
    Entry { fingerprint: fingerprint::of_remote(call.identity()), call: stored.map(Box::new), ..entry }
}

/// The call with which an operation begins again after a resumption, if it has one.
async fn first_call(flow: &Flow, operation: Operation<'_>, work: &Work) -> Option<Box<StoredCall>> {
    let entry = operation.read(Entry::clone);
    let call = match (work, &entry.child) {
        (Work::Call { call, .. }, _) => store(&**call).await,
        (Work::Child { input, .. }, Some(it)) => {
            flow.child_start(&it.workflow, &it.id, input, operation.id())
        }
        _ => return None,
    };
    Some(Box::new(or_block(operation.execution, &entry, call).await))
}

async fn store(call: &dyn RemoteCall) -> Result<StoredCall, String> {
    let call = call.store().await?;
    value::check_size(call.arguments().len(), VALUE_BYTES_MAX).map(|()| call)
}

async fn or_block<T>(execution: &Execution, entry: &Entry, result: Result<T, String>) -> T {
    match result {
        Ok(value) => value,
        Err(why) => execution.block(format!("{entry} cannot be stored: {why}")).await,
    }
}

impl Reader {
    /// Blocks the run if the outcome does not fit its type.
    pub(super) async fn read(self, operation: Operation<'_>) -> Ending {
        let (outcome, is_new) = operation.read(|entry| (entry.outcome.clone(), entry.order.is_none()));
        let ending = match (outcome.expect("the operation has ended"), self) {
            (Outcome::Done, _) => Ok(operation.read(|entry| match entry.kind {
                Kind::Clock => Ending::Time(entry.started),
                _ => Ending::Done,
            })),
            (Outcome::Value(stored), Self::Json(json_type)) => {
                value::decode(&stored).and_then(|json| json_type.read(&json)).map(Ending::Value)
            }
            (Outcome::Value(stored), _) => Ok(Ending::Value(stored)),
            // Conversion needs the receiver's contract, which may be gone at a replay.
            (Outcome::Response(mut response), Self::Response(call)) if is_new => {
                call.convert(&response).await.map(|body| {
                    response.body = body;
                    operation.update(|entry| entry.outcome = Some(Outcome::Response(response.clone())));
                    Ending::Response(response)
                })
            }
            (Outcome::Response(response), _) => Ok(Ending::Response(response)),
            (Outcome::Stopped(stop), _) => Ok(Ending::Stopped(stop)),
            (Outcome::Failure(failure), _) => Ok(Ending::Failure(failure)),
        };
        match ending {
            Ok(ending) => ending,
            Err(why) => operation.unreadable(why).await,
        }
    }
}
