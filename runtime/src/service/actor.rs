//! The actor behind a service: it owns the service's state, warms it up, and runs its calls.
//!
//! If a handler panics, its call gets no response (*unknown*) and the state is lost. The supervisor restarts
//! the actor, and the factory creates a new state. Calls that had not started stay in the queue.

mod exclusive_turn;
mod guards;
mod handlers;
mod keyed;
mod mailbox;
mod message;
mod panic;
mod parallel;
mod polling;
mod runner;
mod shared_turn;
mod taken_batch;
mod time_limit;

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    sync::{Arc, atomic::Ordering::Acquire},
    time::Duration,
};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    call::{Failure, LogSpan, Reason},
    service::{
        Inbox, ServiceCore,
        actor::{runner::CallRunner, taken_batch::TakenBatch},
        lifecycle::{
            Factory, Lifecycle, NamedJob,
            warm_up::{WarmUp, WarmUpHook},
        },
    },
    supervisor::RestartOnDemand,
    task::{self, Panic, Process},
    time::duration::HumanDuration,
};

pub(super) use panic::panicked;

pub(crate) use handlers::AnyState;
pub(crate) use mailbox::{Mailbox, Recipient};
pub(crate) use message::ServiceMessage;

/// How long a restarting service without a restart policy stays in the directory while its warm-up or
/// `started` hook runs. After this time, the service is withdrawn until it is ready.
const LISTED_START_MAX: Duration = Duration::from_millis(250);
/// How long a call stays queued while the service fails to restart. Long enough to ride out transient faults.
const RESTART_WAIT: Duration = Duration::from_millis(500);

/// The ractor actor of a service. `Process` is the node's simulated process, and has no effect outside a
/// simulation.
#[derive(Debug)]
pub(crate) struct ServiceActor(Process);

pub(crate) struct ServiceArguments {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) core: Arc<ServiceCore>,
    pub(crate) factory: Factory<AnyState>,
    pub(crate) warm_up: Option<WarmUpHook>,
    pub(crate) lifecycle: Lifecycle<AnyState>,
    /// Whether a queued call cuts short the restart backoff after a handler panics.
    pub(crate) restarts_on_demand: bool,
}

pub(crate) struct ServiceState {
    runner: CallRunner,
    /// `None` once the warm-up has started.
    warm_up: Option<WarmUpHook>,
    lifecycle: Lifecycle<AnyState>,
    /// Whether the `stopping` hook has run. The state is then saved, so no further call may change it.
    has_stopped: bool,
    restarts_on_demand: bool,
}

impl ServiceActor {
    pub(crate) fn new() -> Self {
        Self(Process::current())
    }
}

impl Actor for ServiceActor {
    type Msg = ServiceMessage;
    type State = ServiceState;
    type Arguments = ServiceArguments;

    async fn pre_start(
        &self,
        actor: ActorRef<ServiceMessage>,
        arguments: ServiceArguments,
    ) -> Result<Self::State, ActorProcessingErr> {
        let ServiceArguments { inbox, core, factory, warm_up, lifecycle, restarts_on_demand } = arguments;
        // `renew` cancels the tasks that the previous state spawned, and allows new tasks. The factory's
        // argument is an entity key, which is empty here.
        core.tasks.renew();
        let created = catch_unwind(AssertUnwindSafe(|| factory("")));
        if restarts_on_demand && !matches!(created, Ok(Ok(_))) {
            // Leave the directory and reject calls. The supervisor retries forever, so callers would
            // otherwise wait for as long as the factory fails.
            leave_directory(&core);
            reject_queued_calls(&inbox, &core);
        }
        let service = created.unwrap_or_else(|payload| {
            core.calls.report_panic(&Panic::of(&*payload));
            resume_unwind(payload)
        })?;
        let state = ServiceState::new(service, inbox, core, lifecycle, Mailbox::Actor(actor));
        Ok(ServiceState { warm_up, restarts_on_demand, ..state })
    }

    async fn post_start(
        &self,
        actor: ActorRef<ServiceMessage>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        self.0.run(async { state.begin(actor) }).await
    }

    fn handle(
        &self,
        actor: ActorRef<ServiceMessage>,
        message: ServiceMessage,
        state: &mut Self::State,
    ) -> impl Future<Output = Result<(), ActorProcessingErr>> + Send {
        self.0.run(state.handle(message, Mailbox::Actor(actor)))
    }
}

impl ServiceState {
    /// Wraps `service`, a newly created state. Messages for this state are sent to `actor`.
    pub(super) fn new(
        service: AnyState,
        inbox: Arc<Inbox>,
        core: Arc<ServiceCore>,
        lifecycle: Lifecycle<AnyState>,
        actor: Mailbox,
    ) -> Self {
        let runner = CallRunner::new(service, inbox, core, actor);
        Self { runner, warm_up: None, lifecycle, has_stopped: false, restarts_on_demand: false }
    }

