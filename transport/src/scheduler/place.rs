//! Lets the sockets and timers of a session task follow it between the program's runtime and the node runtime.
//!
//! Only the workers of a runtime wait for its sockets and timers. So each of them notes where it is registered, and
//! registers again when the other runtime polls it. Outside a stall, its events therefore cross no thread.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    runtime::Handle,
    time::{Instant, Sleep, sleep_until},
};

use super::node_runtime::is_node_thread;

/// The runtime with which something is registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Program,
    Node,
}

/// A timer that fires on the runtime that has polled it last.
#[derive(Debug)]
pub(crate) struct Timer {
    sleep: Pin<Box<Sleep>>,
    place: Place,
}

impl Place {
    #[inline]
    pub(crate) fn current() -> Self {
        if is_node_thread() { Self::Node } else { Self::Program }
    }

    /// Becomes the current place. Returns whether it has changed, in which case the caller must register again.
    #[inline]
    pub(crate) fn follow(&mut self) -> bool {
        let current = Self::current();
        let has_changed = *self != current && Handle::try_current().is_ok();
        if has_changed {
            *self = current;
        }
        has_changed
    }
}

impl Timer {
    pub(crate) fn at(deadline: Instant) -> Self {
        Self { sleep: Box::pin(sleep_until(deadline)), place: Place::current() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.sleep.deadline()
    }

    pub(crate) fn reset(&mut self, deadline: Instant) {
        self.sleep.as_mut().reset(deadline);
    }

    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.place.follow() {
            self.sleep = Box::pin(sleep_until(self.deadline()));
        }
        self.sleep.as_mut().poll(cx)
    }
}
