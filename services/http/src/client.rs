//! Makes a call of each request to an HTTP service.

use std::{
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response,
    header::{CONTENT_LENGTH, COOKIE, EXPECT, HOST},
    request::Parts,
};
use qmesh::{
    Caller, Codec, Failure, NodeRef, Outcome, Reason,
    policy::VERSION_KEY,
    raw::{OwnError, RawAnswer, RawBody, RawError, RawMethod, RawRequest},
};
use qmesh_ingress::{
    budget::{Account, Budget},
    headers::{TIMEOUT, apply},
};
use tower::BoxError;

use crate::{
    body::{Body, INLINE_BYTES_MAX, INLINE_WAIT_MAX, Start},
    contract::{self, VERBS, is_http_service},
    headers::{self, HEAD_BYTES_MAX},
    metrics::Metrics,
    problem::{not_sent, status_of},
    telemetry::RequestLine,
    wire,
};

/// Memory reserved for each request until its response starts, apart from its head and its body.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
/// Time to wait for a body that is known to be small. After it, the body is streamed.
const SMALL_BODY_WAIT_MAX: Duration = Duration::from_secs(10);

/// A client of an HTTP service, and a `tower::Service` of requests. Clones share their channels, so keep it.
///
/// A request needs only a path. The headers `qmesh-timeout-ms`, `qmesh-key`, `qmesh-version` and `traceparent` set
/// the options of its call. If it asks for an upgrade, its body is what it sends after status 101.
#[derive(Clone, Debug)]
pub struct Client(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: NodeRef,
    service: String,
    caller: Option<Caller>,
    methods: [OnceLock<RawMethod>; VERBS.len()],
    account: Account,
    /// Without a caller, this differs from `account`, so that stalled streams leave room for small requests.
    streams: Account,
    metrics: Arc<Metrics>,
}

impl Client {
    /// Creates a client that calls `service` as this node, which is a `&Node`, a `&NodeRef` or a handler's `cx`.
    pub fn new(node: impl Into<NodeRef>, service: &str) -> Self {
        Self::calling_as(node.into(), service, None)
    }

    /// Creates a client that calls on behalf of an external client, to which the service's rules then apply too.
    pub fn on_behalf_of(node: impl Into<NodeRef>, service: &str, caller: &Caller) -> Self {
        Self::calling_as(node.into(), service, Some(caller.clone()))
    }

    fn calling_as(node: NodeRef, service: &str, caller: Option<Caller>) -> Self {
        let (budget, metrics) = (Budget::of(&node), Metrics::of(&node));
        let account = |purpose| {
            caller.as_ref().map_or_else(|| budget.account((purpose, service)), |it| budget.caller(it))
        };
        let (account, streams) = (account("http requests"), account("http streams"));
        Self(Arc::new(Shared {
            node,
            service: service.to_owned(),
            caller,
            methods: Default::default(),
            account,
            streams,
            metrics,
        }))
    }

    pub(crate) fn node(&self) -> &NodeRef {
        &self.0.node
    }

    /// Sends a request, and returns the server's response, whatever its status.
    ///
    /// # Errors
    /// There is no response. The failure's outcome says whether the request may have run.
    ///
    /// # Cancel safety
    /// Dropping the future or the response's body cancels the request.
    pub fn send<B>(&self, request: Request<B>) -> BoxFuture<'static, Result<Response<Body>, Failure>>
    where
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let (mut head, body) = request.into_parts();
        let usually_has_body = matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
        if let Some(length) = body.size_hint().exact().filter(|length| *length > 0 || usually_has_body)
            && !headers::asks_for_upgrade(&head.headers)
        {
            head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
        }
        let (client, body) = (self.clone(), Body::new(body, Reason::BadArguments));
        Box::pin(async move { client.pass(head, body).await })
    }

    /// Sends a request with the framing that it has.
    pub(crate) async fn pass(&self, head: Parts, body: Body) -> Result<Response<Body>, Failure> {
        let Shared { node, service, metrics, .. } = &*self.0;
        let mut verb = contract::verb(&head.method);
        let response = self.0.exchange(&mut verb, head, body).await;
        let status = response.as_ref().map_or_else(status_of, Response::status);
        metrics.client.count(service, verb, status, || response.is_ok() || is_http_service(node, service));
        response
    }
}

