//! A streaming call: converts its items, and aborts it if the caller is no longer authorized or blocks other
//! calls.

use std::{
    future::pending,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use qmesh::{
    Caller, Code, Failure, HumanDuration, Outcome, Reason, Receiver,
    raw::{RawAnswer, RawBody, RawRequest},
};
use qmesh_ingress::{
    Disclosure, Validity,
    budget::backlog::{Backlog, OnAbort},
    open_ended::OpenEnded,
};
use qmesh_schema::Method;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    conversion::{Conversion, Target},
    meter::StreamMeter,
};
use crate::dispatch::{
    catalog::Service, counters::Slot, limits::Limits, metadata::LateTrailers, shared::Shared, status::Status,
};

/// State shared by the streams of one call.
pub(super) struct Streams {
    pub(super) shared: Arc<Shared>,
    pub(super) caller: Caller,
    pub(super) validity: Validity,
    pub(super) service: Arc<Service>,
    pub(super) method: Method,
    pub(super) conversion: Conversion,
}

/// The reason an upload failed. It is reported to the caller regardless of the handler's result.
type UploadFailure = Arc<OnceLock<Failure>>;

/// A response stream.
struct Download {
    call: Arc<Streams>,
    /// `None` once finished, so that holding the stream does not keep the call alive.
    running: Option<Running>,
    upload_failure: UploadFailure,
}

/// The state of a response stream that has not finished.
struct Running {
    items: Receiver<Bytes>,
    abort_reason: BoxFuture<'static, Failure>,
    _reservation: Slot,
}

impl Streams {
    pub(super) async fn call(
        self,
        mut request: RawRequest,
        trailers: Option<LateTrailers>,
    ) -> Result<RawAnswer, Status> {
        let reservation = self.shared.reserve_stream(&self.caller)?;
        let (shared, account) =
            (Arc::clone(&self.shared), self.shared.memory.account(&self.caller).lasting());
        let mut memory = shared.memory.reserve_call(&self.caller, self.service.contract.name(), &request)?;
        let responded = CancellationToken::new();
        if self.may_block_other_calls() {
            request.upload = request.upload.map(|items| self.limit_upload_time(items, responded.clone()));
        }
        let (call, upload_failure) = (Arc::new(self), UploadFailure::default());
        let mut abort_reason = Arc::clone(&call).abort_reason().boxed();
        let mut meter = StreamMeter::new(Arc::clone(&memory.answer), account.clone(), trailers);
        let open_ended = OpenEnded::new(shared.node.clone());
        if let Some(items) = request.upload.take() {
            let items = Arc::clone(&call).upload(open_ended.upload(items), Arc::clone(&upload_failure));
            let on_abort = abort_with_upload(&upload_failure, &mut abort_reason);
            meter.on_abort = Some(on_abort.clone());
            let backlog = Backlog::upload(items, &shared.node, account.clone(), Some(on_abort));
            request.upload = Some(Receiver::from_stream(backlog));
        }
        let target = call.target();
        let response = tokio::select! {
            biased;
            response = call.conversion.send(&target, request, Arc::new(meter)) => response,
            failure = &mut abort_reason => return Err(failure.into()),
        };
        responded.cancel();
        let mut response = call.conversion.response(&target, response, &mut memory);
        if let Ok(RawAnswer { body: RawBody::Items(items), .. }) = &mut response {
            let running = Running {
                items: open_ended.download(std::mem::replace(items, Receiver::of([]))),
                abort_reason,
                _reservation: reservation,
            };
            let download = Receiver::from_stream(Download { call, running: Some(running), upload_failure });
            *items = Receiver::from_stream(Backlog::download(download, &shared.node, account)?);
        } else if let Some(failure) = upload_failure.get() {
            return Err(failure.clone().into());
        }
        memory.admit(response)
    }

