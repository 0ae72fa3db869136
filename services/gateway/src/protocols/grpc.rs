//! gRPC, gRPC-Web and Connect, for methods that are known only at run time.
//!
//! `connectrpc` implements the three protocols, and `unary` the most common gRPC call. This file authenticates
//! the caller and looks up the method before any of the body is read; `dispatch` makes the call.

mod dispatch;
mod error;
mod health;
mod reflection;
mod routes;
mod trailers;
pub(crate) mod unary;
mod uncompressed;
mod upload;
mod web_text;

use std::sync::Arc;

use bytes::Bytes;
use connectrpc::{
    CompressionRegistry, ConnectError, ConnectRpcBody, ConnectRpcService, DeadlinePolicy, Limits, MethodKind,
    envelope::HEADER_SIZE,
};
use futures_util::future::BoxFuture;
use http::{
    HeaderValue, Method, Request, Response, Uri,
    header::{CACHE_CONTROL, CONTENT_TYPE},
    request::Parts,
};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use qmesh::Code;
use tower::Service as _;

use self::{
    dispatch::{Admitted, Dispatch},
    routes::Route,
    unary::Unary,
    upload::Upload,
};
use crate::{
    dispatch::{
        access::RequestAuth, metadata::LateTrailers, requested::RequestedMethod, shared::Shared,
        status::Status,
    },
    http::body::{self, Body, discard},
};

/// The handler for gRPC, gRPC-Web and Connect.
pub(crate) struct Grpc {
    protocols: ConnectRpcService<Dispatch>,
    unary: Unary,
}

