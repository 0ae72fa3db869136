//! Plain calls that may have a stream [attached](crate::node::attachments) in each direction.

use std::{
    future::pending,
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, stream};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};

use super::{
    client::{RawRequest, read},
    method_routes::route_to_submethod,
    record::{CallRecord, names},
    streams::ReplyWithStream,
};
use crate::{
    call::{
        Failure, Outcome, Reason,
        key::CallKey,
        notes::AnswerMetadataError,
        output_gate,
        raw::{Assessment, RawAnswer, RawError},
        stream::{OnEnd, Receiver},
        submethod::is_submethod,
    },
    client::{
        Route, StreamEnd,
        balance::Affinity,
        node_of,
        outgoing::answer,
        retry::{
            attempts::{CallAttempts, Purpose},
            proxied::{Proxied, ProxyTerms, RerunBudgets},
        },
        routing::{selection::Selection, steering::Steering},
    },
    config::{CALL_TIMEOUT, deadline_after},
    contract::{Code, Status},
    node::{
        NodeInner,
        attachments::{FETCH_WAIT_MAX, Offer, TOKEN_KEY},
    },
    policy::in_force::Callers,
    service::{
        Context, RawCall, RawReply, ServedStream, Withdrawal,
        access::{admission::Admission, authorize::refusal},
    },
    task,
    telemetry::{self, CallSummary},
    wire::{frame::status, notes},
};

/// Maximum retries after an unknown outcome, unless the policy sets the retries. The call may be what crashes the
/// program behind a raw service.
const RERUNS_MAX: u8 = 2;
/// Maximum duration of a call whose attachment keeps moving.
const UPLOAD_TIME_MAX: Duration = Duration::from_hours(24);

/// A client for one plain method of a [`RawService`](crate::raw::RawService), whose calls and replies may have
/// a stream *attached*. Created by [`NodeRef::raw_method`](crate::NodeRef::raw_method).
///
/// Use it for messages that are usually small, but have no size limit. Unlike calls with streams, these calls
/// share a channel, and are retried and hedged. Both nodes must support attachments.
#[derive(Clone, Debug)]
pub struct RawMethod {
    node: Arc<NodeInner>,
    route: Arc<Route>,
    budgets: Arc<RerunBudgets>,
}

/// The result of [`RawMethod::proxy`].
#[derive(Debug)]
#[non_exhaustive]
pub struct ProxyReply {
    /// The value or the error.
    pub result: Result<RawAnswer, RawError>,
    /// The stream that the handler has attached.
    pub attachment: Option<(Receiver<Bytes>, StreamStatus)>,
    /// The instance to which the request's [session](Affinity::Instance) now belongs. A hedge, or a retry after a
    /// reply, does not move an existing one.
    pub instance: Option<u64>,
}

/// Takes the status that a proxied program reports at the end of its stream, as gRPC does in its trailers.
#[derive(Clone, Debug, Default)]
pub struct StreamStatus(Arc<OnceLock<Failure>>);

/// The attachment of a call.
struct Upload {
    offer: Offer,
    /// Since when the upload waits for the service. `None` while it waits for the caller.
    blocked_since: Arc<Mutex<Option<Instant>>>,
    /// Receives the failure of the caller's stream.
    aborted: oneshot::Receiver<Failure>,
}

impl StreamStatus {
    /// Counts the call like an error with this code, for ejection and canaries. Call it before the stream ends.
    pub fn report_error(&self, code: Code) {
        self.0.get_or_init(|| Status::new(code, "").into());
    }
}

impl RawMethod {
    pub(crate) fn new(node: &Arc<NodeInner>, route: Arc<Route>) -> Self {
        Self { node: Arc::clone(node), route, budgets: Arc::new(RerunBudgets::new(node)) }
    }

    /// Returns a client for the calls that the service will give to a [submethod](crate::Server::submethods), such as
    /// `order`. They use this client's channels, and have their own policy, retry budgets, latencies and telemetry.
    #[must_use]
    pub fn submethod(&self, name: &str) -> Self {
        Self::new(&self.node, route_to_submethod(&self.node, &self.route, name))
    }

