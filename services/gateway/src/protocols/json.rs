//! HTTP with JSON: `POST /shop.Cart/AddItem`, and the OpenAPI document that describes these paths.

mod download;
mod upload;

use std::{num::NonZero, sync::Arc, time::Duration};

use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
    request::Parts,
};
use http_body::Body as _;
use hyper::body::Incoming;
use qmesh::{Caller, Code, raw::RawBody};
use qmesh_schema::{Contract, Form, Method};

use self::download::Framing;
use crate::{
    dispatch::{
        access::RequestAuth,
        built_in,
        call::{self, ExternalCall},
        catalog::Service,
        metadata,
        requested::RequestedMethod,
        shared::Shared,
        status::Status,
    },
    http::{
        body::{self, Body},
        origins::OPENAPI_PATH,
    },
};

const JSON: &str = "application/json";
const JSON_LINES: &str = "application/jsonl";
/// An older name of JSON lines.
const NDJSON: &str = "application/x-ndjson";

/// The handler for HTTP with JSON.
pub(crate) struct Json {
    shared: Arc<Shared>,
}

impl Json {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared) }
    }

    pub(crate) async fn serve(&self, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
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
        let Some((service, method)) = head.uri.path().strip_prefix('/').and_then(|path| path.split_once('/'))
        else {
            let text = format!("a call is POST /SERVICE/METHOD; GET {OPENAPI_PATH} lists them");
            return Err(Status::refusal(Code::Unimplemented, text));
        };
        let requested =
            RequestedMethod { shared: &self.shared, caller: &authenticated.caller, service, method };
        let service = self.shared.catalog.service(service).await.map_err(|why| requested.missing(why))?;
        let method =
            self.method(&authenticated.caller, &service, method).map_err(|why| requested.missing(why))?;
        // Check the rules first, so that no body is buffered for an unauthorized caller.
        requested.check(&service, method)?;
        if head.method != http::Method::POST {
            return Ok(wrong_http_method("POST"));
        }
        if head.uri.query().is_some_and(|query| !query.is_empty()) {
            return Err(Status::refusal(
                Code::InvalidArgument,
                "the arguments belong in the body, not in the URL",
            ));
        }
        if let Err(status) =
            check_media_type(&head.headers, body.as_ref().is_none_or(Incoming::is_end_stream), method)
        {
            return Ok(status.problem_as(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        let mut call = ExternalCall::from_headers(&head.headers)?;
        (call.timeout, call.validity) = (timeout(&head.headers)?, authenticated.validity());
        let body = body.take().expect("the body is taken only here");
        if method.upload {
            Box::pin(upload::read(&self.shared, &authenticated.caller, method, body, &mut call)).await?;
        } else {
            call.arguments =
                body::read(&self.shared, &authenticated.caller, body, self.shared.limits.message_bytes_max)
                    .await?;
        }
        let result =
            call::call(&self.shared, &authenticated.caller, &service, method, Form::Json, call).await?;
        let mut response = match result.body {
            RawBody::Value(_) if method.one_way => body::empty(StatusCode::ACCEPTED),
            RawBody::Value(value) => body::typed(StatusCode::OK, JSON, body::full(value)),
            RawBody::Items(items) => download::response(Framing::accepted(&head.headers), items),
        };
        response.extensions_mut().insert(self.shared.memory.account(&authenticated.caller));
        metadata::add_to(response.headers_mut(), "", &result.metadata.headers);
        metadata::add_to(response.headers_mut(), "trailer-", &result.metadata.trailers);
        Ok(response)
    }

    fn method<'a>(&self, caller: &Caller, service: &'a Service, name: &str) -> Result<&'a Method, Status> {
        let contract = &service.contract;
        contract.method(name).ok_or_else(|| {
            let allowed =
                contract.methods().iter().filter(|method| self.shared.allows(caller, service, method));
            let allowed: Vec<_> = allowed.map(|method| method.pascal_name.as_str()).collect();
            let matches_name =
                |known: &str| known.replace('_', "").eq_ignore_ascii_case(&name.replace('_', ""));
            let may_reveal = |known: &str| self.shared.check_rules(caller, contract.name(), known).is_ok();
            let why = match contract
                .rust_only()
                .iter()
                .find(|method| matches_name(&method.name) && may_reveal(&method.name))
            {
                Some(method) => match built_in::advice(contract.name(), &method.name) {
                    Some(advice) => format!("; {advice}"),
                    None => format!(
                        "; it works from Rust only, until {} derives Describe",
                        method.lacking.join(", ")
                    ),
                },
                None if name.is_empty() => {
                    "; a path is /SERVICE/METHOD, and `qmesh forward` reaches an exposed server".to_owned()
                }
                None if allowed.is_empty() => String::new(),
                None => format!("; it has {}", allowed.join(", ")),
            };
            Status::refusal(
                Code::Unimplemented,
                format!("{} has no method {name} for HTTP{why}", contract.name()),
            )
        })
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

fn wrong_http_method(allowed: &'static str) -> Response<Body> {
    let status = Status::refusal(Code::Unimplemented, format!("this path takes only {allowed}"));
    let mut response = status.problem_as(StatusCode::METHOD_NOT_ALLOWED);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn check_media_type(headers: &HeaderMap, is_empty: bool, method: &Method) -> Result<(), Status> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Status::refusal(Code::InvalidArgument, "the body must not be compressed"));
    }
    let wanted: &[&str] = if method.upload { &[JSON_LINES, NDJSON] } else { &[JSON] };
    let fits = headers.get(CONTENT_TYPE).map_or(is_empty, |given| {
        let given = given.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
        wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(given))
    });
    if fits {
        return Ok(());
    }
    Err(Status::refusal(Code::InvalidArgument, format!("send the header `Content-Type: {}`", wanted[0])))
}

fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("qmesh-timeout-ms") else { return Ok(None) };
    let invalid = |_| {
        Status::refusal(
            Code::InvalidArgument,
            "`qmesh-timeout-ms` takes a whole number of milliseconds, from 1",
        )
    };
    Ok(Some(Duration::from_millis(
        value.to_str().unwrap_or_default().parse::<NonZero<u64>>().map_err(invalid)?.get(),
    )))
}
