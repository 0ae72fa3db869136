//! The main loop of the demo. It sends batches, kills a worker while calls to that worker are in flight, and
//! starts a replacement. Once the replacement has answered a call, the loop makes another worker unhealthy.
//!
//! ```text
//! Joining --all three serve--> Working --> Killing --a call is held--> Replacing --the new worker serves--> Finishing
//! ```

use std::{collections::VecDeque, time::Duration};

use anyhow::{bail, ensure};
use qmesh::{
    HumanDuration, Node,
    diagnostics::{Events, MeshEvent},
    directory::{Change, Watch},
    prelude::*,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    gray_failure::GrayFailure,
    ledger::Ledger,
    names::SERVICE,
    processes::{Processes, WorkerEvent},
    progress::{Progress, Tone, with_noun},
    words::{CountError, Counted, CounterClient},
    worker::{Fault, Message},
};

/// Maximum number of calls in flight. A run with few calls uses a lower limit.
const IN_FLIGHT_MAX: usize = 64;

/// Interval between calls with an empty batch. They keep traffic flowing after the text has run out, until
/// the unhealthy worker is ejected.
const EMPTY_CALL_INTERVAL: Duration = Duration::from_millis(10);

/// After this time without any event, the run is stuck.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes and the input of a run.
#[derive(Debug)]
pub(crate) struct Setup {
    /// The node that calls the workers.
    pub(crate) node: Node,
    pub(crate) processes: Processes,
    /// The names of the initial workers. The first of them is the seed.
    pub(crate) workers: Vec<String>,
    /// The name of the worker that starts after the kill.
    pub(crate) replacement: String,
    pub(crate) batches: Vec<Vec<String>>,
}

/// The outcome of a run.
#[derive(Debug)]
pub(crate) struct RunOutcome {
    /// The state of every call, including which worker answered it.
    pub(crate) ledger: Ledger,
    pub(crate) kill: Kill,
    /// The worker that was made unhealthy, and what happened afterwards.
    pub(crate) gray_failure: GrayFailure,
    /// The time from the first call to the last result.
    pub(crate) took: Duration,
    /// Attempts beyond the first of each call.
    pub(crate) retried: u64,
}

/// The killed worker, and what happened after the kill.
#[derive(Clone, Debug)]
pub(crate) struct Kill {
    pub(crate) name: String,
    /// The number of calls that were in flight to the worker when it was killed. Other workers answered them.
    pub(crate) in_flight: usize,
    /// The time from the kill until the caller's directory dropped the node.
    pub(crate) gone_after: Option<Duration>,
    /// When the worker was killed.
    at: Instant,
    /// Whether the worker's standard output has closed, so that all of its messages have been received.
    has_exited: bool,
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The initial workers are joining the mesh.
    Joining,
    /// Calls are running, and no worker has been killed yet.
    Working,
    /// A worker was asked to hold a call, and is killed as soon as it does.
    Killing,
    /// A worker was killed, and its replacement is not serving yet.
    Replacing,
    /// The replacement is serving.
    Finishing,
}

/// The batch and the result of a call.
struct BatchResult {
    batch: u64,
    lines: Vec<String>,
    result: Result<Counted, CallError<CountError>>,
}

/// An event that the main loop handles.
enum Event {
    CallFinished(BatchResult),
    WorkerEvent(WorkerEvent),
    DirectoryChanged(Vec<Change>),
    Mesh(MeshEvent),
    /// All batches are done, but the unhealthy worker is not ejected yet.
    OutOfWork,
    /// No event occurred within `STALL_TIMEOUT`.
    Stuck,
}

