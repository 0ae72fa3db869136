//! The response for a failure of the mesh.

use http::{
    HeaderName, HeaderValue, Response, StatusCode,
    header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, RETRY_AFTER},
};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use qmesh::{Failure, Outcome, Reason};
use qmesh_ingress::failures::code_of;

use crate::{body::Body, grpc};

/// Renders a failure as problem details (RFC 9457).
///
/// The header `qmesh-outcome` is `not_sent` or `not_executed` if the request has not run, and `unknown` if it may
/// have. A server's own responses never have that header.
#[must_use]
pub fn problem(failure: &Failure) -> Response<Body> {
    let (status, outcome) = (status_of(failure), failure.outcome().name());
    let details = serde_json::json!({
        "type": "about:blank",
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "detail": failure.to_string(),
        "reason": failure.reason().name(),
        "outcome": outcome,
    });
    let mut response = Response::new(Body::from(format!("{details}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("qmesh-outcome", HeaderValue::from_static(outcome));
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        let seconds =
            failure.retry_after().map_or(0, |wait| wait.as_secs() + u64::from(wait.subsec_nanos() > 0));
        headers.insert(RETRY_AFTER, seconds.max(1).into());
    } else if status == StatusCode::BAD_REQUEST {
        // The end of a malformed request is uncertain.
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Renders a failure for a gRPC client, which would take 502 and 504 for `UNAVAILABLE`, and retry a request that may
/// have run.
#[must_use]
pub fn grpc_problem(failure: &Failure) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    let (headers, text) = (response.headers_mut(), failure.to_string().replace('%', "%25"));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("qmesh-outcome", HeaderValue::from_static(failure.outcome().name()));
    headers.insert(grpc::STATUS, code_of(failure).number().into());
    let message = utf8_percent_encode(&text, CONTROLS).to_string();
    headers.extend(HeaderValue::try_from(message).map(|it| (HeaderName::from_static("grpc-message"), it)));
    response
}

/// Clients retry after 429 and 503, and after 403 with a new credential. Only a request that has not run gets those.
pub(crate) fn status_of(failure: &Failure) -> StatusCode {
    match (failure.reason(), failure.outcome()) {
        (reason, Outcome::Unknown) if reason == Reason::Refused || failure.retry_after().is_some() => {
            StatusCode::BAD_GATEWAY
        }
        _ if failure.retry_after().is_some() => StatusCode::TOO_MANY_REQUESTS,
        (Reason::Refused, _) => StatusCode::FORBIDDEN,
        (Reason::BadArguments, _) => StatusCode::BAD_REQUEST,
        (Reason::Idle, _) => StatusCode::REQUEST_TIMEOUT,
        (Reason::DeadlineExceeded, _) => StatusCode::GATEWAY_TIMEOUT,
        (Reason::Incompatible | Reason::UnknownMethod | Reason::UnknownCodec, _) | (_, Outcome::Unknown) => {
            StatusCode::BAD_GATEWAY
        }
        (Reason::TooLarge, _) => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

pub(crate) fn not_sent(reason: Reason, detail: impl Into<String>) -> Failure {
    Failure::new(Outcome::NotSent, reason, detail)
}
