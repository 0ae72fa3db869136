//! Makes a call of each request to an HTTP service.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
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
use parking_lot::Mutex;
use qmesh::{
    Caller, Codec, Failure, NodeRef, Outcome, Reason,
    policy::VERSION_KEY,
    raw::{OwnError, ProxyReply, ProxyTerms, RawAnswer, RawBody, RawError, RawMethod, RawRequest},
};
use qmesh_ingress::{
    budget::{Account, Budget},
    headers::{GRPC_TIMEOUT, TIMEOUT, apply, parse_grpc_timeout},
};
use tower::BoxError;

use crate::{
    access_log::AccessEntry,
    body::{Body, INLINE_BYTES_MAX, INLINE_WAIT_MAX, Start},
    contract::{self, VERBS, is_http_service},
    headers::{self, HEAD_BYTES_MAX},
    metrics::Metrics,
    problem::{not_sent, status_of},
    routes::{
        MeshMethod, Reach, Table,
        directory::{Follower, Tables},
    },
    sticky::{Origin, SessionFaults},
    telemetry::RequestLine,
    wire::{self, Cleared},
};

/// Memory reserved for each request until its response starts, apart from its head and its body.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
/// Time to wait for a body that is known to be small. After it, the body is streamed.
const SMALL_BODY_WAIT_MAX: Duration = Duration::from_secs(10);
/// The default time in which a response must start, as in nginx.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum routes for which a client keeps its budgets and its choice of instances. Beyond it, it starts over.
const KEPT_ROUTES_MAX: usize = 512;

/// A client of an HTTP service, and a `tower::Service` of requests. Clones share their channels, so keep it.
///
/// A request needs only a path. The headers `qmesh-timeout-ms`, `grpc-timeout`, `qmesh-key`, `qmesh-version` and
/// `traceparent` set the options of its call. If it asks for an upgrade, its body is what it sends after status 101.
#[derive(Clone, Debug)]
pub struct Client(Arc<Shared>);

/// The methods that a request may reach, as rules name them: `get`, or `get:order` for a route. There are several if
/// a header or the spelling of the path may mislead a server.
#[derive(Clone, Debug)]
pub struct MeshMethods(Vec<Arc<str>>);

#[derive(Debug)]
struct Shared {
    node: NodeRef,
    service: String,
    caller: Option<Caller>,
    tables: Follower,
    /// By their names in rules.
    methods: Mutex<BTreeMap<Arc<str>, RawMethod>>,
    account: Account,
    /// Without a caller, this differs from `account`, so that stalled streams leave room for small requests.
    streams: Account,
    metrics: Arc<Metrics>,
}

/// A request that is ready to be encoded.
struct Outgoing<'a> {
    head: &'a Parts,
    head_bytes: usize,
    body: Body,
    call: RawRequest,
    is_upgrade: bool,
}

struct Answered {
    response: Response<Body>,
    /// The instance of the request's session.
    instance: Option<u64>,
    /// Whether the status is one that fails.
    has_failed: bool,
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
            tables: Follower::default(),
            methods: Mutex::default(),
            account,
            streams,
            metrics,
        }))
    }

    pub(crate) fn node(&self) -> &NodeRef {
        &self.0.node
    }

    /// Applies a proxy's own rules. Returns the methods that decide on a request, all of which those rules must allow. An
    /// instance refuses the request if it would reach a method there that was not checked.
    ///
    /// Instances may differ in their routes. Those that have a route for the request decide, and one of them suffices.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn restrict<B>(
        &self,
        request: &mut Request<B>,
        is_allowed: impl Fn(&str) -> bool,
    ) -> MeshMethods {
        let tables = self.0.tables.tables(&self.0.node, &self.0.service).await;
        let verb = contract::called_verb(request.method(), request.headers());
        let (mut routed, mut plain) = (Vec::new(), Vec::new());
        for table in &tables.all {
            let reach = reach_in(table, verb, request.method(), request.uri().path(), request.headers());
            let names = Vec::from_iter(reach.all().map(|number| Arc::clone(&table.methods[number].name)));
            if reach.all().any(|number| number >= VERBS.len()) { &mut routed } else { &mut plain }
                .push(names);
        }
        let is_cleared = |names: &Vec<Arc<str>>| names.iter().all(|name| is_allowed(name));
        if routed.len() > 1 && routed.iter().any(is_cleared) {
            routed.retain(is_cleared);
        }
        if let Some(entry) = request.extensions().get::<AccessEntry>() {
            entry.set_route(routed.iter().flatten().find_map(|name| Some(name.split_once(':')?.1)));
        }
        request.extensions_mut().insert(Cleared([routed.concat(), plain.concat()].concat().join(" ")));
        MeshMethods(if routed.is_empty() { plain } else { routed }.concat())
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
        Box::pin(async move { client.pass(head, body, None).await })
    }

    /// Sends a request from `peer` with the framing that it has.
    pub(crate) async fn pass(
        &self,
        mut head: Parts,
        body: Body,
        peer: Option<IpAddr>,
    ) -> Result<Response<Body>, Failure> {
        let Shared { node, service, metrics, tables, .. } = &*self.0;
        let tables = tables.tables(node, service).await;
        let (call, is_upgrade) = (options(&head.headers), headers::asks_for_upgrade(&head.headers));
        let head_bytes = normalize(&mut head, is_upgrade);
        let (method, mut terms) = plan(&tables, &head);
        if let Some(entry) = head.extensions.get::<AccessEntry>() {
            entry.set_service(service);
            entry.set_route(method.route());
        }
        let sticky = tables.all.iter().find_map(|table| table.profile.sticky.as_ref());
        let session = sticky.map(|sticky| {
            let session = sticky.read(service, &head.headers, Origin { node: node.name(), peer });
            let (faults, path) =
                (node.extension(SessionFaults::default), SessionFaults::path_of(service, &head));
            (terms.affinity, terms.excuses_fault) = (session.affinity, faults.excuses(path, session.id));
            (session, faults, path)
        });
        let exchanging = async {
            let request = Outgoing { head: &head, head_bytes: head_bytes?, body, call: call?, is_upgrade };
            let Answered { mut response, instance, has_failed } =
                self.0.exchange(method, terms, request).await?;
            if let Some(((session, faults, path), instance)) = session.zip(instance) {
                faults.record(path, session.id, has_failed);
                session.keep_at(instance, node, response.headers_mut());
            }
            Ok(response)
        };
        let response = exchanging.await;
        let status = response.as_ref().map_or_else(status_of, Response::status);
        metrics
            .client
            .count(service, &method.name, status, || response.is_ok() || is_http_service(node, service));
        response
    }
}

