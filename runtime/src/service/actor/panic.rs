//! Turns the panic of a handler into the failure of its actor.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll},
};

use ractor::ActorProcessingErr;

/// Polls a handler, and turns a panic into an error.
#[inline]
pub(super) fn poll_caught<T>(
    handler: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    cx: &mut Context<'_>,
) -> Poll<Result<T, ActorProcessingErr>> {
    match catch_unwind(AssertUnwindSafe(|| handler.poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(_panic) => Poll::Ready(Err(panicked())),
    }
}

#[cold]
pub(in crate::service) fn panicked() -> ActorProcessingErr {
    "a handler panicked".into()
}