/// A run in progress.
pub(crate) struct Run<'a> {
    setup: &'a mut Setup,
    progress: &'a mut Progress,
    client: CounterClient,
    /// Reports changes of the caller's node directory.
    watch: Watch,
    events: Events,
    /// The batches that are still to be sent.
    unsent: VecDeque<(u64, Vec<String>)>,
    /// The number of batches in the whole run.
    total: usize,
    calls: JoinSet<BatchResult>,
    ledger: Ledger,
    phase: Phase,
    kill: Option<Kill>,
    gray_failure: Option<GrayFailure>,
    started_at: Instant,
    /// The time from the first call to the latest result.
    took: Duration,
}

impl<'a> Run<'a> {
    pub(crate) fn new(setup: &'a mut Setup, progress: &'a mut Progress) -> Self {
        let unsent: VecDeque<_> = (0..).zip(std::mem::take(&mut setup.batches)).collect();
        Self {
            client: setup.node.client(),
            watch: setup.node.directory().watch(),
            events: setup.node.events(),
            total: unsent.len(),
            unsent,
            setup,
            progress,
            calls: JoinSet::new(),
            ledger: Ledger::default(),
            phase: Phase::Joining,
            kill: None,
            gray_failure: None,
            started_at: Instant::now(),
            took: Duration::ZERO,
        }
    }

    /// Runs until all calls have finished, the killed node has left the node directory, and the unhealthy
    /// node is ejected.
    ///
    /// # Errors
    /// The run did not demonstrate the expected behavior.
    pub(crate) async fn finish(mut self) -> anyhow::Result<RunOutcome> {
        while !self.is_finished() {
            match self.next().await {
                Event::CallFinished(finished) => self.record_result(finished)?,
                Event::WorkerEvent(received) => self.receive(received)?,
                Event::DirectoryChanged(changes) => {
                    changes.iter().for_each(|change| self.report_change(change))
                }
                Event::Mesh(event) => self.record_ejection(&event),
                Event::OutOfWork => {
                    if let Some(gray_failure) = &mut self.gray_failure {
                        gray_failure.call_empty(&self.client).await?;
                    }
                }
                Event::Stuck => bail!("the run is stuck: {}", self.describe_stall()),
            }
            self.advance().await?;
            self.make_unhealthy().await?;
            self.send();
        }
        self.outcome()
    }

    async fn next(&mut self) -> Event {
        let is_out_of_work = self.ledger.finished_calls() == self.total && self.awaits_ejection();
        tokio::select! {
            Some(Ok(finished)) = self.calls.join_next() => Event::CallFinished(finished),
            received = self.setup.processes.receive() => Event::WorkerEvent(received),
            changes = self.watch.next() => Event::DirectoryChanged(changes),
            Some(happened) = self.events.next() => Event::Mesh(happened.event),
            () = sleep(EMPTY_CALL_INTERVAL), if is_out_of_work => Event::OutOfWork,
            () = sleep(STALL_TIMEOUT) => Event::Stuck,
        }
    }

    fn is_finished(&self) -> bool {
        let is_death_detected =
            self.kill.as_ref().is_some_and(|kill| kill.has_exited && kill.gone_after.is_some());
        self.ledger.finished_calls() == self.total && is_death_detected && !self.awaits_ejection()
    }

    fn awaits_ejection(&self) -> bool {
        self.gray_failure.as_ref().is_some_and(|gray_failure| gray_failure.ejected_after.is_none())
    }

    // === what happens ===

    fn record_result(&mut self, BatchResult { batch, lines, result }: BatchResult) -> anyhow::Result<()> {
        self.took = self.started_at.elapsed();
        match (result, &mut self.gray_failure) {
            (Ok(counted), _) => {
                self.progress.answered(&counted.by);
                self.ledger.record_response(batch, counted);
            }
            // The mesh does not retry application errors, so the program must.
            (Err(CallError::Service(CountError::Unavailable { .. })), Some(gray_failure)) => {
                gray_failure.count_failure()?;
                self.unsent.push_front((batch, lines));
            }
            (Err(error), _) => {
                self.progress.event(Tone::Bad, "", "failed", &format!("batch {batch}: {error}"));
                self.ledger.record_failure(batch, error.to_string());
            }
        }
        Ok(())
    }