    /// Starts the warm-up or the `started` hook. Without either, accepts calls immediately.
    fn begin(&mut self, actor: ActorRef<ServiceMessage>) -> Result<(), ActorProcessingErr> {
        let core = &self.runner.core;
        if !self.restarts_on_demand && (self.warm_up.is_some() || self.lifecycle.started.is_some()) {
            leave_directory(core);
        }
        let is_unlisted = self.restarts_on_demand && !core.ready.load(Acquire);
        match self.warm_up.take() {
            Some(warm_up) => spawn_warm_up(core, warm_up, actor),
            None if is_unlisted || self.lifecycle.started.is_some() => actor.cast(ServiceMessage::Start)?,
            None => self.accept_calls(Mailbox::Actor(actor)),
        }
        Ok(())
    }

    /// Handles a message that `actor` received.
    ///
    /// # Errors
    /// A handler or a job panicked, or the service could not start.
    pub(super) async fn handle(
        &mut self,
        message: ServiceMessage,
        actor: Mailbox,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ServiceMessage::Work if self.has_stopped => Ok(()),
            ServiceMessage::Work => self.run_calls(actor).await.map_err(|why| self.handler_failed(why)),
            // Box the future for all other messages: ractor moves the handler's future for each message, and
            // inlining the jobs would make it larger.
            control => Box::pin(self.handle_control_message(control, actor)).await,
        }
    }

    /// Runs the calls queued in the inbox.
    ///
    /// # Errors
    /// A handler panicked.
    async fn run_calls(&mut self, actor: Mailbox) -> Result<(), ActorProcessingErr> {
        let (runner, now) = (&mut self.runner, Instant::now());
        let Some(batch) = runner.inbox.take(now) else { return Ok(()) };
        let inbox = Arc::clone(&runner.inbox);
        let buffer = runner.run(TakenBatch::new(inbox, batch.in_scope_of(&runner.core), now)).await?;
        if runner.inbox.finish(buffer, runner.last_method, runner.ended_at.unwrap_or_else(Instant::now)) {
            // Continue in a new message, so that other messages are handled before the next batch.
            let _is_delivered = actor.cast(ServiceMessage::Work);
        }
        Ok(())
    }

    #[cold]
    fn handler_failed(&self, why: ActorProcessingErr) -> ActorProcessingErr {
        self.runner.hand_back_queued();
        if !self.restarts_on_demand {
            return why;
        }
        Box::new(RestartOnDemand { reason: why.to_string(), demand: self.runner.inbox.detach() })
    }

    async fn handle_control_message(
        &mut self,
        message: ServiceMessage,
        actor: Mailbox,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            // Not reached: `handle` runs the calls itself.
            ServiceMessage::Work => Ok(()),
            ServiceMessage::Panicked => Err(self.handler_failed(panicked())),
            ServiceMessage::Failed(why) => Err(why.into()),
            ServiceMessage::Claimed(key, claimed) => {
                self.runner.end_wait_for_key(&key, claimed);
                Ok(())
            }
            ServiceMessage::WarmUpFinished(warm_up_result) => {
                if warm_up_result.is_err() && self.restarts_on_demand {
                    reject_queued_calls(&self.runner.inbox, &self.runner.core);
                }
                warm_up_result.map_err(|why| format!("its warm-up failed: {why}"))?;
                self.start_or_unlist(actor).await
            }
            ServiceMessage::Start => self.start_or_unlist(actor).await,
            ServiceMessage::Due(index) => self.run_periodic_job(index, &actor).await,
            ServiceMessage::Stop(stopped) => {
                // Stop running calls: the hook is about to save the state, so no further call may change it.
                self.has_stopped = true;
                let _reported = self.run_stopping_hook(Duration::MAX).await?;
                // Ignore a send error, since the node may have stopped waiting.
                let _gone = stopped.send(());
                Ok(())
            }
        }
    }

    async fn start_or_unlist(&mut self, actor: Mailbox) -> Result<(), ActorProcessingErr> {
        if !self.restarts_on_demand {
            return self.start(actor).await;
        }
        let core = Arc::clone(&self.runner.core);
        let started = unlist_if_slow(&core, pin!(self.start(actor))).await;
        started.inspect_err(|_| reject_queued_calls(&self.runner.inbox, &core))
    }

    /// Runs the `started` hook, and then accepts calls.
    ///
    /// # Errors
    /// The hook failed or panicked.
    async fn start(&mut self, actor: Mailbox) -> Result<(), ActorProcessingErr> {
        if let Some(NamedJob { name, job }) = self.lifecycle.started.clone() {
            let started = self.runner.run_limited_job(name, &*job).await?;
            started.map_err(|why| format!("its job `{name}` at the start failed: {why}"))?;
        }
        self.accept_calls(actor);
        let core = &self.runner.core;
        Ok(core.host.set_ready(core, true)?)
    }

    fn accept_calls(&self, actor: Mailbox) {
        for (index, (period, _)) in self.lifecycle.intervals.iter().enumerate() {
            self.schedule(index, *period, &actor);
        }
        self.runner.inbox.attach(actor);
    }

    fn schedule(&self, index: usize, period: Duration, actor: &Mailbox) {
        let actor = actor.clone();
        task::spawn_in(&self.runner.core.tasks, async move {
            sleep(period).await;
            // Ignore a send error, since the actor may have been stopped.
            let _is_delivered = actor.cast(ServiceMessage::Due(index));
        });
    }

    /// Runs a job that is due. If the job fails, the service keeps its state, and the job runs
    /// again after its period.
    ///
    /// # Errors
    /// The job panicked.
    async fn run_periodic_job(&mut self, index: usize, actor: &Mailbox) -> Result<(), ActorProcessingErr> {
        let Some((period, NamedJob { name, job })) =
            self.lifecycle.intervals.get(index).filter(|_| !self.has_stopped).cloned()
        else {
            return Ok(());
        };
        if let Err(why) = self.runner.run_limited_job(name, &*job).await? {
            self.runner.core.report_failed_job(name, why);
        }
        self.schedule(index, period, actor);
        Ok(())
    }

    /// Runs the `stopping` hook, if any, for up to `limit`. The inner error is the hook's failure, which has
    /// already been reported.
    ///
    /// # Errors
    /// The hook panicked.
    pub(super) async fn run_stopping_hook(
        &mut self,
        limit: Duration,
    ) -> Result<Result<(), String>, ActorProcessingErr> {
        let Some(NamedJob { name, job }) = self.lifecycle.stopping.clone() else { return Ok(Ok(())) };
        let result = match timeout(limit, self.runner.run_job(name, &*job)).await {
            Ok(result) => result?,
            Err(_elapsed) => Err(format!("it did not finish within {}", HumanDuration(limit))),
        };
        Ok(result.inspect_err(|why| self.runner.core.report_failed_job(name, why.clone())))
    }

    /// Whether any call is running on the state.
    pub(super) fn is_used(&mut self) -> bool {
        self.runner.must_wait_for_handlers()
    }
}

