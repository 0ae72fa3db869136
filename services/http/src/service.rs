//! The endpoint of an HTTP service: turns a call into a request, and its response into a reply.

use std::{fmt, sync::Arc};

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header::ACCEPT};
use qmesh::{
    Code, Codec, Context, Decision, Failure, NodeRef, Outcome, Reason, Server,
    policy::VERSION_KEY,
    raw::{
        AnswerMetadata, OwnError, RawAnswer, RawBody, RawCall, RawContract, RawError, RawServer,
        RawServerError, RawService,
    },
    trace::TraceParent,
};
use qmesh_ingress::{budget::Budget, headers::TIMEOUT};

use crate::{
    body::{Body, INLINE_BYTES_MAX, INLINE_WAIT_MAX, Start},
    channels::Slot,
    contract,
    ending::Ending,
    headers::{self, EVENT_STREAM},
    metrics::Metrics,
    problem::status_of,
    telemetry::RequestLine,
    upgrade, wire,
};

/// An HTTP service, for a node to [serve](qmesh::NodeBuilder::serve).
pub type HttpServer = Server<RawContract, HttpService>;

/// The state of an [`HttpServer`].
pub struct HttpService(Arc<dyn Backend>);

/// What responds to the requests of a service.
pub(crate) trait Backend: Send + Sync + 'static {
    /// A failure may be *not executed* only if the request had no effect.
    fn respond<'a>(
        &'a self,
        node: &'a NodeRef,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, Failure>>;

    /// Runs when the service starts or restarts.
    fn start(self: Arc<Self>, _cx: &Context) {}
}

impl HttpService {
    pub(crate) fn server(name: &str, backend: Arc<dyn Backend>) -> Result<HttpServer, RawServerError> {
        let server = RawServer::new(contract::description(name), &[Codec::Protobuf], move || {
            Self(Arc::clone(&backend))
        })?;
        Ok(server.started(Self::start))
    }

    fn start(&mut self, cx: &Context) -> std::future::Ready<()> {
        Arc::clone(&self.0).start(cx);
        std::future::ready(())
    }

    /// Returns the response's status and its encoding.
    async fn exchange(&self, cx: &Context, call: RawCall) -> Result<(StatusCode, bytes::Bytes), Failure> {
        let node = cx.node_ref();
        // Use a separate account, because a gateway on this node charges the caller's for the same bodies.
        let account = || Budget::of(&node).account(("http", cx.original_caller().name()));
        let rest = call.attachment(cx).map(|items| wire::receive(items, &node, account())).transpose()?;
        let request = wire::decode_request(call.arguments.clone(), rest)
            .filter(|it| {
                contract::called_verb(it.method(), it.headers()) == call.method
                    && it.method() != Method::CONNECT
            })
            .ok_or_else(|| {
                Failure::new(Outcome::NotExecuted, Reason::BadArguments, "the request is malformed")
            })?;
        let line = RequestLine(request.method().clone(), request.uri().clone());
        line.trace_request(cx);
        let own = (contract::verb(request.method()) != call.method)
            .then(|| contract::method_name(request.method()));
        if let Some(denied) = contract::method_overrides(request.headers())
            .chain(own)
            .find(|it| cx.decide(it) == Decision::Deny)
        {
            cx.report_refusal(cx.service(), denied);
            let why = format!(
                "a header overrides the method, and the caller may not call {}/{denied}",
                cx.service()
            );
            return Err(Failure::new(Outcome::NotExecuted, Reason::Refused, why));
        }
        let (is_upgrade, is_streamed) =
            (headers::asks_for_upgrade(request.headers()), request.body().is_streamed());
        let is_stream =
            is_upgrade || is_streamed || headers::has_token(request.headers(), ACCEPT, EVENT_STREAM);
        let slot = Slot::reserve(&node, cx.caller(), &request, is_stream)?;
        let mut request = request.map(|body| slot.held_by(body));
        headers::keep_end_to_end(request.headers_mut(), is_upgrade);
        describe_call(request.headers_mut(), cx, is_streamed);
        let after_upgrade = is_upgrade.then(|| std::mem::take(request.body_mut()));

        let (head, mut body) = request.into_parts();
        let ending = Ending::of(&node, &head.method, &mut body);
        let mut response = tokio::select! {
            biased;
            response = self.0.respond(&node, Request::from_parts(head, body)) => response?,
            failure = ending.unanswered() => return Err(failure),
            never = slot.detect_long_poll() => match never {},
        };
        let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if has_switched {
            let sent = after_upgrade.ok_or_else(|| bad_response("an upgrade that was not requested"))?;
            *response.body_mut() =
                upgrade::join_server(node.clone(), hyper::upgrade::on(&mut response), sent);
        }
        let (mut head, body) = ending.apply(response).into_parts();
        if headers::has_other_coding(&head.headers) || headers::size(&head.headers) > headers::HEAD_BYTES_MAX
        {
            return Err(bad_response("an oversized head, or a transfer coding other than `chunked`"));
        }
        headers::keep_end_to_end(&mut head.headers, has_switched);
        let mut start = if has_switched || is_long(&head.headers) {
            Start::unread(body)
        } else {
            body.start(INLINE_BYTES_MAX, INLINE_WAIT_MAX).await?
        };
        if let Some(rest) = start.rest.take() {
            call.attach(cx, wire::send(slot.held_by(rest), &node, account())).map_err(bad_response)?;
        }
        line.trace_response(cx, head.status);
        Ok((head.status, wire::encode_response(&head, &start)))
    }
}