    fn record_ejection(&mut self, event: &MeshEvent) {
        if let (MeshEvent::InstanceEjected { peer, .. }, Some(gray_failure)) = (event, &mut self.gray_failure)
            && *peer == gray_failure.name
        {
            gray_failure.ejected_after.get_or_insert_with(|| gray_failure.since.elapsed());
            self.progress.event(Tone::Good, peer, "ejected", "by the caller, and gets only probes");
        }
    }

    fn receive(&mut self, received: WorkerEvent) -> anyhow::Result<()> {
        match (received.message, &mut self.kill) {
            (Some(Message::Started(batch)), _) => self.ledger.record_start(received.from, batch),
            (Some(Message::Holding), None) => self.kill(received.from)?,
            (Some(Message::Listening(_) | Message::Holding), _) => {}
            (None, Some(kill)) if kill.name == received.from => kill.has_exited = true,
            (None, _) => bail!(self.setup.processes.describe_exit(&received.from)),
        }
        Ok(())
    }

    fn report_change(&mut self, change: &Change) {
        match change {
            Change::Joined(node) if node.id == self.setup.node.id() => {}
            Change::Joined(node) => {
                // Show an address with a port, since the path of a Unix socket is long.
                let port = node.addresses.iter().find(|address| address.host_and_port().is_some());
                let address = port.map(Address::to_string).unwrap_or_default();
                self.progress.event(Tone::Good, &node.name, "joined", &address);
            }
            Change::Left(node) => self.progress.event(Tone::Plain, &node.name, "left", ""),
            Change::Died(node) => {
                let kill =
                    self.kill.as_mut().filter(|kill| kill.name == node.name && kill.gone_after.is_none());
                let detail = kill.map(|kill| {
                    let after = kill.at.elapsed();
                    kill.gone_after = Some(after);
                    format!("from the list of nodes, {} after the kill", HumanDuration(after))
                });
                self.progress.event(Tone::Bad, &node.name, "gone", &detail.unwrap_or_default());
            }
            Change::Updated { .. } => {}
        }
    }

    // === what follows ===

    /// Moves on to the next phase if it is time.
    async fn advance(&mut self) -> anyhow::Result<()> {
        match self.phase {
            Phase::Joining if self.setup.workers.iter().all(|name| self.serves(name)) => {
                self.phase = Phase::Working;
                self.started_at = Instant::now();
            }
            Phase::Working | Phase::Killing
                if self.calls.is_empty() && self.unsent.len() <= self.held_back() =>
            {
                bail!("the calls ended too fast to kill a process during one: try a larger --pace");
            }
            Phase::Working => {
                if let Some(name) = self.find_process_to_kill() {
                    self.setup.processes.inject(&name, Fault::Hold).await?;
                    self.phase = Phase::Killing;
                }
            }
            Phase::Replacing if self.serves(&self.setup.replacement) => self.phase = Phase::Finishing,
            Phase::Joining | Phase::Killing | Phase::Replacing | Phase::Finishing => {}
        }
        Ok(())
    }

    /// Picks a worker to kill. It must not be the seed, must have answered a quarter of its share of the
    /// batches, and must have calls in flight.
    fn find_process_to_kill(&self) -> Option<String> {
        let batches_min = self.total / (4 * self.setup.workers.len());
        let is_eligible = |name: &&String| {
            self.ledger.answered_by(name).len() >= batches_min && self.ledger.in_flight_at(name) > 0
        };
        self.setup.workers.iter().skip(1).find(is_eligible).cloned()
    }

