//! Starts, restarts and stops each copy of a program, in a loop of the node's supervision tree.

use std::{
    future::pending,
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{join_all, maybe_done};
use qmesh::NodeRef;
use tokio::{
    sync::{Mutex, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{application::ProgramCopy, log::MergedLog};
use crate::{
    keeper::{Ending, Keeper, Launch},
    parse::durations,
    process_group::ABORT_GRACE,
    restarts::Restarts,
};

/// The time after which the log names a program that is still stopping.
const SLOW_STOP: Duration = Duration::from_secs(2);

/// The flags for restarts and stops.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct SupervisionArgs {
    /// When to restart a program that has exited.
    #[arg(long, value_name = "WHEN", value_enum, default_value = "on-failure", ignore_case = true)]
    restart: Restart,
    /// How long a program may take to stop before it is killed.
    #[arg(short, long, value_name = "TIME", default_value = "30s")]
    #[arg(value_parser = durations::parse_nonzero_seconds)]
    timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Restart {
    /// Unless its exit code is 0.
    OnFailure,
    /// After every exit.
    Always,
}

/// The supervisors of all copies with their loops, in the order of the `Procfile`.
pub(super) struct Supervisors {
    loops: Vec<(Arc<Supervisor>, JoinHandle<()>)>,
    timeout: Duration,
}

/// The supervisor of one copy.
pub(super) struct Supervisor {
    name: String,
    program: String,
    args: SupervisionArgs,
    wanted: watch::Sender<Wanted>,
    /// Whether the copy has exited with success, and was not restarted for it.
    has_finished: watch::Sender<bool>,
    /// False from the start of the shutdown, while the copy still waits for its turn to stop.
    may_start: AtomicBool,
    restarts: Restarts,
    log: Arc<MergedLog>,
}

/// The desired state of a copy. Each new value ends its current run.
#[derive(Clone, PartialEq, Eq)]
enum Wanted {
    Running(Launch),
    Stopped,
    Aborted,
}

// === impl Supervisors ===

impl Supervisors {
    pub(super) fn start(
        node: &NodeRef,
        copies: Vec<ProgramCopy>,
        args: SupervisionArgs,
        log: &Arc<MergedLog>,
    ) -> Self {
        let start = |ProgramCopy { program, name, launch }| {
            let row = format!("program/{name}");
            let supervisor = Arc::new(Supervisor {
                restarts: Restarts::new(node.clone(), row, name.clone(), format!("the program {name}")),
                name,
                program,
                args,
                wanted: watch::Sender::new(Wanted::Running(launch)),
                has_finished: watch::Sender::new(false),
                may_start: AtomicBool::new(true),
                log: Arc::clone(log),
            });
            (
                Arc::clone(&supervisor),
                node.supervise("procfile", move || Arc::clone(&supervisor).keep_running()),
            )
        };
        Self { loops: copies.into_iter().map(start).collect(), timeout: args.timeout }
    }

    pub(super) fn all(&self) -> Vec<Arc<Supervisor>> {
        self.loops.iter().map(|(supervisor, _)| Arc::clone(supervisor)).collect()
    }

    /// Resolves when each copy has finished once.
    pub(super) async fn finished(&self) {
        for (supervisor, _) in &self.loops {
            // This cannot fail, since the supervisor has the sender.
            drop(supervisor.has_finished.subscribe().wait_for(|has_finished| *has_finished).await);
        }
    }

    /// Stops the programs from the last to the first, so that each can call the earlier ones while it drains.
    /// After the timeout, all that are left stop together.
    pub(super) async fn stop(self) {
        self.loops.iter().for_each(|(supervisor, _)| supervisor.may_start.store(false, Relaxed));
        let began = Instant::now();
        let mut loops: Vec<_> =
            self.loops.into_iter().map(|(supervisor, task)| (supervisor, maybe_done(task))).collect();
        for copies in loops.chunk_by_mut(|(one, _), (next, _)| one.program == next.program).rev() {
            copies.iter().for_each(|(supervisor, _)| supervisor.end_run(Wanted::Stopped));
            let stopped = join_all(copies.iter_mut().map(|(_, task)| task));
            let _late = timeout(self.timeout.saturating_sub(began.elapsed()), stopped).await;
        }
        join_all(loops.into_iter().map(|(_, task)| task)).await;
    }
}

// === impl Supervisor ===

impl Supervisor {
    pub(super) fn restart(&self, launch: Launch) {
        if self.may_start.load(Relaxed) {
            self.end_run(Wanted::Running(launch));
        }
    }

    pub(super) fn abort(&self) {
        self.wanted.send_replace(Wanted::Aborted);
    }

    /// Does nothing once the copy was stopped.
    fn end_run(&self, next: Wanted) {
        self.wanted.send_if_modified(|wanted| {
            let is_running = matches!(wanted, Wanted::Running(_));
            if is_running {
                *wanted = next;
            }
            is_running
        });
    }

    /// A copy that has finished has no row in the tree, until a change starts it again.
    async fn keep_running(self: Arc<Self>) {
        let wanted = Mutex::new(self.wanted.subscribe());
        loop {
            let running = self.restarts.group().supervise(|| self.run_until_finished(&wanted));
            running.await;
            if !self.may_start.load(Relaxed) || wanted.lock().await.changed().await.is_err() {
                return;
            }
        }
    }

    async fn run_until_finished(&self, wanted: &Mutex<watch::Receiver<Wanted>>) {
        let mut wanted = wanted.lock().await;
        while self.may_start.load(Relaxed) {
            let Wanted::Running(launch) = wanted.borrow_and_update().clone() else { return };
            let delay = match Box::pin(self.run(&launch, &mut wanted)).await {
                Ok(None) => {
                    tracing::info!(target: "qmesh::cli", "{} has stopped", self.name);
                    self.restarts.reset();
                    continue;
                }
                Ok(Some(ending)) if !self.may_start.load(Relaxed) => {
                    tracing::info!(target: "qmesh::cli", "{} has ended ({})", self.name, ending.cause);
                    return;
                }
                Ok(Some(ending)) if ending.is_success && self.args.restart == Restart::OnFailure => {
                    tracing::warn!(target: "qmesh::cli", "{} has finished with code 0; --restart always would restart it", self.name);
                    self.has_finished.send_replace(true);
                    self.restarts.reset();
                    return;
                }
                Ok(Some(ending)) => self.restarts.record_failure(&self.name, &ending.cause),
                Err(error) => self.restarts.record_failure(&self.name, &error.to_string()),
            };
            if timeout(delay, wanted.changed()).await.is_ok() {
                self.restarts.reset();
            }
        }
    }

    /// Runs the program once, and prints its output. Returns `None` if it was asked to stop.
    async fn run(&self, launch: &Launch, wanted: &mut watch::Receiver<Wanted>) -> io::Result<Option<Ending>> {
        let (keeper, output) = Keeper::spawn(launch)?;
        let has_ended = AtomicBool::new(false);
        let mut forwarded = pin!(maybe_done(self.log.forward(&self.name, output, &has_ended)));
        let forwarding = async {
            forwarded.as_mut().await;
            pending().await
        };
        let ending = tokio::select! {
            biased;
            ending = self.control(keeper, wanted) => ending,
            never = forwarding => never,
        };
        has_ended.store(true, Relaxed);
        // A reader that has stalled must not prevent the exit.
        let given_up = async {
            self.wait_until(|wanted| !matches!(wanted, Wanted::Running(_))).await;
            self.out_of_time().await;
            sleep(ABORT_GRACE).await;
        };
        tokio::select! {
            biased;
            () = forwarded => {}
            () = given_up => tracing::warn!(target: "qmesh::cli", "the last output of {} was not read", self.name),
        }
        ending
    }

    async fn control(
        &self,
        mut keeper: Keeper,
        wanted: &mut watch::Receiver<Wanted>,
    ) -> io::Result<Option<Ending>> {
        if let Some(pid) = keeper.started().await? {
            tracing::info!(target: "qmesh::cli", pid, "{} has started", self.name);
        }
        tokio::select! {
            biased;
            _changed = wanted.changed() => {}
            ending = self.restarts.observe(keeper.ended()) => return ending.map(Some),
        }
        keeper.terminate().await?;
        let reporting = async {
            sleep(SLOW_STOP).await;
            tracing::info!(target: "qmesh::cli", "waiting up to {:?} for {} to stop", self.args.timeout, self.name);
            pending().await
        };
        tokio::select! {
            biased;
            ending = keeper.ended() => return ending.map(|_| None),
            () = self.out_of_time() => {}
            never = reporting => return never,
        }
        keeper.abort();
        tracing::warn!(target: "qmesh::cli", "{} still runs after SIGTERM: killing it", self.name);
        keeper.ended().await.map(|_| None)
    }

    /// Resolves after the timeout, or at an abort.
    async fn out_of_time(&self) {
        let _either = timeout(self.args.timeout, self.wait_until(|wanted| *wanted == Wanted::Aborted)).await;
    }

    async fn wait_until(&self, condition: fn(&Wanted) -> bool) {
        // This cannot fail, since `self` has the sender.
        drop(self.wanted.subscribe().wait_for(condition).await);
    }
}
