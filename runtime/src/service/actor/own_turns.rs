//! Runs the turns that an actor has requested itself: messages, timers and the results of pipes.

use std::{
    future::poll_fn,
    mem::DropGuard,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use futures_util::FutureExt as _;
use ractor::ActorProcessingErr;
use tokio::{task::coop::consume_budget, time::Instant};

use crate::{
    call::{
        LogSpan, Method, handler_notes,
        inherited::{self, Allowance, Inherited},
    },
    service::{
        CallScope, Conditions, Context,
        actor::{
            polling::poll_handler,
            runner::CallRunner,
            shared_turn::{self, Turn},
            time_limit,
        },
        incarnation::{Incarnation, Next, Round},
        own::turn::{AroundTurn, OwnTurn},
        state::StateRef,
    },
    telemetry::{HandlerObserver, QueuedCall, Trace},
    wire::head::Head,
};

/// While no call waits, a round goes on with new messages for up to this many turns.
const ROUND_TURNS_MAX: usize = 256;

/// What consecutive own turns share.
struct TurnScope {
    context: Context,
    inherited: Inherited,
    allowance: Allowance,
    around: Option<AroundTurn>,
    /// The log span of the latest untraced turn.
    log_span: Option<(&'static Method, LogSpan)>,
    /// Whether a turn has had to wait.
    has_waited: bool,
}

impl CallRunner {
    /// Runs a round of own turns. It goes on with new messages only if `may_extend`, and while that delays nothing else.
    /// Returns whether it has had to wait.
    ///
    /// # Errors
    /// A turn or a handler panicked.
    pub(super) async fn run_own_turns(
        &mut self,
        mut round: Round,
        may_extend: bool,
    ) -> Result<bool, ActorProcessingErr> {
        let incarnation = Arc::clone(self.incarnation());
        let core = Arc::clone(&self.core);
        let mut scope = TurnScope::new(self.own_scope(), &incarnation, self.around_turn);
        let mut turns = 0;
        while !core.is_discarded() {
            self.check_intact()?;
            let may_extend =
                may_extend && turns < ROUND_TURNS_MAX && !scope.has_waited && self.inbox.waiting() == 0;
            match incarnation.next(&mut round, may_extend, self.must_wait_for_handlers()) {
                Next::Turn(turn) if turn.is_cancelled() => {}
                Next::Turn(turn) if turn.method.exclusive => {
                    self.check_intact()?;
                    let state = StateRef::Exclusive(self.exclusive_state().as_any_mut());
                    // The future is large, so it is only moved if there is a limit.
                    if core.blocking.timeout.is_some() {
                        time_limit::apply(&core, Box::pin(scope.run(turn, state, &incarnation))).await?;
                    } else {
                        scope.run(turn, state, &incarnation).await?;
                    }
                }
                Next::Turn(turn) => self.start_shared_own_turn(turn)?,
                Next::AfterReaders(method) => {
                    time_limit::apply(&core, Box::pin(self.wait_for_handlers(method.name).map(Ok))).await?;
                    scope.note_wait();
                }
                Next::End => break,
            }
            turns += 1;
            consume_budget().await;
        }
        Ok(scope.has_waited)
    }

    /// Waits for the `&self` turns that are still running, but not for calls.
    pub(super) async fn wait_for_own_readers(&self) {
        while self.run_state.own_readers.load(Ordering::Acquire) > 0 {
            self.run_state.handler_ended.notified().await;
        }
    }

    /// Starts a `&self` turn, which continues in a task if it has to wait. It has no deadline, so that task ends with the
    /// state.
    fn start_shared_own_turn(&mut self, turn: OwnTurn) -> Result<(), ActorProcessingErr> {
        let incarnation = Arc::clone(self.incarnation());
        let mut scope = TurnScope::new(self.own_scope(), &incarnation, self.around_turn);
        let held = self.hold_state();
        let in_progress = incarnation.count_in_progress();
        let mut turn = Turn::new(async move {
            let (held, _in_progress) = (held, in_progress);
            held.run_state.own_readers.fetch_add(1, Ordering::Relaxed);
            let _reading = DropGuard::new(&held.run_state.own_readers, |readers| {
                readers.fetch_sub(1, Ordering::Release);
            });
            let result = scope.run(turn, StateRef::Shared(held.state().as_any()), &incarnation).await;
            held.run_state.has_panicked.fetch_or(result.is_err(), Ordering::Release);
            result.is_ok()
        });
        if shared_turn::start(&mut turn).is_pending() {
            shared_turn::spawn(turn, &self.core.tasks, self.incarnation().actor.clone());
        }
        self.check_intact()
    }
}

impl TurnScope {
    fn new(scope: Arc<CallScope>, incarnation: &Incarnation, around: Option<AroundTurn>) -> Self {
        let allowance = scope.core.host.allowance();
        Self {
            context: Context::new(scope, Instant::now(), incarnation.number),
            inherited: Inherited::new(None, allowance),
            allowance,
            around,
            log_span: None,
            has_waited: false,
        }
    }

    fn note_wait(&mut self) {
        self.has_waited = true;
        self.context.queued_at = Instant::now();
    }

    /// Runs one turn, and reports its error.
    ///
    /// # Errors
    /// It has panicked.
    async fn run(
        &mut self,
        turn: OwnTurn,
        state: StateRef<'_>,
        incarnation: &Incarnation,
    ) -> Result<(), ActorProcessingErr> {
        let OwnTurn { method, body, signals_change, mut extras } = turn;
        let trace = extras.as_mut().and_then(|extras| extras.trace.take());
        let is_traced = trace.is_some();
        self.inherited.renew(Some(self.context.core().handler(method, 0)), None, self.allowance);
        match trace {
            Some((trace, depth)) => {
                incarnation.trace_depth.store(depth, Ordering::Relaxed);
                self.continue_trace(method, &trace);
            }
            None => self.prepare_log_span(method),
        }
        let Self { context, inherited, around, log_span, .. } = self;
        let (context, around, core) = (&*context, *around, context.core());
        let mut result = Ok(());
        let mut has_waited = false;
        let ended = {
            let mut handler = pin!(async {
                let running = match around {
                    Some(around) => around(body, state, context),
                    None => body(state, context),
                };
                result = running.await.inspect_err(|why| note_error(why));
            });
            let mut blocking = None;
            poll_fn(|cx| {
                let mut poll = || poll_handler(handler.as_mut(), cx, inherited, context);
                let polled = match log_span {
                    Some((_, span)) => span.run(poll),
                    None => poll(),
                };
                if polled.is_pending() && !std::mem::replace(&mut has_waited, true) && method.exclusive {
                    blocking = Some(core.block(method.name, true));
                }
                polled
            })
            .await
        };
        ended.inspect_err(|_panic| core.changes.record_before_loss())?;
        inherited.end();
        if signals_change && method.exclusive {
            core.changes.made();
        }
        if let Err(why) = &result {
            core.report_failed_job(method.name, why.clone());
        }
        if let Some(done) = extras.and_then(|extras| extras.done) {
            // Ignore a send error, since the task that waited may be gone.
            drop(done.send(result));
        }
        if is_traced {
            self.context.renew(Conditions::one_way(Head::USUAL), None);
        }
        if has_waited {
            self.note_wait();
        }
        Ok(())
    }

    /// Gives the turn the spans of a one-way send in `trace`. They begin now, and not when a timer was set.
    #[cold]
    fn continue_trace(&mut self, method: &'static Method, trace: &Trace) {
        self.log_span = None;
        self.context.queued_at = Instant::now();
        self.context.renew(Conditions::one_way(Head::USUAL.traced(trace.continued_now())), None);
        // No method of the contract has this number, so its metrics do not count the turn.
        let call = QueuedCall { method: (usize::MAX, method), ..self.context.queued_call(method) };
        let observed = HandlerObserver::begin(call, &self.inherited.log_span);
        self.inherited.observe(observed.traced, observed.observer, observed.is_recorded);
    }

    #[inline]
    fn prepare_log_span(&mut self, method: &'static Method) {
        let is_of_this_job = |(last, _): &(&'static Method, _)| std::ptr::eq(*last, method);
        if LogSpan::is_wanted()
            && !(LogSpan::is_shareable() && self.log_span.as_ref().is_some_and(is_of_this_job))
        {
            self.log_span = Some((method, LogSpan::of_job(self.context.service(), method.name)));
        }
    }
}

#[cold]
fn note_error(why: &str) {
    handler_notes::add_cause(None, why.to_owned());
    inherited::answered(false);
}
