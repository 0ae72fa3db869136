//! A *turn* of `&mut self` handlers: one future that runs consecutive `&mut self` calls from the front of a
//! batch, one after another.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{self, Poll},
};

use ractor::ActorProcessingErr;

use crate::{
    call::{
        Method,
        inherited::{self, Allowance, Inherited},
    },
    service::{
        Context, Serve,
        actor::{deferred, guards::StartedOneWays, polling::poll_handler, taken_batch::TakenBatch},
        context::BlockingGuard,
        load::running::RunningCall,
    },
};

/// The progress of a turn. It holds the batch and the count of one-way sends, because both must be
/// updated when a handler has to wait.
struct ExclusiveTurn<'a, 'scope> {
    /// The batch whose calls the turn runs.
    taken: &'a mut TakenBatch,
    one_way: &'a mut StartedOneWays<'scope>,
    context: &'a Context,
    method: &'static Method,
    /// Set once the handler has waited. After that, no further handler runs in this turn.
    blocking: Option<(BlockingGuard<'a>, Option<RunningCall<'a>>)>,
}

/// A handler of a turn. Unlike a `poll_fn`, it is inlined into the loop over one-way sends.
struct Running<'r, 'a, 'scope, F> {
    handler: Pin<&'r mut F>,
    turn: &'r mut ExclusiveTurn<'a, 'scope>,
}

impl<F: Future<Output = ()>> Future for Running<'_, '_, '_, F> {
    type Output = ();

    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<()> {
        let polled = self.handler.as_mut().poll(cx);
        if polled.is_pending() {
            self.turn.on_pending();
        }
        polled
    }
}

impl ExclusiveTurn<'_, '_> {
    /// Called when the handler returns `Pending`. Returns the later calls to the queue, releases the slots of
    /// the earlier calls, and records that the handler is blocking the service.
    #[inline(never)]
    fn on_pending(&mut self) {
        self.taken.hand_back_all_but_current();
        self.one_way.report_handled();
        if self.blocking.is_none() {
            let running = RunningCall::of_turn(self.context, self.taken.last_method);
            self.blocking = Some((self.context.core().block(self.method.name, true), running));
        }
    }
}

/// Runs the turn.
///
/// # Errors
/// A handler panicked.
pub(super) async fn run<C: Serve<S>, S: Send>(
    service: &mut S,
    taken: &mut TakenBatch,
) -> Result<(), ActorProcessingErr> {
    let scope = Arc::clone(&taken.batch.scope);
    let mut context =
        Context::new(Arc::clone(&scope), taken.batch.queued_at, scope.core.latest_incarnation());
    let mut one_way = StartedOneWays::new(&scope);
    // The deadline, retry budget and trace that a handler's nested calls inherit.
    let mut inherited = Inherited::new(None, Allowance::USUAL);
    let mut ended_at = taken.now;
    loop {
        taken.now = ended_at;
        let Some(method) = taken.next_method(true) else { break };
        let number = taken.enter_next(&mut context, &mut inherited);
        let is_one_way = method.one_way;
        let can_share_context = is_one_way
            && context.sample.is_none()
            && !inherited.observes_one_call()
            && !taken.batch.observes_each_call();
        let result = {
            let mut turn =
                ExclusiveTurn { taken, one_way: &mut one_way, context: &context, method, blocking: None };
            let (service, context) = (&mut *service, &context);
            // Consecutive one-way sends share one setup of the handler context. Sends that have not started
            // stay in the batch, so that a panic or a wait loses none of them.
            let mut run = pin!(async move {
                let mut later_sends = 0;
                loop {
                    let handler = pin!(match turn.taken.take_entered_or_encoded::<C>() {
                        Some(call) => C::exclusive(service, context, call),
                        None => break,
                    });
                    turn.one_way.started += u64::from(is_one_way);
                    Running { handler, turn: &mut turn }.await;
                    turn.one_way.handled = turn.one_way.started;
                    if !(can_share_context && turn.taken.enter_if_same_context(number, context)) {
                        break;
                    }
                    later_sends += 1;
                    inherited::reset_budget(context.head().allowance);
                }
                if later_sends > 0 {
                    context.core().count_sends(number, later_sends);
                }
            });
            poll_fn(|cx| poll_handler(run.as_mut(), cx, &mut inherited, context)).await
        };
        // After a panic, still signal a change to watchers, because the handler may have saved changes
        // first.
        ended_at = result.inspect_err(|_panic| scope.core.changes.record_before_loss())?;
        if inherited.is_deferred() {
            deferred::continue_call(&mut context, &mut inherited, taken.take_current_slot());
        }
        inherited.end();
        if context.is_cancelled() {
            scope.core.host.counters().ran_cancelled.increment();
        }
    }
    // Signal one change for all of these calls, because no read could run between them.
    scope.core.changes.made();
    Ok(())
}