impl Grpc {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        let message_bytes_max = shared.limits.message_bytes_max;
        let limits = Limits::default()
            .with_max_message_size(message_bytes_max)
            .with_max_request_body_size(message_bytes_max.saturating_add(HEADER_SIZE));
        let compression = CompressionRegistry::default();
        let protocols = ConnectRpcService::new(Dispatch::new(shared))
            .with_limits(limits)
            .with_compression(compression.clone())
            .with_deadline_policy(DeadlinePolicy::new().with_enforce_on_streams(true));
        Self { protocols, unary: Unary::new(compression) }
    }

    /// Whether a request uses one of the three protocols. Only a header distinguishes Connect's JSON from
    /// plain HTTP with JSON.
    pub(crate) fn is_grpc_request<B>(request: &Request<B>) -> bool {
        let headers = request.headers();
        let content_type = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let media_types = ["application/grpc", "application/proto", "application/connect+"];
        media_types.iter().any(|start| content_type.starts_with(start.as_bytes()))
            || headers.contains_key("connect-protocol-version")
            || (request.method() == Method::GET && is_connect_get(request.uri()))
    }

    /// Serves one request. Dropping the future or the response body cancels the call.
    pub(crate) fn serve(
        &self,
        auth: RequestAuth,
        request: Request<Incoming>,
    ) -> BoxFuture<'_, Response<Body>> {
        let (mut head, body) = request.into_parts();
        let is_text = web_text::unwrap_headers(&mut head.headers);
        let is_get = head.method == Method::GET;
        Box::pin(async move {
            let response = match self.receive(&auth, &mut head, body, is_text).await {
                Ok((admitted, body)) => self.call(admitted, head, body, is_text),
                Err(refusal) => {
                    Box::pin(finish(ConnectError::from(refusal).into_http_response(&head.headers), is_text))
                }
            };
            let mut response = response.await;
            if is_get {
                // Forbid caching: the response depends on the caller's identity, which a cache may not see.
                response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            }
            response
        })
    }

    /// Renders the router's rejection in the request's protocol.
    pub(crate) async fn refuse(status: Status, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        discard(body).await;
        Self::refusal(status, head).await
    }

    /// Like [`refuse`](Self::refuse), without reading the body.
    pub(crate) async fn refusal(status: Status, mut head: Parts) -> Response<Body> {
        let is_text = web_text::unwrap_headers(&mut head.headers);
        let response = ConnectError::from(status).into_http_response(&head.headers);
        finish(response, is_text).await
    }

    /// Admits a request, and then reads its body.
    async fn receive(
        &self,
        auth: &RequestAuth,
        head: &mut Parts,
        body: Incoming,
        is_text: bool,
    ) -> Result<(Admitted, Bytes), Status> {
        let admitted = match self.admit(auth, &mut head.uri).await {
            Ok(admitted) => admitted,
            Err(refusal) => {
                Box::pin(discard(body)).await;
                return Err(refusal);
            }
        };
        let body = self.read(head, body, &admitted, is_text).await?;
        Ok((admitted, body))
    }

    /// Calls the method of an admitted request.
    fn call(
        &self,
        admitted: Admitted,
        mut head: Parts,
        body: Bytes,
        is_text: bool,
    ) -> BoxFuture<'_, Response<Body>> {
        let dispatch = self.protocols.dispatcher();
        let is_unary = admitted.route.descriptor().kind == MethodKind::Unary;
        let admitted = match (self.unary.recognize(&head, &body).filter(|_| is_unary), admitted) {
            (
                Some(request),
                Admitted { route: Route::Method(target), authenticated: Some(authenticated) },
            ) => {
                return request.serve(dispatch, target, authenticated, head.headers);
            }
            (_, admitted) => admitted,
        };
        let account =
            admitted.authenticated.as_ref().map(|named| dispatch.shared.memory.account(&named.caller));
        head.extensions.insert(admitted);
        let late = LateTrailers::default();
        head.extensions.insert(late.clone());
        let response = self.protocols.clone().call(Request::from_parts(head, Full::new(body)));
        Box::pin(async move {
            let Ok(mut response) = response.await;
            if matches!(response.body(), ConnectRpcBody::Streaming(_)) {
                response.extensions_mut().insert(late);
            }
            if let Some(account) = account {
                response.extensions_mut().insert(account);
            }
            finish(response, is_text).await
        })
    }

    /// Authenticates the caller, looks up the method, and checks the rules. If several services share the
    /// Protobuf name in `uri`, replaces that name with the chosen service's mesh name, so that `connectrpc`
    /// finds the same method.
    async fn admit(&self, auth: &RequestAuth, uri: &mut Uri) -> Result<Admitted, Status> {
        let Dispatch { shared, routes } = self.protocols.dispatcher();
        let path = uri.path().strip_prefix('/').unwrap_or_else(|| uri.path());
        let route = routes.find(path);
        // Admit health checks without a token, for Kubernetes and load balancer probes. Such callers get no
        // information about services.
        if matches!(route, Some(Route::HealthCheck)) && auth.authorization.is_none() {
            return Ok(Admitted {
                route: Route::HealthCheck,
                authenticated: shared.identify(&auth.peer).ok(),
            });
        }
        let authenticated = shared.authenticate(auth, None).await?;
        let (service, method) = path.split_once('/').unwrap_or((path, ""));
        let requested = RequestedMethod { shared, caller: &authenticated.caller, service, method };
        let (route, rewritten_path) = match route {
            Some(route) => (route, None),
            None => {
                let services = shared.catalog.snapshot();
                let resolved = routes::resolve_service(shared, &services, &authenticated.caller, service)?;
                let path =
                    format!("{}/{method}", resolved.map_or(service, |resolved| resolved.contract.name()));
                let route = Box::pin(routes.wait_for(&path)).await.map_err(|why| requested.missing(why))?;
                (route, Some(path))
            }
        };
        if let Route::Method(target) = &route {
            requested.check(&target.service, target.method())?;
        }
        if let Some(path) = rewritten_path {
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            *uri = format!("/{path}{query}").parse().map_err(|error| {
                Status::refusal(Code::InvalidArgument, format!("the path and query are not valid: {error}"))
            })?;
        }
        Ok(Admitted { route, authenticated: Some(authenticated) })
    }

    /// Reads the body of a single-message request. A client stream is attached to `head` instead, and the
    /// returned body is empty.
    async fn read(
        &self,
        head: &mut Parts,
        body: Incoming,
        admitted: &Admitted,
        is_text: bool,
    ) -> Result<Bytes, Status> {
        let shared = &self.protocols.dispatcher().shared;
        let limits = admitted.route.descriptor().limits.unwrap_or_else(|| *self.protocols.limits());
        let caller = admitted.authenticated.as_ref().map(|authenticated| &authenticated.caller);
        // A health check must not depend on its caller's share of the memory budget.
        let caller = caller.filter(|_| !matches!(admitted.route, Route::HealthCheck));
        let bytes_max = limits.max_request_body_size();
        match (caller.filter(|_| admitted.route.takes_stream()), is_text) {
            (None, false) => body::read(shared, caller, body, bytes_max).await,
            (None, true) => {
                web_text::decode(&body::read(shared, caller, body, web_text::length(bytes_max)).await?)
            }
            (Some(caller), false) => {
                // `connectrpc` rejects unknown encodings before a message is read.
                let decompressor = ["grpc-encoding", "connect-content-encoding"]
                    .iter()
                    .find_map(|name| self.unary.compression.get(head.headers.get(*name)?.to_str().ok()?));
                let upload = Upload::new(shared, caller, decompressor, body, limits.max_message_size());
                head.extensions.insert(upload);
                Ok(Bytes::new())
            }
            (Some(_), true) => {
                let text = "gRPC-Web as text does not support client streaming; use gRPC or Connect";
                Err(Status::refusal(Code::Unimplemented, text))
            }
        }
    }
}

/// Whether a `GET` with this URL is a Connect call. Clients may omit `connect=v1`.
fn is_connect_get(uri: &Uri) -> bool {
    let query = || uri.query().unwrap_or_default().split('&');
    let names_method = || {
        let parts = uri.path().strip_prefix('/').and_then(|path| path.split_once('/'));
        parts.is_some_and(|(_, method)| method.starts_with(char::is_uppercase) && !method.contains('/'))
    };
    query().any(|parameter| parameter == "connect=v1")
        || (query().any(|parameter| matches!(parameter, "encoding=json" | "encoding=proto"))
            && query().any(|parameter| parameter.starts_with("message="))
            && names_method())
}

async fn finish(mut response: Response<ConnectRpcBody>, is_text: bool) -> Response<Body> {
    if error::is_early_failure(&response) {
        return Box::pin(error::into_trailers_only(response)).await;
    }
    if matches!(response.body(), ConnectRpcBody::Streaming(_)) {
        // Disable nginx's buffering, which would hold the items until its buffer is full.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    let mut response = response.map(|body| body.map_err(|never| match never {}).boxed_unsync());
    if let Some(late) = response.extensions_mut().remove() {
        response = response.map(|body| trailers::append(body, late));
    }
    let response = uncompressed::compress_unlisted(response);
    if is_text { web_text::wrap(response) } else { response }
}
