//! Runs a generated workflow, and records what each execution sees and does.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use qmesh_workflows::{Attempt, Flow, Stop, Workflow, WorkflowServer};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::plan::{Operation, Plan, Random};
use crate::fixture::{MAIN, ledger};

/// Its output is its log.
pub(super) const GENERATED: Workflow<Plan, String> = Workflow::new(MAIN.name());

/// What outlasts crashes and restores.
pub(super) struct World {
    /// Draws the durations and values of steps and signals.
    pub(super) random: Random,
    /// By the origin of their run, oldest first.
    pub(super) executions: Mutex<BTreeMap<String, Vec<Arc<Mutex<Execution>>>>>,
    pub(super) effects: Mutex<Vec<Effect>>,
}

/// One attempt of a step.
#[derive(Clone)]
pub(super) struct Effect {
    pub(super) origin: String,
    pub(super) what: String,
    pub(super) key: String,
}

/// What the branches of one execution of a function share.
#[derive(Clone, Default)]
pub(super) struct Execution {
    /// What all branches have seen, in order.
    pub(super) log: Vec<String>,
    /// This much of the log is known to be stored, because an attempt begins only after a commit.
    pub(super) stored: usize,
    next_customer: u32,
    list: Vec<String>,
}

#[derive(Clone)]
struct Branch {
    world: Arc<World>,
    execution: Arc<Mutex<Execution>>,
    origin: String,
    /// The indexes of the branches around it.
    path: String,
    /// The hash of its operations so far, with the values of its steps and signals.
    history: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self { random: Random::new(!seed), executions: Mutex::default(), effects: Mutex::default() })
    }

    pub(super) fn server(self: &Arc<Self>) -> WorkflowServer {
        GENERATED.server(interpret).dependency(Arc::clone(self))
    }
}

async fn interpret(flow: &mut Flow, plan: Plan) -> Result<String, Stop> {
    let Plan { origin, operations } = plan;
    let world = Arc::<World>::clone(&flow.dependency::<Arc<World>>());
    let execution = Arc::new(Mutex::new(Execution::default()));
    world.executions.lock().entry(origin.clone()).or_default().push(Arc::clone(&execution));
    let history = xxh3_64_with_seed(origin.as_bytes(), 0);
    let root = Branch { world, execution: Arc::clone(&execution), origin, path: String::new(), history };
    root.run(flow, operations).await?;
    let log = execution.lock().log.join("\n");
    Ok(log)
}

impl Branch {
    /// Returns its history.
    fn run(mut self, flow: &mut Flow, operations: Vec<Operation>) -> BoxFuture<'_, Result<u64, Stop>> {
        Box::pin(async move {
            for operation in operations {
                let outcome = self.perform(flow, operation).await?;
                self.observe(&outcome);
                self.history = xxh3_64_with_seed(outcome.as_bytes(), self.history);
            }
            Ok(self.history)
        })
    }

    /// Returns what the history gains. Like a key, it leaves out shared state, and the values of calls and children.
    async fn perform(&self, flow: &mut Flow, operation: Operation) -> Result<String, Stop> {
        let place = format!("{:016x}", self.history);
        match operation {
            Operation::Step => self.step(flow, format!("acts after {place}"), false).await,
            Operation::Take { declares } => {
                let customer = self.take_customer();
                self.step(flow, format!("mails {customer}"), declares).await
            }
            Operation::Share { declares } => {
                let list = self.share();
                self.step(flow, format!("sends {list}"), declares).await
            }
            Operation::Sleep(time) => flow.sleep("sleep", time).await.map(|()| "slept".to_owned()),
            Operation::Signal(name) => {
                let name = name.to_string();
                let value = flow.signal::<u8>(&name).await?;
                Ok(format!("signal {name} = {value}"))
            }
            Operation::Call => {
                let lines = flow.call("call", ledger(flow).add(place)).await?;
                self.observe(&format!("line {lines}"));
                Ok("called".to_owned())
            }
            Operation::Child(operations) => {
                let plan = Plan { origin: place.clone(), operations };
                let log = flow.child(&place, GENERATED, &plan).await?;
                self.observe(&format!("the child has logged {:016x}", xxh3_64_with_seed(log.as_bytes(), 0)));
                Ok("child".to_owned())
            }
            Operation::Each { count, limit, body } => {
                let parent = self.clone();
                let each = flow.each("each", 0..count, async move |flow, index| {
                    parent.branch(index).run(flow, body).await
                });
                let each = if let Some(limit) = limit { each.limit(limit) } else { each };
                let histories = each.await?;
                Ok(format!("each {histories:x?}"))
            }
            Operation::Join(first, second) => {
                let (left, right) = (self.branch(0), self.branch(1));
                let join = flow.join(
                    "join",
                    async move |flow| left.run(flow, first).await,
                    async move |flow| right.run(flow, second).await,
                );
                let histories = join.await?;
                Ok(format!("join {histories:x?}"))
            }
            Operation::Race(first, second) => {
                let (left, right) = (self.branch(0), self.branch(1));
                let race = flow.race(
                    "race",
                    async move |flow| left.run(flow, first).await,
                    async move |flow| right.run(flow, second).await,
                );
                let winner = race.await?;
                Ok(format!("race {winner:x}"))
            }
        }
    }

    async fn step(&self, flow: &mut Flow, what: String, declares: bool) -> Result<String, Stop> {
        let seen = self.observe(&what);
        let step = flow.step("step", |attempt: Attempt| {
            self.mark_stored(seen);
            let effect = Effect { origin: self.origin.clone(), what: what.clone(), key: attempt.id };
            self.world.effects.lock().push(effect);
            let time = self.world.random.duration();
            let value = self.world.random.below(2);
            async move {
                sleep(time).await;
                Ok::<_, Stop>(value)
            }
        });
        let step = if declares { step.arguments(&what) } else { step };
        let value = step.await?;
        Ok(format!("step = {value}"))
    }

    fn branch(&self, index: u8) -> Self {
        let history = xxh3_64_with_seed(&[index], self.history);
        Self { path: format!("{}/{index}", self.path), history, ..self.clone() }
    }

    /// Returns the length of the log.
    fn observe(&self, event: &str) -> usize {
        let mut execution = self.execution.lock();
        execution.log.push(format!("{}: {event}", self.path));
        execution.log.len()
    }

    fn mark_stored(&self, length: usize) {
        let mut execution = self.execution.lock();
        execution.stored = execution.stored.max(length);
    }

    fn take_customer(&self) -> u32 {
        let mut execution = self.execution.lock();
        execution.next_customer += 1;
        execution.next_customer
    }

    /// Adds this branch to the list, and returns the list.
    fn share(&self) -> String {
        let mut execution = self.execution.lock();
        execution.list.push(format!("[{}]", self.path));
        execution.list.concat()
    }
}
