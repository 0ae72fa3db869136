//! Identifies the handler or job that is waiting for a call. The called instance uses this identity to detect
//! call cycles, and to serve calls from `stopping` hooks while it rejects all other calls.

use std::{
    fmt,
    sync::{Arc, atomic::AtomicBool},
};

use crate::call::inherited;

/// The handler or job that makes a call.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    /// The address of its service or entity on the calling node (see `ServiceCore::address`).
    pub(crate) entity: u64,
    /// The entity's id on every node, or 0 for a service. It is not sent with the call.
    pub(crate) entity_id: u64,
    /// The handler's number on the calling node, or 0 if it has none.
    pub(crate) handler: u64,
    pub(crate) work: EntityWork,
    /// The `stopping` hook on whose behalf the call is made, if any. It is not sent to other nodes.
    pub(crate) stopping_hook: Option<Arc<StoppingHook>>,
}

/// A nested call's entry in the wait-for graph of the called node.
pub(crate) trait Edge: fmt::Debug + Send + Sync {
    /// The number of the handler that serves the call.
    fn number(&self) -> u64;
    /// Records that the call has left its queue, and returns its number.
    fn start(&self) -> u64;
}

/// The kind of work that an entity is running. The discriminants are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntityWork {
    /// A `&self` handler.
    Shared = 0,
    /// A `&mut self` handler, or a job (a lifecycle hook or periodic task).
    Exclusive = 1,
    StoppingHook = 2,
    /// A `&self` handler that may end without waiting for this call.
    Detachable = 3,
}

/// One run of an entity's `stopping` hook.
#[derive(Debug, Default)]
pub(crate) struct StoppingHook {
    /// Whether the entity's key is moving to another node.
    pub(crate) is_moving: bool,
    /// The length of the chain of `stopping` hooks that led to this hook during shutdown. In such a chain,
    /// each hook calls another entity and thereby activates it, so that entity's hook must run too.
    pub(crate) depth: u32,
    /// Whether one of the hook's calls was rejected for a permanent reason.
    pub(crate) is_refused: AtomicBool,
}

tokio::task_local! {
    static JOB: Waiter;
    static IS_DETACHABLE: bool;
}

/// Runs calls that a concurrent handler makes for another program. Unless `is_awaited`, the handler may end without
/// them, so that a cycle need not be a deadlock. Such a cycle fails only shortly before its deadline.
pub fn forwarded_calls<F: Future>(is_awaited: bool, calls: F) -> impl Future<Output = F::Output> {
    IS_DETACHABLE.scope(!is_awaited, calls)
}

impl Waiter {
    /// The handler or job that is being polled. A handler without a number gets it from `new_number`.
    pub(crate) fn current(new_number: &dyn Fn() -> u64) -> Option<Self> {
        let Some(handler) = inherited::handler() else {
            return JOB.try_with(Self::clone).ok();
        };
        Some(Self {
            entity: handler.at as u64,
            entity_id: handler.entity_id,
            handler: inherited::numbered(handler, new_number).number,
            work: if handler.method.exclusive {
                EntityWork::Exclusive
            } else if IS_DETACHABLE.try_get().unwrap_or(false) {
                EntityWork::Detachable
            } else {
                EntityWork::Shared
            },
            stopping_hook: None,
        })
    }

    /// Whether a handler or a job is being polled.
    #[inline]
    pub(crate) fn exists() -> bool {
        inherited::is_in_handler() || JOB.try_with(|_| ()).is_ok()
    }

    /// Like [`current`](Self::current), but only within an entity, and without assigning a number.
    pub(crate) fn current_entity() -> Option<Self> {
        Self::current(&|| 0).filter(|waiter| waiter.entity_id != 0)
    }

    /// Runs a job, and marks the calls that it makes as coming from it.
    pub(crate) fn run<T>(self, job: impl Future<Output = T>) -> impl Future<Output = T> {
        JOB.scope(self, job)
    }
}

impl EntityWork {
    /// Converts a discriminant from the wire. An unknown number maps to `Shared`, which makes the fewest
    /// assumptions.
    pub(crate) const fn of(number: u32) -> Self {
        match number {
            1 => Self::Exclusive,
            2 => Self::StoppingHook,
            3 => Self::Detachable,
            _ => Self::Shared,
        }
    }
}
