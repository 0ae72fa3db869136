//! Checks each request, and routes it to its protocol.

use std::{future::ready, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CACHE_CONTROL},
};
use hyper::body::Incoming;
use qmesh::{Code, limit::Slots};
use qmesh_ingress::admission::Gate;

use crate::{
    dispatch::{
        access::{Peer, RequestAuth, is_token_parameter},
        memory::CONNECTION_BYTES,
        shared::Shared,
        status::Status,
    },
    http::{
        body::{self, Body},
        files::Files,
        origins::{self, Origins},
        publications::Publications,
        trusted_proxies::TrustedProxies,
    },
    protocols::{
        browser::{self, Browser},
        graphql::{self, GraphQl},
        grpc::Grpc,
        json::Json,
        proxy::{Downstream, Proxy},
        yjs::{self, Yjs},
    },
};

/// The path at which probes and load balancers check the gateway with `GET`.
const HEALTH_PATH: &str = "/qmesh/health";
/// The path at which they check it with gRPC.
const GRPC_HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";

/// The handlers of all HTTP protocols.
pub(crate) struct Router {
    pub(crate) shared: Arc<Shared>,
    pub(crate) gate: Arc<Gate>,
    origins: Arc<Origins>,
    files: Files,
    grpc: Grpc,
    json: Json,
    graphql: GraphQl,
    browser: Browser,
    yjs: Yjs,
    pub(crate) proxy: Proxy,
}

fn is_http_health_check(request: &Request<Incoming>) -> bool {
    request.uri().path() == HEALTH_PATH && matches!(*request.method(), Method::GET | Method::HEAD)
}

fn is_grpc_health_check(request: &Request<Incoming>) -> bool {
    request.uri().path() == GRPC_HEALTH_PATH && Grpc::is_grpc_request(request)
}

impl Router {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        origins: Arc<Origins>,
        files: Files,
        publications: Publications,
        trusted_proxies: TrustedProxies,
    ) -> Self {
        let limiter = shared.connection_limiter(CONNECTION_BYTES);
        // A program may use its own small limit to make clients take turns.
        let is_own = limiter.setting().is_none() && shared.limits.chosen_connections().is_some();
        let connections = if is_own { Slots::patient(limiter) } else { Slots::new(limiter) };
        Self {
            shared: Arc::clone(shared),
            gate: Gate::new(&shared.node, connections, shared.request_limiter()),
            origins,
            files,
            grpc: Grpc::new(shared),
            json: Json::new(shared),
            graphql: GraphQl::new(shared),
            browser: Browser::new(shared),
            yjs: Yjs::new(shared),
            proxy: Proxy::new(shared, publications, trusted_proxies),
        }
    }

    /// Starts to serve a request. The future is boxed here, so that a request carries only the state of its own
    /// protocol, and hyper moves only a pointer.
    pub(crate) fn route<'a>(
        &'a self,
        peer: &'a Arc<Peer>,
        downstream: Option<&'a Downstream>,
        request: Request<Incoming>,
    ) -> BoxFuture<'a, Response<Body>> {
        if is_http_health_check(&request) {
            return Box::pin(ready(self.health()));
        }
        if peer.is_exposed() {
            return Box::pin(self.serve_exposed(peer, request));
        }
        let published = downstream.and_then(|it| Some((it, self.proxy.publications.find(&request)?)));
        // Serve files before any check: they are public, and other sites may link to them. A published host
        // has none.
        if published.is_none_or(|(_, publication)| publication.prefix().is_some())
            && let Some(file) = self.files.serve(&request)
        {
            return Box::pin(ready(file));
        }
        let checked = match published {
            Some(_) => self.origins.check_published(&request, peer),
            None => self.check(peer, &request),
        };
        let origin = match checked {
            Ok(origin) => origin,
            Err(status) => return Box::pin(self.refuse(status, request)),
        };
        let auth = RequestAuth {
            peer: Arc::clone(peer),
            authorization: request.headers().get(AUTHORIZATION).cloned(),
        };
        if let Some((downstream, publication)) = published {
            return Box::pin(self.proxy.serve(downstream, publication, auth, origin, request));
        }
        let Some(origin) = origin else { return self.serve(auth, request) };
        let response = match origins::preflight(&request) {
            Some(response) => ready(response).boxed(),
            None => self.serve(auth, request),
        };
        Box::pin(response.map(|mut response| {
            origins::add_cors_headers(origin, response.headers_mut());
            response
        }))
    }

    /// Whether a request checks the gateway's own health. No limit refuses it.
    pub(crate) fn is_health_check(&self, request: &Request<Incoming>) -> bool {
        is_http_health_check(request)
            || (is_grpc_health_check(request) && self.proxy.publications.find(request).is_none())
    }

    /// Reports whether the gateway accepts calls. Probes send no token, and name any host.
    fn health(&self) -> Response<Body> {
        let (status, text) = if self.shared.is_ready() {
            (StatusCode::OK, "SERVING\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "NOT_SERVING\n")
        };
        let mut response = body::typed(status, "text/plain", body::full(text));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    /// Serves plaintext from another host: only the gRPC health check, which Kubernetes sends without TLS.
    async fn serve_exposed(&self, peer: &Arc<Peer>, request: Request<Incoming>) -> Response<Body> {
        if is_grpc_health_check(&request) {
            // Ignore any token, so that no client comes to depend on sending one in plaintext.
            return self
                .grpc
                .serve(RequestAuth { peer: Arc::clone(peer), authorization: None }, request)
                .await;
        }
        let text = "this port speaks TLS to other hosts: use https://";
        self.refuse(Status::refusal(Code::InvalidArgument, text), request).await
    }

    async fn refuse(&self, status: Status, request: Request<Incoming>) -> Response<Body> {
        self.shared.counters.count_refused_request();
        if Grpc::is_grpc_request(&request) {
            return Grpc::refuse(status, request).await;
        }
        body::discard(request.into_body()).await;
        status.problem()
    }

    /// Rejects a request at once, without reading its body.
    pub(crate) async fn shed(status: Status, request: Request<Incoming>) -> Response<Body> {
        if Grpc::is_grpc_request(&request) {
            Grpc::refusal(status, request.into_parts().0).await
        } else {
            status.problem()
        }
    }

    /// Passes a request to its protocol.
    fn serve(&self, auth: RequestAuth, request: Request<Incoming>) -> BoxFuture<'_, Response<Body>> {
        if request.uri().path() == graphql::PATH {
            return Box::pin(self.graphql.serve(auth, request));
        }
        if request.uri().path() == browser::PATH {
            return Box::pin(ready(self.browser.serve(auth, request)));
        }
        if request.uri().path().starts_with(yjs::PATH) {
            return Box::pin(
                self.yjs.serve(auth, request).map(|it| it.unwrap_or_else(|status| status.problem())),
            );
        }
        if request.uri().path().starts_with(yjs::read::PATH) {
            return Box::pin(yjs::read::serve(&self.shared, auth, request.into_parts().0));
        }
        if Grpc::is_grpc_request(&request) {
            return self.grpc.serve(auth, request);
        }
        Box::pin(self.json.serve(auth, request))
    }

    /// Rejects cross-site requests and tokens in URLs. Returns the origin for the CORS response headers.
    fn check(&self, peer: &Peer, request: &Request<Incoming>) -> Result<Option<HeaderValue>, Status> {
        let origin = self.origins.check(request, peer.is_plaintext)?;
        let mut parameters = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        if parameters.any(|(name, _)| is_token_parameter(&name)) && !yjs::is_handshake(request) {
            return Err(Status::token_in_url());
        }
        Ok(origin)
    }
}
