//! Checks each request, and routes it to its protocol.

use std::sync::Arc;

use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CACHE_CONTROL},
};
use hyper::body::Incoming;
use qmesh::Code;

use crate::{
    dispatch::{
        access::{Peer, RequestAuth},
        shared::Shared,
        status::Status,
    },
    http::{
        body::{self, Body},
        files::Files,
        origins::{self, Origins},
    },
    protocols::{
        browser::{self, Browser},
        graphql::{self, GraphQl},
        grpc::Grpc,
        json::Json,
    },
};

/// The path at which probes and load balancers check the gateway with `GET`.
const HEALTH_PATH: &str = "/qmesh/health";
/// The path at which they check it with gRPC.
const GRPC_HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";
/// Query parameters that clients commonly use for tokens.
const TOKEN_PARAMETERS: [&str; 3] = ["access_token", "authorization", "token"];

/// The handlers of all HTTP protocols.
pub(crate) struct Router {
    pub(crate) shared: Arc<Shared>,
    origins: Arc<Origins>,
    files: Files,
    grpc: Grpc,
    json: Json,
    graphql: GraphQl,
    browser: Browser,
}

impl Router {
    pub(crate) fn new(shared: &Arc<Shared>, origins: Arc<Origins>, files: Files) -> Self {
        Self {
            shared: Arc::clone(shared),
            origins,
            files,
            grpc: Grpc::new(shared),
            json: Json::new(shared),
            graphql: GraphQl::new(shared),
            browser: Browser::new(shared),
        }
    }

    pub(crate) async fn route(&self, peer: &Arc<Peer>, request: Request<Incoming>) -> Response<Body> {
        if request.uri().path() == HEALTH_PATH && matches!(*request.method(), Method::GET | Method::HEAD) {
            return self.health();
        }
        if peer.is_exposed() {
            return Box::pin(self.serve_exposed(peer, request)).await;
        }
        // Serve files before any check: they are public, and other sites may link to them.
        if let Some(file) = self.files.serve(&request) {
            return file;
        }
        let origin = match self.check(peer, &request) {
            Ok(origin) => origin,
            Err(status) => return Box::pin(self.refuse(status, request)).await,
        };
        let auth = RequestAuth {
            peer: Arc::clone(peer),
            authorization: request.headers().get(AUTHORIZATION).cloned(),
        };
        let mut response = match origin.as_ref().and_then(|_| origins::preflight(&request)) {
            Some(response) => response,
            None => self.serve(auth, request).await,
        };
        if let Some(origin) = origin {
            origins::add_cors_headers(origin, response.headers_mut());
        }
        response
    }

    /// Reports whether the gateway accepts calls. Probes send no token, and name any host.
    fn health(&self) -> Response<Body> {
        let (status, text) = if self.shared.drain_started.is_cancelled() {
            (StatusCode::SERVICE_UNAVAILABLE, "NOT_SERVING\n")
        } else {
            (StatusCode::OK, "SERVING\n")
        };
        let mut response = body::typed(status, "text/plain", body::full(text));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    /// Serves plaintext from another host: only the gRPC health check, which Kubernetes sends without TLS.
    async fn serve_exposed(&self, peer: &Arc<Peer>, request: Request<Incoming>) -> Response<Body> {
        if request.uri().path() == GRPC_HEALTH_PATH && Grpc::is_grpc_request(&request) {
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

    /// Passes a request to its protocol. Each protocol's future is boxed, so that a request does not carry
    /// the state of all protocols.
    async fn serve(&self, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
        if request.uri().path() == graphql::PATH {
            return Box::pin(self.graphql.serve(auth, request)).await;
        }
        if request.uri().path() == browser::PATH {
            return self.browser.serve(auth, request);
        }
        if Grpc::is_grpc_request(&request) {
            return Box::pin(self.grpc.serve(auth, request)).await;
        }
        Box::pin(self.json.serve(auth, request)).await
    }

    /// Rejects cross-site requests and tokens in URLs. Returns the origin for the CORS response headers.
    fn check(&self, peer: &Peer, request: &Request<Incoming>) -> Result<Option<HeaderValue>, Status> {
        let origin = self.origins.check(request, peer.is_plaintext)?;
        let mut parameters = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        if parameters.any(|(name, _)| TOKEN_PARAMETERS.iter().any(|token| name.eq_ignore_ascii_case(token))) {
            let text = "a token must not be in a URL, where logs keep it: send the header `Authorization: Bearer TOKEN`";
            return Err(Status::refusal(Code::InvalidArgument, text));
        }
        Ok(origin)
    }
}