/// Adds the caller, the trace context and the options. A streamed request has no fixed deadline.
fn describe_call(headers: &mut HeaderMap, cx: &Context, is_streamed: bool) {
    let mut set = |name, value: Option<String>| {
        if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
            headers.insert(HeaderName::from_static(name), value);
        }
    };
    set("qmesh-caller", Some(cx.caller().to_string()));
    set("qmesh-on-behalf-of", cx.on_behalf_of().map(ToString::to_string));
    set("qmesh-key", Some(cx.key()).filter(|key| !key.is_empty()).map(str::to_owned));
    set(VERSION_KEY, cx.metadata().get(VERSION_KEY).map(str::to_owned));
    set(TIMEOUT, cx.remaining().filter(|_| !is_streamed).map(|time| time.as_millis().max(1).to_string()));
    let (traceparent, tracestate) = TraceParent::resumable().header_values();
    set("traceparent", traceparent);
    set("tracestate", tracestate);
}

/// Whether the head already shows that the body has to be streamed.
fn is_long(headers: &HeaderMap) -> bool {
    headers::content_length(headers).is_some_and(|length| length > INLINE_BYTES_MAX as u64)
        || headers::is_event_stream(headers)
}

fn bad_response(what: impl fmt::Display) -> Failure {
    Failure::new(Outcome::Unknown, Reason::BadReply, format!("the response cannot be passed on: {what}"))
}

/// The code of a status that fails its call. 501 and 505 are about the request, so they do not count against the
/// instance.
const fn error_code(status: StatusCode) -> Option<Code> {
    match status.as_u16() {
        501 | 505 => Some(Code::Unimplemented),
        502..=504 => Some(Code::Unavailable),
        500 | 506..600 => Some(Code::Internal),
        _ => None,
    }
}

// === impl HttpService ===

impl RawService for HttpService {
    fn route(&self, _verb: usize, request: &bytes::Bytes) -> u64 {
        wire::route(request.clone())
    }

    async fn call(&self, cx: &Context, call: RawCall) -> Result<RawAnswer, RawError> {
        let verb = call.method;
        let exchanged = self.exchange(cx, call).await;
        let status = exchanged.as_ref().map_or_else(status_of, |(status, _)| *status);
        Metrics::of(&cx.node_ref()).server.count(cx.service(), verb, status, || true);
        let (_, value) = exchanged?;
        match error_code(status) {
            None => Ok(RawBody::Value(value).into()),
            code => Err(OwnError {
                value,
                text: format!("HTTP {status}"),
                code,
                metadata: AnswerMetadata::default(),
            }
            .into()),
        }
    }
}

impl fmt::Debug for HttpService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpService").finish_non_exhaustive()
    }
}