    /// Kills a worker, and starts a new one.
    fn kill(&mut self, name: String) -> anyhow::Result<()> {
        let at = Instant::now();
        self.setup.processes.kill(&name)?;
        let in_flight = self.ledger.in_flight_at(&name);
        self.progress.event(Tone::Bad, &name, "killed", "with SIGKILL, in the middle of its calls");
        self.progress.mark_killed(&name);
        self.kill = Some(Kill { name, in_flight, gone_after: None, at, has_exited: false });
        self.setup.processes.start(&self.setup.replacement)?;
        self.progress.event(Tone::Plain, &self.setup.replacement, "started", "");
        self.phase = Phase::Replacing;
        Ok(())
    }

    /// Makes one of the remaining initial workers unhealthy, once the replacement has answered a call.
    async fn make_unhealthy(&mut self) -> anyhow::Result<()> {
        if let (Some(kill), None) = (&self.kill, &self.gray_failure)
            && self.ledger.answered_by(&self.setup.replacement).len() > 0
            && let Some(name) = self.setup.workers.iter().rfind(|name| **name != kill.name)
        {
            self.setup.processes.inject(name, Fault::Fail).await?;
            self.progress.event(Tone::Bad, name, "failing", "and answers each call with Unavailable");
            self.gray_failure = Some(GrayFailure::new(name.clone()));
        }
        Ok(())
    }

    /// However fast the workers are, some batches are held back until after the kill, and some until the
    /// replacement is serving.
    const fn held_back(&self) -> usize {
        match self.phase {
            Phase::Joining => self.total,
            Phase::Working | Phase::Killing => self.total * 2 / 5,
            Phase::Replacing => self.total / 5,
            Phase::Finishing => 0,
        }
    }

    /// Sends batches up to the in-flight limit.
    fn send(&mut self) {
        let mut in_flight_max = IN_FLIGHT_MAX.min(self.total / 8);
        if self.phase == Phase::Finishing && !self.has_started_a_call(&self.setup.replacement) {
            // Slow down until the replacement gets its first call. It needs a session first, and the
            // remaining batches must not run out before then.
            in_flight_max = in_flight_max.min(self.setup.workers.len());
        }
        while self.unsent.len() > self.held_back() && self.calls.len() < in_flight_max {
            let Some((batch, lines)) = self.unsent.pop_front() else { return };
            let call = self.client.count(batch, lines.clone());
            self.calls.spawn(async move { BatchResult { batch, lines, result: call.await } });
        }
    }

    fn outcome(self) -> anyhow::Result<RunOutcome> {
        let Some(mut kill) = self.kill else { bail!("no process was killed") };
        kill.in_flight = self.ledger.in_flight_at(&kill.name);
        ensure!(kill.in_flight > 0, "no call to {} was in flight when it was killed", kill.name);
        let replacement = &self.setup.replacement;
        ensure!(self.ledger.answered_by(replacement).len() > 0, "{replacement} joined, but got no call");
        let Some(gray_failure) = self.gray_failure else { bail!("no process was made unhealthy") };
        let retried = self.setup.node.counts().retries;
        Ok(RunOutcome { ledger: self.ledger, kill, gray_failure, took: self.took, retried })
    }

    fn has_started_a_call(&self, name: &str) -> bool {
        self.ledger.in_flight_at(name) > 0 || self.ledger.answered_by(name).len() > 0
    }

    fn serves(&self, name: &str) -> bool {
        let snapshot = self.setup.node.directory().snapshot();
        snapshot.endpoints(SERVICE).iter().any(|endpoint| endpoint.name == name)
    }

    fn describe_stall(&self) -> String {
        match (self.phase, &self.kill) {
            (Phase::Joining, _) => {
                let missing: Vec<_> =
                    self.setup.workers.iter().filter(|name| !self.serves(name)).cloned().collect();
                format!("{} did not join", missing.join(", "))
            }
            (Phase::Replacing, _) => format!("{} did not join", self.setup.replacement),
            (_, Some(kill)) if kill.gone_after.is_none() => {
                format!("{} is still in the directory", kill.name)
            }
            _ => format!("{} without an answer", with_noun(self.calls.len(), "call")),
        }
    }
}
