//! Turns the panic of a handler into the failure of its actor.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll},
};

use ractor::ActorProcessingErr;

use crate::{
    call::handler_notes,
    task::{Panic, Tasks},
};

/// Polls a handler, and turns a panic into an error. The panic's message goes to the owner of `tasks` and to the
/// trace, and not into the error, which callers can see.
#[inline]
pub(super) fn poll_caught<'a, T>(
    handler: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    cx: &mut Context<'_>,
    tasks: impl FnOnce() -> &'a Tasks,
) -> Poll<Result<T, ActorProcessingErr>> {
    match catch_unwind(AssertUnwindSafe(|| handler.poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(payload) => {
            report(&*payload, tasks());
            Poll::Ready(Err(panicked()))
        }
    }
}

#[cold]
fn report(payload: &(dyn Any + Send), tasks: &Tasks) {
    let panic = Panic::of(payload);
    handler_notes::add_cause(None, panic.to_string());
    tasks.report_panic(&panic);
}

#[cold]
pub(super) fn panicked() -> ActorProcessingErr {
    "a handler panicked".into()
}