    /// Calls the method, and returns its result with the stream that the handler has [attached](RawCall::attach).
    /// `qmesh tap` shows the result of `shown` in place of the arguments.
    ///
    /// The request's `upload` is attached, and its `method` and `download` are not read. Such a call is not
    /// hedged, and is retried only until a handler reads the upload. Its timeout starts again with each item.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call.
    pub async fn call(
        &self,
        request: RawRequest,
        shown: impl Fn() -> Value,
    ) -> (Result<RawAnswer, RawError>, Option<Receiver<Bytes>>) {
        self.call_summarized(request, shown, |_| CallSummary::new(String::new())).await
    }

    /// Like [`call`](Self::call), but traces and `qmesh tap` also show the result of `summarize`, subject to
    /// [`trace_causes`](crate::Config::trace_causes). It gets the encoded value or error, if there is one.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call.
    pub async fn call_summarized(
        &self,
        request: RawRequest,
        shown: impl Fn() -> Value,
        summarize: impl Fn(Option<&Bytes>) -> CallSummary,
    ) -> (Result<RawAnswer, RawError>, Option<Receiver<Bytes>>) {
        let ProxyReply { result, attachment, .. } = self.exchange(request, None, shown, summarize).await;
        (result, attachment.map(|(items, _)| items))
    }

    /// Like [`call_summarized`](Self::call_summarized), for a request to a program that knows nothing of the mesh:
    ///
    /// - A slow call is hedged only if the policy lists its method under `hedge`.
    /// - Retries after replies, after unknown outcomes and of calls that have not run have separate budgets.
    /// - The call waits for an instance for at most 5 s, or 10 s while a node is starting.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call.
    pub async fn proxy(
        &self,
        mut request: RawRequest,
        terms: ProxyTerms,
        shown: impl Fn() -> Value,
        summarize: impl Fn(Option<&Bytes>) -> CallSummary,
    ) -> ProxyReply {
        if request.timeout.is_none()
            && self.node.config().call_timeout == CALL_TIMEOUT
            && self.route.table(&self.node).policy_of(0).is_none_or(|it| it.defaults.timeout.is_none())
        {
            request.timeout = terms.default_timeout;
        }
        self.budgets.deposit();
        let proxied = Proxied { terms, budgets: Arc::clone(&self.budgets), instance: None };
        self.exchange(request, Some(Box::new(proxied)), shown, summarize).await
    }

    /// Applies the policy's `[[deny]]` to a submethod. An instance without it would serve the call under the method's name,
    /// and a retry after a refusal would find that instance.
    fn check_denials(&self) -> Result<(), Failure> {
        let (name, policy) = (names(&self.route), self.node.policy());
        if !(policy.has_access_rules() && is_submethod(name.method)) {
            return Ok(());
        }
        let (own, guest) = (self.node.as_caller(), self.route.spec.guest.as_ref());
        let callers = Callers { node: &own, guest };
        let denial = policy.any_denial(callers, name.service, name.method);
        let Some(denial) = denial.filter(|it| it.is_explicit() && !it.is_audited) else { return Ok(()) };
        Admission::at_node(&*self.node, callers, name.service, name.method).report_refusal();
        let mut failure =
            Failure::not_executed(Reason::Refused, refusal(&own, guest, name.service, name.method));
        failure.add(&denial.rule());
        Err(failure)
    }