    fn target(&self) -> Target<'_> {
        Target { shared: &self.shared, caller: &self.caller, service: &self.service, method: &self.method }
    }

    /// Whether the handler may block other calls while it reads the upload. This is the case if the service
    /// has any `&mut self` method. Such a method runs exclusively, so a call to it waits until all running
    /// handlers have finished, including `&self` handlers.
    fn may_block_other_calls(&self) -> bool {
        self.method.upload
            && self.service.contract.description().methods.iter().any(|method| method.exclusive)
    }

    /// Aborts an upload that is idle or runs too long before the handler responds. Cancelling the call is not
    /// enough, because a `&mut self` handler would keep running. The time limits no longer apply once
    /// `responded` is cancelled.
    fn limit_upload_time(&self, items: Receiver<Bytes>, responded: CancellationToken) -> Receiver<Bytes> {
        let Limits { idle_time, call_time, .. } = self.shared.limits;
        let deadline = Instant::now() + call_time;
        let next = move |(mut items, responded): (Receiver<Bytes>, CancellationToken)| async move {
            let item = tokio::select! {
                biased;
                Some(()) = responded.run_until_cancelled(sleep_until(deadline)) => {
                    let text = format!("the upload has blocked other calls for {}", HumanDuration(call_time));
                    Err(Failure::new(Outcome::Unknown, Reason::DeadlineExceeded, text))
                }
                item = items.recv() => item,
                Some(()) = responded.run_until_cancelled(sleep(idle_time)) => {
                    let text = format!("the upload was idle for {}", HumanDuration(idle_time));
                    Err(Failure::new(Outcome::Unknown, Reason::Idle, text))
                }
            };
            item.map(|item| item.map(|item| (item, (items, responded))))
        };
        Receiver::from_stream(stream::try_unfold((items, responded), next))
    }

    fn upload(self: Arc<Self>, items: Receiver<Bytes>, failed: UploadFailure) -> Receiver<Bytes> {
        Receiver::from_stream(items.enumerate().map(move |(index, item)| {
            let item = item.and_then(|item| self.to_mesh(index + 1, &item));
            item.map_err(|failure| failed.get_or_init(|| with_unknown_outcome(failure)).clone())
        }))
    }

    fn to_mesh(&self, number: usize, item: &Bytes) -> Result<Bytes, Failure> {
        let bytes_max = self.shared.limits.message_bytes_max;
        if item.len() > bytes_max {
            let text = format!("item {number} has more than {bytes_max} bytes");
            return Err(Failure::new(Outcome::Unknown, Reason::TooLarge, text));
        }
        self.conversion.upload_item(&self.target(), number, item)
    }

    async fn abort_reason(self: Arc<Self>) -> Failure {
        let Self { shared, caller, validity, service, method, .. } = &*self;
        shared.abort_reason(caller, validity, service.contract.name(), &method.name).await
    }
}

/// Returns the handle that fails an upload whose backlog does not fit. It also resolves `abort_reason`,
/// because a handler that is not reading would not notice.
fn abort_with_upload(failed: &UploadFailure, abort_reason: &mut BoxFuture<'static, Failure>) -> OnAbort {
    let (tx, mut rx) = mpsc::channel(1);
    let other_reason = std::mem::replace(abort_reason, pending().boxed());
    *abort_reason = Box::pin(async move {
        tokio::select! {
            biased;
            Some(failure) = rx.recv() => failure,
            failure = other_reason => failure,
        }
    });
    OnAbort { failed: Arc::clone(failed), tx }
}

/// Changes a failure's outcome to *unknown*, because the call has started. Suppose that the handler made a
/// nested call that was *not sent*, and failed its stream with that error. Without this change, the caller
/// would read *not sent* as the outcome of its own call.
fn with_unknown_outcome(failure: Failure) -> Failure {
    if failure.outcome() == Outcome::Unknown || failure.code().is_some() {
        return failure;
    }
    Failure::new(Outcome::Unknown, failure.reason(), failure.detail())
}

// === impl Download ===

impl Stream for Download {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { call, running: state, upload_failure } = &mut *self;
        let Some(running) = state else { return Poll::Ready(None) };
        let next = match running.abort_reason.poll_unpin(cx) {
            Poll::Ready(failure) => Err(failure),
            Poll::Pending => ready!(running.items.poll_recv(cx))
                .map_err(|failure| Disclosure::of(&call.shared.node).failure(failure)),
        };
        let convert = |item| call.conversion.download_item(&call.target(), &item);
        let failure = match next.and_then(|item| item.map(convert).transpose()) {
            Ok(Some(item)) => return Poll::Ready(Some(Ok(item))),
            ended => upload_failure.get().cloned().or_else(|| ended.err().map(with_unknown_outcome)),
        };
        *state = None;
        call.shared.counters.count_call(failure.clone().map(|failure| Status::from(failure).code));
        Poll::Ready(failure.map(Err))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if self.running.is_some() {
            self.call.shared.counters.count_call(Some(Code::Cancelled));
        }
    }
}
