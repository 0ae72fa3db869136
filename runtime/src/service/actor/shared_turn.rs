//! A *turn* of `&self` handlers: one future that runs consecutive `&self` calls from the front of a batch,
//! without spawning a task for each. A batch is a group of calls that the actor dequeued together.
//!
//! Most handlers finish on their first poll, and the turn continues with the next call. If a handler has to
//! wait, the turn returns the rest of the batch to the actor, and becomes the task of that one call.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::{Context as TaskContext, Poll, Waker},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::sleep_until;
use tokio_util::sync::ReusableBoxFuture;

use crate::{
    call::inherited::{Allowance, Inherited},
    service::{
        Context, Mailbox, Serve,
        actor::{
            ServiceMessage, deferred,
            guards::{SharedStateGuard, StartedOneWays},
            handlers::AnyState,
            polling::poll_handler,
            taken_batch::TakenBatch,
        },
        inbox::parking::OccupiedSlot,
        load::running::RunningCall,
    },
    task::{self, Tasks},
};

/// How long a `&self` handler may run past its deadline. Callers check their deadlines periodically. The
/// delay lets them report the timeout themselves before the service reports the dropped handler.
const GRACE: Duration = Duration::from_millis(50);

/// The future of a turn. It resolves to `false` if a handler panicked.
pub(super) type Turn = ReusableBoxFuture<'static, bool>;

/// Runs the turn. The first poll stores the rest of the batch in [`remaining_batch`]. If that poll is
/// pending, no wake-up is registered, so the caller must poll again. Resolves to `false` if a handler
/// panicked.
///
/// [`remaining_batch`]: super::guards::RunState::remaining_batch
#[expect(
    clippy::manual_async_fn,
    reason = "an `async fn` would keep its arguments twice, and be slower to move"
)]
pub(super) fn run<C: Serve<S>, S>(
    held: SharedStateGuard,
    mut taken: TakenBatch,
    typed: fn(&AnyState) -> &C::State,
) -> impl Future<Output = bool> + Send + use<C, S> {
    async move {
        // Borrow `held` as a whole, so that the future captures the guard and not just the fields that it
        // uses.
        let held = &held;
        let (service, run_state) = (typed(held.state()), &held.run_state);
        let scope = Arc::clone(&taken.batch.scope);
        // The slot of a call that has had to wait. Declared here, so that it is released after the handler is dropped.
        let mut slot = None;
        let mut context =
            Context::new(Arc::clone(&scope), taken.batch.queued_at, run_state.incarnation.number);
        let mut one_way = StartedOneWays::new(&scope);
        let finish_call = |is_state_intact: bool, context: &Context, one_way: &mut StartedOneWays<'_>| {
            if is_state_intact {
                one_way.handled = one_way.started;
                if context.is_cancelled() {
                    scope.core.host.counters().ran_cancelled.increment();
                }
            } else {
                // Set the flag before `held` releases the state, so that no further handler runs on that
                // state.
                run_state.has_panicked.store(true, Ordering::Release);
            }
            is_state_intact
        };
        let mut is_state_intact = true;
        // The deadline, retry budget and trace that a handler's nested calls inherit.
        let mut inherited = Inherited::new(None, Allowance::USUAL);
        // Left when a call has had to wait, and has ended in its own task.
        'batch: {
            while is_state_intact && let Some(method) = taken.next_method(false) {
                one_way.started += u64::from(method.one_way);
                taken.enter_next(&mut context, &mut inherited);
                let returned = {
                    let mut handler =
                        pin!(C::shared(service, &context, taken.take_entered().into_typed::<C>()));
                    let mut poll = |cx: &mut TaskContext<'_>| {
                        poll_handler(handler.as_mut(), cx, &mut inherited, &context).map(Result::ok)
                    };
                    let first = poll(&mut TaskContext::from_waker(Waker::noop()));
                    if let Poll::Ready(returned) = first {
                        returned
                    } else {
                        one_way.report_handled();
                        let _running = RunningCall::of_turn(&context, taken.last_method);
                        let slot = slot.insert(taken.take_current_slot());
                        // A one-way send keeps its slot, which slows its sender.
                        let parkable = (!method.one_way).then_some(slot);
                        run_state.return_batch(taken);
                        pending_once().await;
                        tokio::select! {
                            biased;
                            returned = poll_fn(poll) => {
                                is_state_intact = finish_call(returned.is_some(), &context, &mut one_way);
                            }
                            // The caller abandoned the call, so the handler is dropped.
                            () = wait_until_abandoned(&context, parkable) => {}
                        };
                        break 'batch;
                    }
                };
                if inherited.is_deferred() {
                    deferred::continue_call(&mut context, &mut inherited, taken.take_current_slot());
                }
                inherited.end();
                is_state_intact = finish_call(returned.is_some(), &context, &mut one_way);
                taken.now = returned.flatten();
            }
            run_state.return_batch(taken);
            return is_state_intact;
        }
        if let Some(slot) = slot.filter(|_| inherited.is_deferred()) {
            deferred::continue_call(&mut context, &mut inherited, slot);
        }
        is_state_intact
    }
}

/// Polls a turn for the first time. If that poll is pending, the turn must [continue in a task](spawn).
#[inline]
pub(super) fn start(turn: &mut Turn) -> Poll<bool> {
    turn.poll(&mut TaskContext::from_waker(Waker::noop()))
}

/// Continues a turn whose handler has to wait, in a task that polls it with a real waker.
pub(super) fn spawn(turn: Turn, tasks: &Tasks, actor: Mailbox) {
    task::spawn_in(tasks, async move {
        if !turn.await {
            report_panic(&actor);
        }
    });
}

pub(super) fn report_panic(actor: &Mailbox) {
    // Ignore a send error, since the actor may have stopped.
    let _is_delivered = actor.cast(ServiceMessage::Panicked);
}

/// Returns `Pending` on its first poll, without scheduling a wake-up.
fn pending_once() -> impl Future<Output = ()> {
    let mut was_polled = false;
    poll_fn(move |_| if std::mem::replace(&mut was_polled, true) { Poll::Ready(()) } else { Poll::Pending })
}

/// Resolves when the caller cancels the call, or [`GRACE`] after the deadline. Meanwhile, parks the slot.
pub(super) fn wait_until_abandoned<'a>(
    context: &'a Context,
    slot: Option<&'a mut OccupiedSlot>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let late = async {
            if let Some(slot) = slot {
                slot.park_if_crowded().await;
            }
            task::or_never(context.deadline().map(|deadline| sleep_until(deadline + GRACE))).await;
        };
        tokio::select! {
            biased;
            () = late => {}
            () = context.cancelled() => {}
        }
    })
}