    async fn exchange(
        &self,
        mut request: RawRequest,
        proxied: Option<Box<Proxied>>,
        shown: impl Fn() -> Value,
        summarize: impl Fn(Option<&Bytes>) -> CallSummary,
    ) -> ProxyReply {
        let failed = |why: Failure| ProxyReply { result: Err(why.into()), attachment: None, instance: None };
        if let Err(failure) = output_gate::open().await {
            return failed(failure);
        }
        let keyed = request.key.as_deref().map(|key| self.route.subset(Selection::Key(CallKey::new(key))));
        let (node, route) = (&self.node, keyed.map_or_else(|| Arc::clone(&self.route), Arc::new));
        let mut options = request.take_options(&route, None);
        let mut upload = request.upload.map(|items| Upload::new(node, items));
        if let Some(upload) = &upload {
            options.set_metadata(TOKEN_KEY, &upload.offer.token);
        }
        let mut record =
            CallRecord::showing(node, &route, &|| telemetry::tap_payload(&shown()), &mut options);
        let mut instance = None;
        let calling = async {
            self.check_denials()?;
            let terms = options.terms_on(node, &route, 0)?;
            let limit = options.timeout.unwrap_or_else(|| terms.default_timeout(node.config()));
            let mut attempts = CallAttempts::new(Arc::clone(node), Arc::clone(&route), terms);
            (attempts.takes_attachment, attempts.proxied) = (true, proxied);
            attempts.reruns_left =
                attempts.terms.steering().and_then(Steering::retries).is_none().then_some(RERUNS_MAX);
            route.budget.deposit();
            let arguments = request.arguments;
            let reply = match &mut upload {
                Some(upload) => Box::pin(upload.call(&mut attempts, &arguments, limit)).await,
                None => attempts.call(&arguments, &answer::untyped).await,
            };
            instance = attempts.proxied.as_ref().and_then(|it| it.instance).map(Affinity::token_of);
            let mut on_end = OnEnd(attempts.stream_end.take().map(StreamEnd::open).into_iter().collect());
            let reply = reply?;
            let Some(token) = answer::marks(&reply).and_then(|it| it.attachment) else {
                return Ok((reply, None));
            };
            let mut items = match attempts.fetched.take() {
                Some(items) => (*items).into_inner(),
                None => {
                    Box::pin(Arc::clone(node).fetch(token)).await.inspect_err(|why| on_end.run(Some(why)))?
                }
            };
            // The handler may read the upload for as long as its own stream lasts.
            let (upload, status) = (upload.take(), StreamStatus::default());
            let reported = Arc::clone(&status.0);
            items.on_end(Box::new(move |failure| {
                let is_callers_fault = upload.is_some_and(|mut upload| upload.aborted.try_recv().is_ok());
                on_end.run(failure.or_else(|| reported.get()).filter(|_| !is_callers_fault));
            }));
            Ok((reply, Some((items, status))))
        };
        let answer = calling.await;
        record.summarize(&|| summarize(answer.as_ref().ok().and_then(|(reply, _)| body_of(reply)).as_ref()));
        match record.end(answer, |(reply, _)| reply) {
            Ok((reply, attachment)) => ProxyReply {
                result: read(ReplyWithStream { reply, items: None }, &route),
                attachment,
                instance,
            },
            Err(failure) => failed(failure),
        }
    }
}

/// The encoded value or error of a reply, without its notes.
fn body_of(RawReply { status, body }: &RawReply) -> Option<Bytes> {
    let mut body = body.clone();
    let is_valid = status & status::NOTED == 0 || notes::take(&mut body).is_ok();
    is_valid.then_some(body)
}

impl Upload {
    fn new(node: &Arc<NodeInner>, mut items: Receiver<Bytes>) -> Self {
        let (blocked_since, (abort, aborted)) =
            (Arc::new(Mutex::new(Some(Instant::now()))), oneshot::channel());
        items.on_end(Box::new(|failure| drop(failure.map(|failure| abort.send(failure.clone())))));
        let (since, mut has_batch) = (Arc::clone(&blocked_since), false);
        let watched = stream::poll_fn(move |cx| {
            let polled = items.poll_next_unpin(cx);
            match (&polled, std::mem::replace(&mut has_batch, polled.is_ready())) {
                (Poll::Ready(_), _) => *since.lock() = Some(Instant::now()),
                // The items so far are written now, which may block. The next poll shows that it did not.
                (Poll::Pending, true) => cx.waker().wake_by_ref(),
                (Poll::Pending, false) => *since.lock() = None,
            }
            polled
        });
        Self { offer: node.offer(Receiver::from_stream(watched), pending().boxed()), blocked_since, aborted }
    }

