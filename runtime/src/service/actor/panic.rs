//! Turns the panic of a handler into the failure of its actor.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll},
};

use ractor::ActorProcessingErr;

use crate::task::Tasks;

/// Polls a handler, and turns a panic into an error. The panic's message goes to the owner of `tasks`, and not into
/// the error, which callers can see.
#[inline]
pub(super) fn poll_caught<'a, T>(
    handler: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    cx: &mut Context<'_>,
    tasks: impl FnOnce() -> &'a Tasks,
) -> Poll<Result<T, ActorProcessingErr>> {
    match catch_unwind(AssertUnwindSafe(|| handler.poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(payload) => {
            tasks().report_panic(&*payload);
            Poll::Ready(Err(panicked()))
        }
    }
}

#[cold]
pub(in crate::service) fn panicked() -> ActorProcessingErr {
    "a handler panicked".into()
}
