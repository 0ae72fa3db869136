//! GraphQL over HTTP: media types, methods and status codes, following the GraphQL-over-HTTP specification.

use async_graphql::parser::types::OperationType;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
    request::Parts,
};
use hyper::body::Incoming;
use qmesh_ingress::budget::Account;

use super::{
    Engine,
    error::{Error, Refusal},
    operation::{Operation, RequestContext},
    parameters::{Parameters, ParametersError},
};
use crate::{
    dispatch::{access::RequestAuth, call::ExternalCall, status::Status},
    http::body::{self, Body},
};

/// The media type of a response.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Media {
    /// `application/json`, for older clients. They read a document's errors only from a response with status
    /// 200.
    Json,
    GraphQlResponse,
}

/// The reason a request returns no data.
enum Rejection {
    /// The request is well-formed, but its document or variables are rejected.
    Document(Refusal),
    /// The HTTP request is malformed, or uses an unsupported media type.
    Request(StatusCode, Error),
    /// The operation requires another HTTP method. The string lists the allowed methods.
    Method(&'static str, Error),
    /// The gateway rejected the request, for example because authentication failed.
    Gateway(Status),
}

pub(super) async fn serve(engine: &Engine, auth: &RequestAuth, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let mut unread_body = Some(body);
    let accepted = head.headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut response = match Media::accepted(accepted) {
        Some(media) => match handle_request(engine, auth, &head, &mut unread_body).await {
            Ok((json, account)) => {
                let mut response = body::typed(StatusCode::OK, media.name(), body::full(json));
                response.extensions_mut().insert(account);
                response
            }
            Err(rejection) => rejection.response(media),
        },
        None => {
            let error = Error::invalid("accept application/graphql-response+json or application/json");
            Rejection::Request(StatusCode::NOT_ACCEPTABLE, error).response(Media::Json)
        }
    };
    if let Some(body) = unread_body {
        Box::pin(body::discard(body)).await;
    }
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns the response's JSON, and the account of its caller.
async fn handle_request(
    engine: &Engine,
    auth: &RequestAuth,
    head: &Parts,
    unread_body: &mut Option<Incoming>,
) -> Result<(Vec<u8>, Account), Rejection> {
    let shared = &engine.shared;
    let authenticated = shared.authenticate(auth, None).await?;
    let account = shared.memory.account(&authenticated.caller);
    let parameters = match head.method {
        Method::GET => Parameters::from_url(head.uri.query().unwrap_or_default(), &account),
        Method::POST => {
            // Require JSON, because browsers send other media types cross-site without a preflight.
            let Some(body) = unread_body.take_if(|_| is_json(&head.headers)) else {
                let text = "send `Content-Type: application/json`, in UTF-8 and not compressed";
                return Err(Rejection::Request(StatusCode::UNSUPPORTED_MEDIA_TYPE, Error::invalid(text)));
            };
            let json =
                body::read(shared, &authenticated.caller, body, shared.limits.message_bytes_max).await?;
            Parameters::from_json(&json, &account)
        }
        _ => return Err(Rejection::Method("GET, POST", Error::invalid("GraphQL takes GET and POST"))),
    };
    let parameters = parameters.map_err(|error| match error {
        ParametersError::Invalid(error) => Rejection::Request(StatusCode::BAD_REQUEST, error),
        ParametersError::Rejected(status) => Rejection::Gateway(status),
    })?;
    let call_headers = ExternalCall::from_headers(&head.headers)?;
    let context = RequestContext::new(shared, authenticated, call_headers);
    let operation = Operation::new(&engine.cache, &context, parameters).await.map_err(Rejection::Document)?;
    match operation.kind {
        _ if head.method == Method::GET && operation.is_write() => {
            Err(Rejection::Method("POST", Error::invalid("a mutation needs POST")))
        }
        OperationType::Subscription => {
            let text =
                "a subscription needs a WebSocket at this path, with the protocol graphql-transport-ws";
            Err(Rejection::Document(Error::invalid(text).into()))
        }
        OperationType::Query | OperationType::Mutation => Ok((operation.run(&context).await, account)),
    }
}

fn is_json(headers: &HeaderMap) -> bool {
    let Some(Ok(value)) = headers.get(CONTENT_TYPE).map(HeaderValue::to_str) else { return false };
    let (name, is_utf8) = (value.split(';').next().unwrap_or_default().trim(), is_utf8(value));
    let is_uncompressed = headers.get(CONTENT_ENCODING).is_none_or(|encoding| encoding == "identity");
    name.eq_ignore_ascii_case("application/json") && is_utf8 && is_uncompressed
}

fn is_utf8(media_type: &str) -> bool {
    let names = ["utf-8", "utf8"];
    parameter(media_type, "charset")
        .is_none_or(|given| names.iter().any(|name| given.eq_ignore_ascii_case(name)))
}

fn parameter<'a>(media_type: &'a str, wanted: &str) -> Option<&'a str> {
    let mut parameters = media_type.split(';').skip(1).filter_map(|parameter| parameter.split_once('='));
    let (_, value) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
    Some(value.trim().trim_matches('"'))
}

// === impl Media ===

impl Media {
    /// Picks the media type that `Accept` prefers. `application/graphql-response+json` is chosen only if it
    /// is named explicitly.
    pub(super) fn accepted<'a>(values: impl Iterator<Item = &'a str>) -> Option<Self> {
        const NAMES: [&str; 4] =
            ["application/graphql-response+json", "application/json", "application/*", "*/*"];
        let mut ranges =
            values.flat_map(|value| value.split(',')).filter(|range| !range.trim().is_empty()).peekable();
        if ranges.peek().is_none() {
            return Some(Self::Json);
        }
        let mut weights = [None; NAMES.len()];
        for range in ranges.filter(|range| is_utf8(range)) {
            let name = range.split(';').next().unwrap_or_default().trim();
            if let Some(index) = NAMES.iter().position(|known| name.eq_ignore_ascii_case(known)) {
                weights[index] = parameter(range, "q").map_or(Some(1.0), |weight| weight.parse::<f32>().ok());
            }
        }
        // The most specific range determines JSON's weight.
        let json = weights[1..].iter().flatten().next().copied().unwrap_or(0.0);
        match weights[0] {
            Some(graphql_weight) if graphql_weight > 0.0 && graphql_weight >= json => {
                Some(Self::GraphQlResponse)
            }
            _ => (json > 0.0).then_some(Self::Json),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Json => "application/json; charset=utf-8",
            Self::GraphQlResponse => "application/graphql-response+json; charset=utf-8",
        }
    }
}

// === impl Rejection ===

impl Rejection {
    fn response(self, media: Media) -> Response<Body> {
        let (mut response, refusal) = match self {
            Self::Document(refusal) if media == Media::Json => (body::empty(StatusCode::OK), refusal),
            Self::Document(refusal) => (body::empty(StatusCode::BAD_REQUEST), refusal),
            Self::Request(status, error) => (body::empty(status), error.into()),
            Self::Method(allowed, error) => {
                let mut response = body::empty(StatusCode::METHOD_NOT_ALLOWED);
                response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
                (response, error.into())
            }
            // Uses the same status and headers as the other protocols.
            Self::Gateway(status) => (status.problem(), Error::from(&status).into()),
        };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media.name()));
        response.map(|_| body::full(serde_json::to_vec(&refusal).expect("errors serialize")))
    }
}

impl From<Status> for Rejection {
    fn from(status: Status) -> Self {
        Self::Gateway(status)
    }
}