    async fn call(
        &mut self,
        attempts: &mut CallAttempts,
        arguments: &Bytes,
        limit: Duration,
    ) -> Result<RawReply, Failure> {
        let deadline = attempts.deadline();
        attempts.was_repeated = true;
        loop {
            let endpoint = attempts.reach(Purpose::Call).await?;
            attempts.terms.skip_latency();
            attempts.terms.ticket_mut().into_iter().for_each(|ticket| ticket.awaits_caller = true);
            attempts.terms.set_deadline(Instant::now() + UPLOAD_TIME_MAX);
            let reply = tokio::select! {
                biased;
                Ok(failure) = &mut self.aborted => {
                    // The instance is not at fault.
                    attempts.terms.expect_no_reply();
                    return Err(failure.with_outcome(Outcome::Unknown));
                }
                reply = attempts.attempt(endpoint, arguments, &answer::untyped) => reply?,
                failure = stalled(&self.blocked_since, limit) => {
                    attempts.terms.record_attempt_end(None, Err(&failure));
                    return Err(failure);
                }
            };
            match reply {
                Some(reply) => return attempts.unless_dropped(reply),
                None if self.offer.is_fetched() => return Err(attempts.deadline_failure()),
                None => attempts.terms.set_deadline(deadline),
            }
        }
    }
}

/// Resolves when an upload has waited for the service for `limit`.
async fn stalled(blocked_since: &Mutex<Option<Instant>>, limit: Duration) -> Failure {
    loop {
        let end = deadline_after(blocked_since.lock().unwrap_or_else(Instant::now), limit);
        if end <= Instant::now() {
            return Failure::unanswered_in_time();
        }
        sleep_until(end).await;
    }
}

impl RawCall {
    /// Returns the stream that a [`RawMethod`] has attached to this call. It is fetched when it is first read.
    #[must_use]
    pub fn attachment(&self, cx: &Context) -> Option<Receiver<Bytes>> {
        let token = cx.metadata().get(TOKEN_KEY)?.to_owned();
        let items = Receiver::from_stream(node_of(cx.host()).fetch(token).try_flatten_stream());
        Some(match self.withdrawal(cx) {
            Some(withdrawal) => withdrawal.abort_stream_if_revoked(items),
            None => items,
        })
    }

    /// Attaches a stream to the value or error that the handler returns. It is dropped unless the caller fetches
    /// it within 10 s. Like any stream, it delays a drain, and is aborted if the caller loses its permission.
    ///
    /// # Errors
    /// The response has no room for another [header](Context::add_header).
    pub fn attach(&self, cx: &Context, mut items: Receiver<Bytes>) -> Result<(), AnswerMetadataError> {
        let (node, withdrawal, (reading, read)) =
            (node_of(cx.host()), self.withdrawal(cx), oneshot::channel::<()>());
        let (service, method) = (cx.service().to_owned().into(), cx.core().method_name(self.method).into());
        let drain = node.drain().track(Some(ServedStream { service, method, caller: cx.caller().clone() }));
        let cut = async move {
            match withdrawal {
                Some(withdrawal) => withdrawal.revoked_or_drained(&drain).await,
                None => drain.aborted().await,
            }
        };
        items.on_end(Box::new(|_| drop(reading)));
        let offer = node.offer(items, cut.boxed());
        cx.add_header(TOKEN_KEY, &offer.token)?;
        task::spawn_in(node.tasks(), timeout(FETCH_WAIT_MAX, read).map(|_| drop(offer)));
        Ok(())
    }

    /// Tells a [`RawMethod`] how to treat the value or error that the handler returns. Without this, it retries an
    /// idempotent call once after a server fault.
    ///
    /// # Errors
    /// The response has no room for another [header](Context::add_header).
    pub fn assess(&self, cx: &Context, assessment: Assessment) -> Result<(), AnswerMetadataError> {
        cx.add_header(Assessment::HEADER, assessment.encode())
    }

    /// `None` if the service has stopped, or is a callback.
    fn withdrawal(&self, cx: &Context) -> Option<Withdrawal> {
        let endpoint = node_of(cx.host()).endpoint_with_keys(cx.service())?;
        Arc::ptr_eq(&endpoint.core, cx.core()).then(|| endpoint.guest_withdrawal(&cx.scope, self.method))
    }
}
