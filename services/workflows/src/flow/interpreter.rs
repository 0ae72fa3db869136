//! Carries out the commands of a [remote function](crate::remote), and sends it the outcomes of its operations.
//!
//! All operations lie in the root branch. Each records how many outcomes the function had seen when it began, and its
//! outcome records its place among those. A replay sends the outcomes in that order, and polls no open operation.

mod causality;
mod operations;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use serde_json::Value;

use self::{causality::Causality, operations::Reader};
use super::Flow;
use crate::{
    execution::Inner,
    fingerprint,
    journal::{Entry, FAILURE_MARK, Kind, Outcome},
    operation::{Operation, Scope},
    session::{Command, Ending, Event, Interruption, Position, RemoteFunction, Session},
    stop::Stop,
};

/// Starts the names of the patches that record that a journal is long. A full journal still takes them.
const LONG_PREFIX: &str = "long/";

struct Interpreter<'a> {
    flow: &'a Flow,
    session: Arc<dyn Session>,
    /// Encloses the scopes of all operations.
    scope: Scope,
    /// The numbers of the entries, by the indexes that the function uses. An ignored operation has none.
    numbers: Vec<Option<usize>>,
    /// The operations whose outcome the function has not got, by number.
    awaited: BTreeMap<usize, Awaited>,
    /// Those that had an outcome when they began, by its order, and the others.
    recorded: BTreeSet<(u32, usize)>,
    running: FuturesUnordered<BoxFuture<'a, usize>>,
    origin: Origin,
    causality: Causality,
    result: Option<Result<Value, Stop>>,
}

/// The event that the current commands react to.
#[derive(Default)]
struct Origin {
    /// How many outcomes the function has seen.
    seen: u32,
    cancellations: usize,
}

struct Awaited {
    index: usize,
    scope: Scope,
    /// How many operations have led to it, in a row, that were cancelled without the function's wish.
    cancellations: usize,
    reader: Reader,
}

/// Runs the function until it has ended, and all its operations too.
pub(crate) async fn run(flow: &Flow, function: &dyn RemoteFunction, input: &Value) -> Result<Value, Stop> {
    let execution = &*flow.execution;
    {
        let mut inner = execution.inner.lock();
        (inner.branches, inner.is_deciding) = (0, true);
    }
    let input = match function.input().read(input) {
        Ok(input) => input,
        Err(why) => execution.block(format!("the stored input does not fit its type: {why}")).await,
    };
    let session = function.open(&execution.id).await;
    execution.inner.lock().remote_process = Some(session.process());
    // The first input belongs to the run's identity anyway.
    let lineage = if execution.head.info.restarts > 0 { fingerprint::of_remote(&input) } else { 0 };
    let interpreter = Interpreter {
        flow,
        session,
        scope: Scope { cancelled: execution.cancelled.child_token(), ..Scope::default() },
        numbers: Vec::new(),
        awaited: BTreeMap::new(),
        recorded: BTreeSet::new(),
        running: FuturesUnordered::new(),
        origin: Origin::default(),
        causality: Causality::new(lineage),
        result: None,
    };
    let patches = patches(&execution.inner.lock());
    interpreter.run(Event::Start { input, version: execution.head.info.version, patches }).await
}

fn patches(Inner { history, .. }: &Inner) -> Vec<String> {
    let entries = (0..history.journal.len()).map(|number| &history.journal[number]);
    let is_patch = |it: &&Entry| it.kind == Kind::Patch || (it.kind == Kind::Mark && it.name != FAILURE_MARK);
    entries.filter(is_patch).map(|entry| entry.name.clone()).collect()
}

