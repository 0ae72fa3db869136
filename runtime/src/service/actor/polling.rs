//! Polls the handler of a call, and reports its end to telemetry if that is worth a trace.

use std::{
    pin::Pin,
    task::{self, Poll},
};

use ractor::ActorProcessingErr;
use tokio::time::Instant;

use crate::{
    call::inherited::Inherited,
    service::{Context, actor::panic::poll_caught},
};

/// Polls a handler whose call has arrived at `queued_at`. An error means that it has panicked.
#[inline]
pub(super) fn poll_handler(
    handler: Pin<&mut impl Future<Output = ()>>,
    cx: &mut task::Context<'_>,
    inherited: &mut Inherited,
    context: &Context,
    queued_at: &Instant,
) -> Poll<Result<(), ActorProcessingErr>> {
    let polled = inherited.poll(|| poll_caught(handler, cx, || &context.core().calls));
    if polled.is_ready() && inherited.may_be_notable() {
        report_unrecorded(inherited, context, *queued_at);
    }
    polled
}

#[inline(never)]
fn report_unrecorded(inherited: &Inherited, context: &Context, queued_at: Instant) {
    context.core().count_end(inherited);
    if let Some(end) = inherited.unrecorded_end() {
        let mut call = context.scope.queued_call(0, end.method, &context.head().trace, queued_at, None);
        call.key = context.head().labels.key();
        call.ended_unrecorded(&end);
    }
}