impl Shared {
    /// Replaces `verb` with the one that is called.
    async fn exchange(
        &self,
        verb: &mut usize,
        mut head: Parts,
        body: Body,
    ) -> Result<Response<Body>, Failure> {
        let Self { node, service, caller, account, streams, .. } = self;
        let (mut call, is_upgrade) = (options(&head.headers)?, headers::asks_for_upgrade(&head.headers));
        let head_bytes = normalize(&mut head, is_upgrade)?;
        *verb = contract::called_verb(&head.method, &head.headers);
        let verb = *verb;
        let (inline_bytes, wait) = match headers::content_length(&head.headers).map(usize::try_from) {
            _ if is_upgrade
                || !body.is_streamed()
                || headers::has_token(&head.headers, EXPECT, "100-continue") =>
            {
                (0, None)
            }
            Some(Ok(length @ ..=INLINE_BYTES_MAX)) => (length, Some(SMALL_BODY_WAIT_MAX)),
            Some(_) => (0, None),
            None => (INLINE_BYTES_MAX, Some(INLINE_WAIT_MAX)),
        };
        // The request exists twice: as it was read, and encoded.
        let reserved = account.reserve(REQUEST_OVERHEAD_BYTES + 2 * (head_bytes + inline_bytes));
        let _reserved = reserved.map_err(|why| not_sent(Reason::Overloaded, why.to_string()))?;
        let mut start = match wait {
            Some(wait) => {
                body.start(inline_bytes, wait).await.map_err(|why| not_sent(why.reason(), why.detail()))?
            }
            None => Start::unread(body),
        };
        call.upload = start.rest.take().map(|rest| wire::send(rest, node, streams.clone()));
        call.arguments = wire::encode_request(&head, &start);
        let method = self.methods[verb].get_or_init(|| {
            node.raw_method(service, &contract::signature(VERBS[verb]), Codec::Protobuf, caller.as_ref())
        });
        // Queries and headers often hold secrets.
        let shown = || serde_json::json!({ "method": head.method.as_str(), "path": head.uri.path() });
        let malformed = || Failure::new(Outcome::Unknown, Reason::BadReply, "the response is malformed");
        let summarize = |reply: Option<&Bytes>| {
            RequestLine(head.method.clone(), head.uri.clone()).summary(reply.and_then(wire::status))
        };
        let (reply, rest) = method.call_summarized(call, shown, summarize).await;
        let reply = match reply {
            Ok(RawAnswer { body: RawBody::Value(value), .. })
            | Err(RawError::Service(OwnError { value, .. })) => value,
            Ok(_) => return Err(malformed()),
            Err(RawError::Failed(failure)) => return Err(self.explain(failure)),
        };
        let reply = if reply.len() > REQUEST_OVERHEAD_BYTES { account.hold(reply) } else { reply };
        let rest = rest.map(|items| wire::receive(items, node, streams.clone())).transpose()?;
        wire::decode_response(reply, rest).ok_or_else(malformed)
    }

    fn explain(&self, failure: Failure) -> Failure {
        if failure.reason() == Reason::NoEndpoint {
            let detail = format!("{}; `qmesh doctor` lists the servers that are not ready", failure.detail());
            return Failure::new(failure.outcome(), Reason::NoEndpoint, detail);
        }
        if !matches!(failure.reason(), Reason::UnknownCodec | Reason::UnknownMethod | Reason::Incompatible) {
            return failure;
        }
        let detail =
            format!("{} is no HTTP service; `qmesh expose http://HOST:PORT` creates one", self.service);
        Failure::new(failure.outcome(), Reason::Incompatible, detail)
    }
}

fn options(headers: &HeaderMap) -> Result<RawRequest, Failure> {
    let mut call = RawRequest::default();
    for name in headers.keys().map(http::HeaderName::as_str) {
        if matches!(name, TIMEOUT | VERSION_KEY | "qmesh-key" | "traceparent" | "tracestate") {
            let value = || String::from_utf8(headers::joined(headers, name, ",")).ok();
            apply(&mut call, name, value).map_err(|why| not_sent(Reason::BadArguments, why))?;
        }
    }
    Ok(call)
}

/// Gives a head the form of HTTP/1.1, without hop-by-hop headers. Returns its size.
fn normalize(
    Parts { method, uri, version, headers, .. }: &mut Parts,
    is_upgrade: bool,
) -> Result<usize, Failure> {
    if *method == Method::CONNECT || !(uri.path().starts_with('/') || uri.path() == "*") {
        return Err(not_sent(
            Reason::BadArguments,
            "a request needs a path that starts with a slash; CONNECT is not supported",
        ));
    }
    let bytes = headers::size(headers) + uri.path_and_query().map_or(0, |target| target.as_str().len());
    if bytes > HEAD_BYTES_MAX {
        return Err(not_sent(Reason::TooLarge, format!("the request's head exceeds {HEAD_BYTES_MAX} bytes")));
    }
    headers::keep_end_to_end(headers, is_upgrade);
    let host = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next());
    if let Some(Ok(host)) = host.map(HeaderValue::from_str) {
        headers.insert(HOST, host);
    }
    // HTTP/2 clients split their cookies, and HTTP/1 servers read one header.
    if *version == http::Version::HTTP_2
        && headers.get_all(COOKIE).iter().nth(1).is_some()
        && let Ok(cookies) = HeaderValue::try_from(headers::joined(headers, COOKIE.as_str(), "; "))
    {
        headers.insert(COOKIE, cookies);
    }
    Ok(bytes)
}

impl<B> tower::Service<Request<B>> for Client
where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<Response<Body>, Failure>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.send(request)
    }
}