impl Interpreter<'_> {
    async fn run(mut self, start: Event) -> Result<Value, Stop> {
        let mut event = start;
        loop {
            for command in self.decide(event).await {
                if !self.has_returned() {
                    self.apply(command).await;
                }
            }
            let next = if self.has_returned() { None } else { self.next_outcome().await };
            let Some(number) = next else { break };
            event = self.deliver(number).await;
        }
        let Some(result) = self.result.take() else { return self.stalled().await };
        self.scope.cancelled.cancel();
        self.scope.lost.cancel();
        self.end_decision().await;
        while self.running.next().await.is_some() {}
        self.report_untaken_signals();
        result
    }

    /// Whether the function wants no further events. After a failure, its tasks may still register compensations.
    fn has_returned(&self) -> bool {
        matches!(self.result, Some(Ok(_) | Err(Stop { restart: Some(_), .. })))
    }

    async fn decide(&mut self, event: Event) -> Vec<Command> {
        let execution = &*self.flow.execution;
        let position = {
            let journal = &execution.inner.lock().history.journal;
            let has_ended = execution.head.stop.is_some() || execution.has_ended(journal, None);
            Position {
                is_live: !has_ended && journal.ahead(None).is_none(),
                is_long: execution.is_long(journal),
            }
        };
        match self.session.decide(event, position).await {
            Ok(commands) => commands,
            Err(Interruption::Invalid(why)) => execution.block(why).await,
            Err(interruption) => {
                {
                    let mut inner = execution.inner.lock();
                    inner.is_interrupted = true;
                    inner.lost_decisions += u32::from(matches!(interruption, Interruption::Lost));
                }
                // The driver ends the execution once the running attempts have their outcomes.
                self.end_decision().await;
                while self.running.next().await.is_some() {}
                pending().await
            }
        }
    }

    /// Lets the driver stage changes, and the first time lets it check the replay.
    async fn end_decision(&mut self) {
        self.flow.execution.inner.lock().is_deciding = false;
        self.flow.execution.replayed.cancelled().await;
    }

    async fn apply(&mut self, command: Command) {
        match command {
            Command::Begin(name, work) => self.begin(&name, work).await,
            Command::UndoStep(name) => self.add_undo_step(&name).await,
            Command::Undo(name, call) => self.add_undo(&name, &*call).await,
            Command::After { outcomes, task } => {
                if let Err(index) = self.causality.follow(outcomes, task) {
                    let why = format!("the command `after` names operation {index}, which has no outcome");
                    self.flow.execution.block(why).await
                }
            }
            Command::Cancel(index) => self.cancel(index),
            Command::Patch(name) => {
                let kind = if name.starts_with(LONG_PREFIX) { Kind::Mark } else { Kind::Patch };
                let version = self.flow.execution.settings.version;
                self.enter(Entry { version, ..self.flow.ended(kind, &name) }, 0).await;
            }
            Command::Progress(value) => self.flow.set_progress(&value),
            Command::Attribute(name, value) => self.flow.set_attribute(&name, value),
            Command::Block(why) => self.flow.execution.block(why).await,
            // The function has ended before.
            Command::Return(_) | Command::Restart(_) | Command::Fail { .. } if self.result.is_some() => {}
            Command::Return(output) => self.result = Some(Ok(output)),
            Command::Restart(input) => self.result = Some(self.flow.restart(&input)),
            Command::Fail { message, cause } => {
                let first = cause.and_then(|index| self.number_of(index));
                self.enter(Entry { first, ..self.flow.ended(Kind::Mark, FAILURE_MARK) }, 0).await;
                self.result = Some(Err(message.into()));
                self.scope.cancelled.cancel();
            }
        }
    }

    fn number_of(&self, index: usize) -> Option<usize> {
        self.numbers.get(index).copied().flatten()
    }

    fn cancel(&self, index: usize) {
        let Some((&number, awaited)) = self.number_of(index).and_then(|it| self.awaited.get_key_value(&it))
        else {
            return;
        };
        awaited.scope.cancelled.cancel();
        let operation = Operation { execution: &self.flow.execution, number };
        if operation.read(|entry| !entry.is_withdrawn) {
            operation.update(|entry| entry.is_withdrawn = true);
        }
    }

    /// The operation whose outcome the function gets next, unless it awaits none.
    async fn next_outcome(&mut self) -> Option<usize> {
        if let Some((_, number)) = self.recorded.pop_first() {
            return Some(number);
        }
        self.end_decision().await;
        let number = self.running.next().await?;
        self.flow.execution.inner.lock().is_deciding = true;
        Some(number)
    }

    /// Records the order of an outcome, and makes it the origin of the next commands.
    async fn deliver(&mut self, number: usize) -> Event {
        let operation = Operation { execution: &self.flow.execution, number };
        let Awaited { index, cancellations, reader, .. } =
            self.awaited.remove(&number).expect("each operation ends once");
        let ending = reader.read(operation).await;
        let order = self.flow.execution.inner.lock().history.journal.deliver(number);
        let (kind, has_failed, cancellations) =
            operation.read(|Entry { kind, outcome, is_withdrawn, .. }| {
                let outcome = outcome.as_ref();
                let cancellations = match kind {
                    Kind::Clock => cancellations,
                    _ if outcome.is_some_and(Outcome::is_cancelled) && !is_withdrawn => cancellations + 1,
                    _ => 0,
                };
                (*kind, outcome.and_then(Outcome::error).is_some(), cancellations)
            });
        let outcome = match &ending {
            Ending::Value(value) if kind != Kind::Child => fingerprint::of_remote(value),
            _ => has_failed.into(),
        };
        self.causality.end(index, outcome);
        self.origin = Origin { seen: order.saturating_add(1), cancellations };
        Event::Ended(index, ending)
    }

    /// Ends a function that waits, although it has no open operation.
    async fn stalled(&mut self) -> Result<Value, Stop> {
        let execution = &self.flow.execution;
        if execution.cancelled.is_cancelled() {
            return Err(Stop::cancelled());
        }
        let place = execution.inner.lock().place();
        execution
            .block(format!(
                "the function awaits something that is no operation, {place}; move it into a step"
            ))
            .await
    }

    /// Reports the signals that operations have taken, but the function has never got.
    fn report_untaken_signals(&self) {
        let Inner { history, untaken_signals, .. } = &mut *self.flow.execution.inner.lock();
        for &number in self.awaited.keys() {
            let entry = &history.journal[number];
            if entry.kind == Kind::Signal
                && matches!(entry.outcome, Some(Outcome::Value(_)))
                && !entry.is_released
            {
                untaken_signals.push(entry.name.clone());
                history.journal.update(number, |entry| entry.is_released = true);
            }
        }
    }
}