impl MeshMethods {
    /// Their names. The first is the one that the request calls.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|name| &**name)
    }
}

/// Returns the method that a request calls. It may run twice only if all instances say so.
fn plan<'a>(tables: &'a Tables, head: &Parts) -> (&'a MeshMethod, ProxyTerms) {
    let verb = contract::called_verb(&head.method, &head.headers);
    let (mut method, mut terms) = (None, ProxyTerms::default());
    terms.is_idempotent = tables.is_complete;
    for table in &tables.all {
        let reach = reach_in(table, verb, &head.method, head.uri.path(), &head.headers);
        method.get_or_insert_with(|| &table.methods[reach.method]);
        terms.is_idempotent &= table.is_idempotent(&reach);
    }
    terms.default_timeout = Some(RESPONSE_TIME_MAX);
    (method.expect("there is always a table"), terms)
}

/// An instance refuses a request with too many spellings, so the verb can stand for it.
fn reach_in(table: &Table, verb: usize, method: &Method, path: &str, headers: &HeaderMap) -> Reach {
    table.reach(verb, method, path, headers).unwrap_or(Reach { method: verb, others: Vec::new() })
}

impl Shared {
    fn raw_method(&self, method: &MeshMethod) -> RawMethod {
        let mut methods = self.methods.lock();
        if let Some(known) = methods.get(&method.name) {
            return known.clone();
        }
        if methods.len() >= KEPT_ROUTES_MAX {
            methods.retain(|name, _| VERBS.contains(&&**name));
        }
        let (Self { node, service, caller, .. }, verb) = (self, VERBS[method.verb]);
        let new = || node.raw_method(service, &contract::signature(verb), Codec::Protobuf, caller.as_ref());
        let parent = methods.entry(verb.into()).or_insert_with(new).clone();
        match method.route() {
            Some(route) => {
                methods.entry(Arc::clone(&method.name)).or_insert_with(|| parent.submethod(route)).clone()
            }
            None => parent,
        }
    }

    async fn exchange(
        &self,
        method: &MeshMethod,
        terms: ProxyTerms,
        Outgoing { head, head_bytes, body, mut call, is_upgrade }: Outgoing<'_>,
    ) -> Result<Answered, Failure> {
        let Self { node, account, streams, .. } = self;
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
        call.arguments = wire::encode_request(head, &start);
        // Queries and headers often hold secrets.
        let shown = || serde_json::json!({ "method": head.method.as_str(), "path": head.uri.path() });
        let malformed = || Failure::new(Outcome::Unknown, Reason::BadReply, "the response is malformed");
        let summarize = |reply: Option<&Bytes>| {
            RequestLine(head.method.clone(), head.uri.clone()).summary(reply.and_then(wire::status))
        };
        let ProxyReply { result, attachment, instance, .. } =
            self.raw_method(method).proxy(call, terms, shown, summarize).await;
        let has_failed = result.is_err();
        let reply = match result {
            Ok(RawAnswer { body: RawBody::Value(value), .. })
            | Err(RawError::Service(OwnError { value, .. })) => value,
            Ok(_) => return Err(malformed()),
            Err(RawError::Failed(failure)) => return Err(self.explain(failure)),
        };
        let reply = if reply.len() > REQUEST_OVERHEAD_BYTES { account.hold(reply) } else { reply };
        let rest =
            attachment.map(|(items, status)| wire::receive(items, Some(status), node, streams.clone()));
        let response = wire::decode_response(reply, rest.transpose()?).ok_or_else(malformed)?;
        Ok(Answered { response, instance, has_failed })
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
    // The server reports an invalid value.
    let grpc_timeout = headers.get(GRPC_TIMEOUT).and_then(|it| parse_grpc_timeout(it.as_bytes()));
    call.timeout = call.timeout.into_iter().chain(grpc_timeout).min();
    Ok(call)
}

/// Gives a head the form of HTTP/1.1, without hop-by-hop headers. Returns its size.
pub(crate) fn normalize(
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
