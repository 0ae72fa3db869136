//! HTTP with JSON: `POST /shop.Cart/AddItem`, the routes of `google.api.http`, and the OpenAPI document that
//! describes both.

mod download;
mod routes;
mod transcode;
mod upload;

use std::sync::Arc;

use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
    request::Parts,
};
use http_body::Body as _;
use hyper::body::Incoming;
use qmesh::{Caller, Code, raw::RawBody};
use qmesh_ingress::{Named, open_ended::subscription};
use qmesh_schema::{Contract, Form, Method};

use self::{download::Framing, routes::Target};
use crate::{
    dispatch::{
        access::RequestAuth,
        call::{self, ExternalCall},
        metadata,
        shared::Shared,
        status::Status,
    },
    http::{
        body::{self, Body},
        origins::OPENAPI_PATH,
        websocket,
    },
};

const JSON: &str = "application/json";
const JSON_LINES: &str = "application/jsonl";
/// An older name of JSON lines.
const NDJSON: &str = "application/x-ndjson";
const LINES: [&str; 2] = [JSON_LINES, NDJSON];
/// The response to a WebSocket upgrade, in plain text because WebSocket clients do not read problem details.
const NO_WEBSOCKET: &str = "wrong port or path: this port has WebSockets at /graphql and /qmesh/socket, and \
    qtalk has ports of its own\n";

/// The handler for HTTP with JSON.
pub(crate) struct Json {
    shared: Arc<Shared>,
}

