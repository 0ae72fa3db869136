//! Polls the handler of a call, and reports to telemetry if the call has failed or was slow.

use std::{
    pin::Pin,
    task::{self, Poll},
};

use ractor::ActorProcessingErr;
use tokio::time::Instant;

use crate::{
    call::inherited::Inherited,
    service::{Context, actor::panic::poll_caught},
    task::user_code,
    telemetry::Status,
};

/// Polls a handler. An error means that it has panicked.
///
/// A call with a reply ends with a clock read, whose result is returned so that what follows needs none. One-way
/// sends have no clock reads, so they only count as slow if their handler has waited.
#[inline]
pub(super) fn poll_handler(
    handler: Pin<&mut impl Future<Output = ()>>,
    cx: &mut task::Context<'_>,
    inherited: &mut Inherited,
    context: &Context,
) -> Poll<Result<Option<Instant>, ActorProcessingErr>> {
    let _running = inherited.handler().map(|handler| user_code::enter(handler.service, &handler.method.name));
    let result = task::ready!(inherited.poll(|| poll_caught(handler, cx, || &context.core().calls)));
    let ended_at = context.started_at.map(|_| Instant::now());
    let is_slow = |ended_at| context.core().telemetry.sink.is_slow(context.queued_at, ended_at);
    if inherited.may_be_notable() || ended_at.is_some_and(is_slow) {
        report_end(inherited, context, ended_at);
    }
    Poll::Ready(result.map(|()| ended_at))
}

/// Counts a failure in the history, and gives a failed or slow call without spans a late one.
#[inline(never)]
fn report_end(inherited: &Inherited, context: &Context, ended_at: Option<Instant>) {
    let Some(handler) = inherited.finished() else { return };
    let status = Status::of_handler(handler.how, handler.method.one_way, handler.notes);
    if status != Status::Ok {
        context.core().count_failure(&handler);
    }
    let is_slow =
        || context.core().telemetry.sink.is_slow(context.queued_at, ended_at.unwrap_or_else(Instant::now));
    if !handler.is_recorded && (status != Status::Ok || is_slow()) {
        context.queued_call(handler.method).store_late(&handler, status, context.started_at);
    }
}