/// Takes the service out of the directory until it is ready.
fn leave_directory(core: &ServiceCore) {
    if let Err(why) = core.host.set_ready(core, false) {
        let service = &*core.name;
        tracing::warn!(target: "qmesh::service", service, why, "cannot withdraw the starting service from the directory");
    }
}

/// Rejects the queued calls of a service that could not start, so that their callers can try another
/// instance. One-way sends have no waiting caller and stay queued.
fn reject_queued_calls(inbox: &Inbox, core: &ServiceCore) {
    let failure = Failure::not_executed(Reason::Unavailable, format!("{} could not restart", core.name));
    inbox.refuse_where(|call, queued_at| {
        (!call.is_one_way() && queued_at.elapsed() >= RESTART_WAIT).then(|| failure.clone())
    });
}

/// Runs one startup step, and takes the restarting service out of the directory only if the step is slow or
/// fails. If the step is fast, it is quicker to let calls wait in the queue than to withdraw the service and
/// announce it again by gossip.
async fn unlist_if_slow<E>(
    core: &ServiceCore,
    mut step: impl Future<Output = Result<(), E>> + Unpin,
) -> Result<(), E> {
    match timeout(LISTED_START_MAX, &mut step).await {
        Ok(result) => result.inspect_err(|_| leave_directory(core)),
        Err(_elapsed) => {
            leave_directory(core);
            step.await
        }
    }
}

/// Runs the warm-up in a task, so that the actor still handles messages and can be stopped.
fn spawn_warm_up(core: &Arc<ServiceCore>, warm_up: WarmUpHook, actor: ActorRef<ServiceMessage>) {
    let service = Arc::clone(core);
    let context = WarmUp { host: Arc::clone(&core.host) };
    let log_span = LogSpan::of_job(&core.name, "ready_when");
    task::spawn_in(&core.tasks, async move {
        let warm_up_result = unlist_if_slow(&service, pin!(log_span.around(warm_up.run(context)))).await;
        // Ignore a send error, since the actor may have been stopped.
        drop(actor.cast(ServiceMessage::WarmUpFinished(warm_up_result)));
    });
}
