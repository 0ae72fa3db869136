//! How the actor of a service holds its state between calls.
//!
//! `&self` calls share the state between threads, so it must be `Sync`. If all methods of a contract take
//! `&mut self`, only one call uses the state at a time, and it may contain values that are not `Sync`, such
//! as a database connection or a `RefCell`.

use std::{
    any::{Any, TypeId},
    future::Ready,
};

use futures_util::future::{BoxFuture, Either};
use sync_wrapper::SyncWrapper;

/// A container for a state of type `S`. `#[qmesh::service]` chooses the implementation.
pub trait Holder<S>: Send + Sync + 'static {
    /// Wraps the state.
    fn hold(state: S) -> Self;
    /// Returns the state for a call with exclusive access.
    fn state(&mut self) -> &mut S;
}

/// Holds the state of a contract whose methods all take `&mut self`. The state need not be `Sync`.
pub struct Unshared<S>(SyncWrapper<S>);

/// The type of a service's state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StateType {
    pub(super) id: TypeId,
    /// Whether `&self` calls share the state, so that it is `Sync`.
    pub(super) is_shared: bool,
}

/// A job that has started, and its error.
pub(crate) type RunningJob<'a> = Either<Ready<Result<(), String>>, BoxFuture<'a, Result<(), String>>>;

/// A job's access to a state without its type. It points to the state itself, or to its [`Unshared`].
#[derive(Debug)]
pub enum StateRef<'a> {
    /// No other turn runs.
    Exclusive(&'a mut (dyn Any + Send)),
    /// `&self` handlers may run too.
    Shared(&'a (dyn Any + Send + Sync)),
}

const OWN_STATE: &str = "jobs run only on the state of their own service";

impl<'a> StateRef<'a> {
    pub(crate) fn into_mut<S: Send + 'static>(self) -> &'a mut S {
        let Self::Exclusive(state) = self else { unreachable!("a `&mut self` job gets the state to itself") };
        if state.is::<S>() {
            return state.downcast_mut().expect(OWN_STATE);
        }
        <Unshared<S> as Holder<S>>::state(state.downcast_mut().expect(OWN_STATE))
    }

    pub(super) fn into_ref<S: Send + 'static>(self) -> &'a S {
        match self {
            Self::Shared(state) => state.downcast_ref().expect(OWN_STATE),
            exclusive @ Self::Exclusive(_) => exclusive.into_mut(),
        }
    }
}

impl StateType {
    /// `Held` is the type in which the actor holds the state `S`.
    pub(super) fn of<S: 'static, Held: 'static>() -> Self {
        Self { id: TypeId::of::<S>(), is_shared: TypeId::of::<Held>() == TypeId::of::<S>() }
    }
}

// === impl Holder, Unshared ===

/// A `Sync` state needs no wrapper, so it is its own holder.
impl<S: Send + Sync + 'static> Holder<S> for S {
    fn hold(state: S) -> Self {
        state
    }

    fn state(&mut self) -> &mut S {
        self
    }
}

impl<S: Send + 'static> Holder<S> for Unshared<S> {
    fn hold(state: S) -> Self {
        Self(SyncWrapper::new(state))
    }

    fn state(&mut self) -> &mut S {
        self.0.get_mut()
    }
}

impl_debug!(Unshared<S>);
