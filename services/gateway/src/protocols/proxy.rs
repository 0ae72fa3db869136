//! Published HTTP services: admits a request, and forwards it with `qmesh-http`.

mod head;

use std::{net::IpAddr, num::NonZero, sync::Arc};

use futures_util::FutureExt as _;
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{ACCEPT, UPGRADE},
};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use lru::LruCache;
use parking_lot::Mutex;
use qmesh::{Caller, Code, Failure, Outcome, Reason, identity::NodeId};
use qmesh_http::{
    AccessEntry, AccessLog, Client, ClientStream, Connection, MeshMethods, grpc_problem, is_grpc,
    method_name, problem,
};
use qmesh_ingress::{Disclosure, Named, admission::route_of};
use tokio::time::sleep;
use tokio_util::either::Either;

use self::head::Arrival;
use crate::{
    dispatch::{
        access::{RequestAuth, is_token_parameter},
        counters::{CallSlot, Slot},
        shared::Shared,
        status::Status,
    },
    http::{
        body::{self, Body, BoxError},
        origins,
        publications::{Publication, Publications},
        trusted_proxies::TrustedProxies,
        websocket,
    },
};

/// Maximum cached clients, one for each caller and service. The least recently used one is dropped.
const CLIENTS_MAX: NonZero<usize> = NonZero::new(1024).expect("it is not zero");
/// A request whose body may be larger counts as a stream.
const UNARY_BODY_BYTES_MAX: u64 = 64 << 10;
/// Maximum query parameters of a request that may hold a token, since each may cost a signature check.
const CHECKED_PARAMETERS_MAX: usize = 3;

/// The handler for published HTTP services.
pub(crate) struct Proxy {
    shared: Arc<Shared>,
    pub(crate) publications: Publications,
    trusted_proxies: TrustedProxies,
    log: Arc<AccessLog>,
    /// By service, and by the caller's id and name, because one key may have certificates for several names.
    clients: Mutex<LruCache<(String, NodeId, String), Client>>,
}

/// A client's connection to a gateway that publishes HTTP services.
pub(crate) struct Downstream {
    connection: Connection,
    address: IpAddr,
}

/// A request, until its response or its upgraded connection ends. It is counted when it is dropped.
struct Exchange {
    shared: Arc<Shared>,
    named: Named,
    service: String,
    client: Client,
    methods: MeshMethods,
    /// The status code to count. `None` is success.
    code: Mutex<Option<Code>>,
    slots: Mutex<Slots>,
}

/// What an exchange holds of the gateway's limits.
#[derive(Default)]
struct Slots {
    call: Option<CallSlot>,
    stream: Option<Slot>,
    websocket: Option<Slot>,
}