impl Json {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared) }
    }

    pub(crate) async fn serve(&self, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
        if request.method() == http::Method::GET && websocket::is_upgrade(&request) {
            return body::typed(StatusCode::NOT_FOUND, "text/plain; charset=utf-8", body::full(NO_WEBSOCKET));
        }
        let (head, body) = request.into_parts();
        let mut unread_body = Some(body);
        let mut response = self
            .handle_request(&auth, &head, &mut unread_body)
            .await
            .unwrap_or_else(|status| status.problem());
        if let Some(body) = unread_body {
            Box::pin(body::discard(body)).await;
        }
        let headers = response.headers_mut();
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    /// Handles a request. Consumes the body only once the request has passed its checks.
    async fn handle_request(
        &self,
        auth: &RequestAuth,
        head: &Parts,
        body: &mut Option<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let authenticated = self.shared.authenticate(auth, None).await?;
        if head.uri.path() == OPENAPI_PATH {
            let is_read = head.method == http::Method::GET || head.method == http::Method::HEAD;
            return Ok(if is_read {
                self.openapi(&authenticated.caller)
            } else {
                wrong_http_method("GET, HEAD")
            });
        }
        self.call(&authenticated, head, body).await
    }

    /// Serves a request for a method or a route.
    async fn call(
        &self,
        authenticated: &Named,
        head: &Parts,
        body: &mut Option<Incoming>,
    ) -> Result<Response<Body>, Status> {
        // Check the rules first, so that no body is buffered for an unauthorized caller.
        let target = routes::find(&self.shared, &authenticated.caller, head).await?;
        let (service, method, rule) = match &target {
            Target::Method { service, index } => (service, &service.contract.methods()[*index], None),
            Target::Route(route) => (&route.service, route.method(), Some(route.rule())),
            Target::OtherHttpMethods(allowed) => return Ok(wrong_http_method(allowed)),
        };
        let query = head.uri.query().unwrap_or_default();
        let url_fields =
            rule.map(|rule| rule.read_url(head.uri.path(), query)).transpose().map_err(invalid)?;
        if rule.is_none() && !query.is_empty() {
            return Err(invalid("the arguments belong in the body, not in the URL"));
        }
        // At a route, a JSON body is a stream of one message.
        let is_lines = method.upload && (rule.is_none() || has_media_type(&head.headers, &LINES));
        let is_empty = body.as_ref().is_none_or(Incoming::is_end_stream);
        if let Err(status) = check_media_type(&head.headers, is_empty, is_lines) {
            return Ok(status.problem_as(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        let mut call = ExternalCall::from_headers(&head.headers)?;
        call.validity = authenticated.validity();
        call.claims = authenticated.claims();
        let body = body.take().expect("the body is taken only here");
        if is_lines {
            Box::pin(upload::read(&self.shared, &authenticated.caller, method, body, &mut call)).await?;
        } else {
            call.arguments =
                body::read(&self.shared, &authenticated.caller, body, self.shared.limits.message_bytes_max)
                    .await?;
        }
        if let Some(url_fields) = url_fields {
            transcode::request(url_fields, method, &mut call)?;
        }
        let trailers = method.download.then(metadata::LateTrailers::default);
        call.trailers.clone_from(&trailers);
        let mut result =
            call::call(&self.shared, &authenticated.caller, service, method, Form::Json, call).await?;
        if let Target::Route(route) = &target {
            result.body = transcode::response(route, result.body)?;
        }
        let mut response = match result.body {
            RawBody::Value(_) if method.one_way => body::empty(StatusCode::ACCEPTED),
            RawBody::Value(value) => body::typed(StatusCode::OK, JSON, body::full(value)),
            RawBody::Items(mut items) => {
                let framing = Framing::accepted(&head.headers);
                if head.method == http::Method::GET && matches!(framing, Framing::Events) {
                    items = subscription(self.shared.node.clone(), items);
                }
                download::response(framing, items, trailers.unwrap_or_default())
            }
        };
        response.extensions_mut().insert(self.shared.memory.account(&authenticated.caller));
        metadata::add_to(response.headers_mut(), "", &result.metadata.headers);
        metadata::add_to(response.headers_mut(), "trailer-", &result.metadata.trailers);
        Ok(response)
    }

    /// The OpenAPI document for the methods that this caller may currently call.
    fn openapi(&self, caller: &Caller) -> Response<Body> {
        let (shared, services) = (&self.shared, self.shared.catalog.snapshot());
        let allows = |contract: &Contract, method: &Method| {
            services.get(contract.name()).is_some_and(|service| shared.allows(caller, service, method))
        };
        let offered = services
            .iter()
            .filter(|service| shared.catalog.is_offered(service))
            .map(|service| &service.contract);
        let contracts: Vec<_> = offered
            .filter(|contract| contract.methods().iter().any(|method| allows(contract, method)))
            .collect();
        body::typed(
            StatusCode::OK,
            JSON,
            body::full(qmesh_schema::openapi_of(&contracts, allows).to_string()),
        )
    }
}

fn wrong_http_method(allowed: &str) -> Response<Body> {
    let status = Status::refusal(Code::Unimplemented, format!("this path takes only {allowed}"));
    let mut response = status.problem_as(StatusCode::METHOD_NOT_ALLOWED);
    let allowed = HeaderValue::from_str(allowed).expect("the names of HTTP methods are letters");
    response.headers_mut().insert(ALLOW, allowed);
    response
}

fn check_media_type(headers: &HeaderMap, is_empty: bool, is_lines: bool) -> Result<(), Status> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(invalid("the body must not be compressed"));
    }
    let wanted: &[&str] = if is_lines { &LINES } else { &[JSON] };
    if has_media_type(headers, wanted) || (is_empty && !headers.contains_key(CONTENT_TYPE)) {
        return Ok(());
    }
    Err(invalid(format!("send the header `Content-Type: {}`", wanted[0])))
}

fn has_media_type(headers: &HeaderMap, wanted: &[&str]) -> bool {
    let given = headers.get(CONTENT_TYPE).and_then(|given| given.to_str().ok()).unwrap_or_default();
    let given = given.split(';').next().unwrap_or_default().trim();
    wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(given))
}

fn invalid(why: impl ToString) -> Status {
    Status::refusal(Code::InvalidArgument, why.to_string())
}
