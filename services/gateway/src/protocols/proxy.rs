//! Published HTTP services: admits a request, and forwards it with `qmesh-http`.

mod head;

use std::{net::IpAddr, num::NonZero, sync::Arc};

use futures_util::FutureExt as _;
use http::{
    Request, Response, StatusCode,
    header::{ACCEPT, UPGRADE},
};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use lru::LruCache;
use parking_lot::Mutex;
use qmesh::{Caller, Code, Failure, NodeId, Outcome, Reason};
use qmesh_http::{Client, ClientStream, Connection, method_name, method_overrides, problem};
use qmesh_ingress::{Disclosure, Named, admission::route_of};
use tokio::time::sleep;
use tokio_util::either::Either;

use crate::{
    dispatch::{
        access::{RequestAuth, is_token_parameter},
        counters::{CallSlot, Slot},
        shared::Shared,
        status::Status,
    },
    http::{
        body::{self, Body, BoxError},
        publications::{Publication, Publications},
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
    method: &'static str,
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
    pub(crate) fn new(shared: &Arc<Shared>, publications: Publications) -> Self {
        Self { shared: Arc::clone(shared), publications, clients: Mutex::new(LruCache::new(CLIENTS_MAX)) }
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

    /// Serves one request. Dropping the future or the response body cancels it.
    pub(crate) async fn serve(
        &self,
        Downstream { connection, address }: &Downstream,
        publication: &Publication,
        mut auth: RequestAuth,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        let failed = |failure| problem(&failure).map(|body| body.map_err(BoxError::from).boxed_unsync());
        if let Err(failure) = connection.check(&request) {
            self.shared.counters.count_refused_request();
            return failed(failure);
        }
        // If the gateway asks for no proof, a bearer token is the application's.
        let owns_tokens = self.shared.callers.asks_for_proof();
        auth.authorization.take_if(|_| !owns_tokens);
        let exchange = match self.admit(&publication.service, &auth, &request).await {
            Ok(exchange) => Arc::new(exchange),
            Err(status) => {
                body::discard(request.into_body()).await;
                return status.problem();
            }
        };
        head::set_authorization(request.headers_mut(), owns_tokens);
        head::limit_timeout(request.headers_mut(), self.shared.limits.call_time);
        head::set_forwarded(&mut request, *address, auth.peer.is_plaintext, publication.prefix());
        if let Some(prefix) = publication.prefix() {
            head::strip_prefix(request.uri_mut(), prefix);
        }
        let client = self.client(&publication.service, &exchange.named.caller);
        let forwarded = Box::pin(exchange.forward(connection, &client, request)).await;
        forwarded.unwrap_or_else(|failure| failed(exchange.fail(failure)))
    }

    async fn admit(
        &self,
        service: &str,
        auth: &RequestAuth,
        request: &Request<Incoming>,
    ) -> Result<Exchange, Status> {
        let exchange = Exchange {
            named: self.shared.authenticate(auth, None).await?,
            shared: Arc::clone(&self.shared),
            service: service.to_owned(),
            method: method_name(request.method()),
            code: Mutex::new(Some(Code::Cancelled)),
            slots: Mutex::default(),
        };
        let admitted = exchange.check(request).await.and_then(|()| exchange.reserve(request));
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
    async fn check(&self, request: &Request<Incoming>) -> Result<(), Status> {
        let Self { shared, named, service, method, .. } = self;
        shared.check_rules(&named.caller, service, method)?;
        method_overrides(request.headers())
            .try_for_each(|it| shared.check_rules(&named.caller, service, it))?;
        let parameters = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        let mut tokens = parameters.filter(|(name, _)| is_token_parameter(name)).enumerate();
        if tokens.any(|(index, (_, token))| {
            index >= CHECKED_PARAMETERS_MAX || shared.callers.name(None, Some(&token)).is_ok()
        }) {
            return Err(Status::token_in_url());
        }
        if !shared.catalog.has_endpoint(service) {
            // This waits only while the node still discovers its peers.
            let _checked_below = shared.catalog.service(service).await;
        }
        shared.check_offered(service)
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
            slots.call = Some(self.shared.reserve_call(names.chain([self.service.as_str(), self.method]))?);
        }
        Ok(())
    }

    async fn forward(
        self: &Arc<Self>,
        connection: &Connection,
        client: &Client,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Failure> {
        let response = tokio::select! {
            biased;
            response = connection.forward(client, request, Arc::clone(self).cut()) => response,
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
        let (Self { shared, named, service, method, .. }, validity) = (&*self, self.named.validity());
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