impl Proxy {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        publications: Publications,
        trusted_proxies: TrustedProxies,
    ) -> Self {
        let (log, clients) = (AccessLog::of(&shared.node), Mutex::new(LruCache::new(CLIENTS_MAX)));
        Self { shared: Arc::clone(shared), publications, trusted_proxies, log, clients }
    }

    /// Wraps a stream as [`Connection::new`] does, unless nothing is published.
    pub(crate) fn accept<S>(
        &self,
        stream: S,
        address: IpAddr,
        reset_on_close: fn(&S),
    ) -> (Option<Downstream>, Either<S, ClientStream<S>>) {
        if self.publications.is_empty() {
            return (None, Either::Left(stream));
        }
        let (connection, stream) = Connection::new(stream, reset_on_close);
        (Some(Downstream { connection, address: address.to_canonical() }), Either::Right(stream))
    }

    /// Serves one request. Dropping the future or the response body cancels it. For an allowed `origin`, the gateway
    /// answers CORS if the service does not.
    pub(crate) async fn serve(
        &self,
        Downstream { connection, address }: &Downstream,
        publication: &Publication,
        auth: RequestAuth,
        origin: Option<HeaderValue>,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        let arrival = Arrival {
            client: self.trusted_proxies.client(*address, request.headers()),
            is_plaintext: auth.peer.is_plaintext,
            is_from_trusted_proxy: self.trusted_proxies.contain(*address),
        };
        let entry = self.log.begin(&self.shared.node, &request, Some(arrival.client));
        if let Some(entry) = &entry {
            entry.set_service(&publication.service);
            request.extensions_mut().insert(entry.clone());
        }
        if let Some(prefix) = publication.prefix() {
            head::strip_prefix(request.uri_mut(), prefix);
        }
        let preflight = origin.as_ref().and_then(|_| origins::preflight(&request));
        let mut response =
            if preflight.is_none() || self.may_preflight(&publication.service, &auth, &mut request).await {
                self.pass(connection, publication, auth, arrival, request).await
            } else {
                body::empty(StatusCode::NO_CONTENT)
            };
        if let Some(origin) = origin.filter(|_| !origins::has_own_rules(&response, preflight.is_some())) {
            response = preflight.unwrap_or(response);
            origins::add_cors_headers(origin, response.headers_mut());
        }
        let Some(entry) = entry else { return response };
        entry.set_response(response.status(), response.headers());
        response.map(|body| body.inspect_frame(move |frame| entry.add_frame(frame)).boxed_unsync())
    }

    /// Whether the rules let a preflight reach the service. It has no token, so a refusal is nothing to report.
    async fn may_preflight(
        &self,
        service: &str,
        auth: &RequestAuth,
        request: &mut Request<Incoming>,
    ) -> bool {
        let Ok(Named { caller, .. }) = self.shared.identify(&auth.peer) else { return false };
        let is_allowed = |method: &str| self.shared.allows_named(&caller, service, method);
        self.client(service, &caller).restrict(request, is_allowed).await.iter().all(is_allowed)
    }

    async fn pass(
        &self,
        connection: &Connection,
        publication: &Publication,
        mut auth: RequestAuth,
        arrival: Arrival,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        let render = if is_grpc(request.headers()) { grpc_problem } else { problem };
        let failed = |failure| render(&failure).map(|body| body.map_err(BoxError::from).boxed_unsync());
        if let Err(failure) = connection.check(&request) {
            self.shared.counters.count_refused_request();
            return failed(failure);
        }
        // If the gateway asks for no proof, a bearer token is the application's.
        let owns_tokens = self.shared.callers.asks_for_proof();
        auth.authorization.take_if(|_| !owns_tokens);
        let exchange = match self.admit(&publication.service, &auth, &mut request).await {
            Ok(exchange) => Arc::new(exchange),
            Err(status) => {
                body::discard(request.into_body()).await;
                return status.problem();
            }
        };
        head::set_authorization(request.headers_mut(), owns_tokens);
        head::limit_timeout(request.headers_mut(), self.shared.limits.call_time);
        head::set_forwarded(&mut request, arrival, publication.prefix());
        let forwarded = Box::pin(exchange.forward(connection, request)).await;
        forwarded.unwrap_or_else(|failure| failed(exchange.fail(failure)))
    }

    async fn admit(
        &self,
        service: &str,
        auth: &RequestAuth,
        request: &mut Request<Incoming>,
    ) -> Result<Exchange, Status> {
        let named = self.shared.authenticate(auth, None).await?;
        if let Some(entry) = request.extensions().get::<AccessEntry>() {
            entry.set_caller(&named.caller);
        }
        if !self.shared.catalog.has_endpoint(service) {
            // This waits only while the node still discovers its peers.
            let _checked_below = self.shared.catalog.service(service).await;
        }
        let client = self.client(service, &named.caller);
        let exchange = Exchange {
            methods: client
                .restrict(request, |method| self.shared.allows_named(&named.caller, service, method))
                .await,
            named,
            shared: Arc::clone(&self.shared),
            service: service.to_owned(),
            client,
            code: Mutex::new(Some(Code::Cancelled)),
            slots: Mutex::default(),
        };
        let admitted = exchange.check(request).and_then(|()| exchange.reserve(request));
        admitted.inspect_err(|status| *exchange.code.lock() = Some(status.code)).map(|()| exchange)
    }

    fn client(&self, service: &str, caller: &Caller) -> Client {
        let key = (service.to_owned(), caller.id(), caller.to_string());
        self.clients
            .lock()
            .get_or_insert(key, || Client::on_behalf_of(self.shared.node.clone(), service, caller))
            .clone()
    }
}

// === impl Exchange ===

