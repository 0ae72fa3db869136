//! A service's state without its type, and the functions that run handlers on it. Only these functions are
//! compiled for each service.

use std::any::Any;

use futures_util::future::BoxFuture;
use ractor::ActorProcessingErr;

use crate::{
    service::{
        Holder, Serve,
        actor::{
            exclusive_turn,
            guards::SharedStateGuard,
            shared_turn::{self, Turn},
            taken_batch::TakenBatch,
        },
    },
    task::user_code,
};

/// The state of any service.
pub(crate) struct AnyState {
    /// A [`Serve::State`].
    held: Box<dyn Any + Send + Sync>,
    handlers: &'static Handlers,
    /// The address of its service.
    service: usize,
}

struct Handlers {
    shared: fn(SharedStateGuard, TakenBatch, Option<Turn>) -> Turn,
    exclusive:
        for<'a> fn(&'a mut AnyState, &'a mut TakenBatch) -> BoxFuture<'a, Result<(), ActorProcessingErr>>,
}

const OWN_STATE: &str = "handlers run only on the state of their own service";

impl AnyState {
    pub(super) fn new<C: Serve<S>, S: Send + 'static>(state: S) -> Self {
        let handlers = &const { Handlers { shared: shared::<C, S>, exclusive: exclusive::<C, S> } };
        Self { held: Box::new(<C::State as Holder<S>>::hold(state)), handlers, service: 0 }
    }

    pub(super) const fn of_service(mut self, address: usize) -> Self {
        self.service = address;
        self
    }

    pub(super) fn as_any(&self) -> &(dyn Any + Send + Sync) {
        &*self.held
    }

    pub(super) fn as_any_mut(&mut self) -> &mut (dyn Any + Send) {
        &mut *self.held
    }

    /// Creates a [turn of `&self` handlers](shared_turn), in the allocation of `spare` if there is one.
    #[inline]
    pub(super) fn shared_turn(held: SharedStateGuard, taken: TakenBatch, spare: Option<Turn>) -> Turn {
        (held.state().handlers.shared)(held, taken, spare)
    }

    /// Creates a [turn of `&mut self` handlers](exclusive_turn).
    #[inline]
    pub(super) fn exclusive_turn<'a>(
        &'a mut self,
        taken: &'a mut TakenBatch,
    ) -> BoxFuture<'a, Result<(), ActorProcessingErr>> {
        (self.handlers.exclusive)(self, taken)
    }

    #[inline]
    fn exclusive<C: Serve<S>, S>(&mut self) -> &mut S {
        <C::State as Holder<S>>::state(self.held.downcast_mut().expect(OWN_STATE))
    }
}

impl Drop for AnyState {
    fn drop(&mut self) {
        let _running = user_code::enter(self.service, &"drop");
        self.held = Box::new(());
    }
}

fn shared<C: Serve<S>, S: 'static>(held: SharedStateGuard, taken: TakenBatch, spare: Option<Turn>) -> Turn {
    let turn = shared_turn::run::<C, S>(held, taken, |state| state.held.downcast_ref().expect(OWN_STATE));
    let Some(mut spare) = spare else { return Turn::new(turn) };
    spare.set(turn);
    spare
}

fn exclusive<'a, C: Serve<S>, S: Send + 'static>(
    state: &'a mut AnyState,
    taken: &'a mut TakenBatch,
) -> BoxFuture<'a, Result<(), ActorProcessingErr>> {
    Box::pin(exclusive_turn::run::<C, S>(state.exclusive::<C, S>(), taken))
}