impl Exchange {
    fn check(&self, request: &Request<Incoming>) -> Result<(), Status> {
        let Self { shared, named, service, methods, .. } = self;
        // Without an instance, the request's route is unknown, and so is the rule for it.
        shared.check_offered(service)?;
        methods.iter().try_for_each(|method| shared.check_rules(&named.caller, service, method))?;
        let parameters = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        let mut tokens = parameters.filter(|(name, _)| is_token_parameter(name)).enumerate();
        if tokens.any(|(index, (_, token))| {
            index >= CHECKED_PARAMETERS_MAX || shared.callers.name(None, Some(&token)).is_ok()
        }) {
            return Err(Status::token_in_url());
        }
        Ok(())
    }

    /// Reserves what the request is known to need, so that a limit rejects it before it runs.
    fn reserve(&self, request: &Request<Incoming>) -> Result<(), Status> {
        let (headers, mut slots) = (request.headers(), self.slots.lock());
        // Some clients offer h2c with every request, and never get it.
        if headers.get_all(UPGRADE).iter().any(|protocol| protocol != "h2c") {
            slots.websocket = Some(websocket::reserve(&self.shared)?);
        }
        if slots.websocket.is_some()
            || request.body().size_hint().upper().is_none_or(|bytes| bytes > UNARY_BODY_BYTES_MAX)
            || headers.get(ACCEPT).is_some_and(|wanted| wanted == "text/event-stream")
        {
            slots.stream = Some(self.shared.reserve_stream(&self.named.caller)?);
        } else {
            let names = route_of(request.uri().path());
            slots.call = Some(
                self.shared
                    .reserve_call(names.chain([self.service.as_str(), method_name(request.method())]))?,
            );
        }
        Ok(())
    }

    async fn forward(
        self: &Arc<Self>,
        connection: &Connection,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Failure> {
        let response = tokio::select! {
            biased;
            response = connection.forward(&self.client, request, Arc::clone(self).cut()) => response,
            failure = Arc::clone(self).cut() => return Err(failure),
            // A slow request must not keep a slot that all callers share.
            Err(failure) = sleep(self.shared.limits.body_time).map(|()| self.count_as_stream()) => return Err(failure),
        };
        let mut response = response.map_err(|failure| Disclosure::of(&self.shared.node).failure(failure))?;
        *self.code.lock() = response.status().is_server_error().then_some(Code::Internal);
        let mut slots = self.slots.lock();
        slots.call = None;
        slots.websocket.take_if(|_| response.status() != StatusCode::SWITCHING_PROTOCOLS);
        drop(slots);
        // Only an exchange that streams still holds its `cut`.
        if Arc::strong_count(self) > 1 {
            self.count_as_stream()?;
        }
        response.extensions_mut().insert(self.shared.memory.account(&self.named.caller));
        let this = Arc::clone(self);
        Ok(response
            .map(|body| body.map_err(move |failure| BoxError::from(this.fail(failure))).boxed_unsync()))
    }

    fn count_as_stream(&self) -> Result<(), Failure> {
        let mut slots = self.slots.lock();
        slots.call = None;
        if slots.stream.is_none() {
            let reserved = self.shared.reserve_stream(&self.named.caller);
            slots.stream =
                Some(reserved.map_err(|why| Failure::new(Outcome::Unknown, Reason::Overloaded, why.text))?);
        }
        Ok(())
    }

    /// Resolves when the exchange must be aborted. An upgraded connection would otherwise outlive its port.
    async fn cut(self: Arc<Self>) -> Failure {
        let (Self { shared, named, service, methods, .. }, validity) = (&*self, self.named.validity());
        let method = methods.iter().next().unwrap_or_default();
        let aborted =
            shared.closed.run_until_cancelled(shared.abort_reason(&named.caller, &validity, service, method));
        let closed = || Failure::new(Outcome::Unknown, Reason::Unavailable, "the gateway has closed");
        self.fail(aborted.await.unwrap_or_else(closed))
    }

    fn fail(&self, failure: Failure) -> Failure {
        *self.code.lock() = Some(Status::from(failure.clone()).code);
        failure
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.shared.counters.count_call(*self.code.get_mut());
    }
}
