//! Renders a [`Status`] as an HTTP response with problem details.

use connectrpc::ErrorDetail;
use http::{
    HeaderValue, Response, StatusCode,
    header::{RETRY_AFTER, WWW_AUTHENTICATE},
};
use qmesh::{Code, Outcome};
use qmesh_ingress::replicas::HTTP_STATUS;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    dispatch::{
        metadata,
        status::{OVERLOADED, Status},
    },
    http::body::{self, Body},
};

/// Problem details, as in RFC 9457.
#[derive(Serialize)]
struct Problem<'a> {
    r#type: &'static str,
    title: &'static str,
    status: u16,
    detail: &'a str,
    code: &'static str,
    reason: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    details: Vec<ErrorDetail>,
}

impl Status {
    /// Builds the HTTP response.
    pub(crate) fn problem(&self) -> Response<Body> {
        self.problem_as(self.http_status())
    }

    /// Like [`problem`](Self::problem), with a more specific HTTP status.
    pub(crate) fn problem_as(&self, status: StatusCode) -> Response<Body> {
        let mut response = body::typed(status, "application/problem+json", body::full(self.details(status)));
        let headers = response.headers_mut();
        metadata::add_to(headers, "", &self.metadata.headers);
        metadata::add_to(headers, "trailer-", &self.metadata.trailers);
        if let Some(outcome) = self.outcome {
            headers.insert("qmesh-outcome", HeaderValue::from_static(outcome.name()));
        }
        if self.code == Code::Unauthenticated {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.has_retry_after() {
            headers.insert(RETRY_AFTER, self.retry_after_seconds().into());
        }
        response
    }

    /// The problem details as JSON.
    pub(crate) fn details(&self, status: StatusCode) -> Vec<u8> {
        let problem = Problem {
            r#type: "about:blank",
            title: status.canonical_reason().unwrap_or("Client Closed Request"),
            status: status.as_u16(),
            detail: &self.text,
            code: self.code.name(),
            reason: self.reason,
            outcome: self.outcome.map(Outcome::name),
            error: self.error.as_ref().and_then(|error| serde_json::from_slice(error).ok()),
            details: self.error_details(0),
        };
        serde_json::to_vec(&problem).expect("strings and numbers serialize")
    }

    /// Whether the response has `Retry-After`.
    pub(crate) fn has_retry_after(&self) -> bool {
        (self.code == Code::Unavailable && self.outcome.is_some()) || self.is_throttled()
    }

    /// Whether the call was rejected by a rate limit, or by the node's memory budget.
    fn is_throttled(&self) -> bool {
        (self.code, self.reason, self.outcome)
            == (Code::ResourceExhausted, OVERLOADED, Some(Outcome::NotExecuted))
    }

    pub(crate) fn http_status(&self) -> StatusCode {
        let chosen = self.metadata.headers.iter().find(|(name, _)| name == HTTP_STATUS);
        if let Some(status) = chosen.and_then(|(_, it)| it.parse().ok()).filter(StatusCode::is_client_error) {
            return status;
        }
        let has_not_run = matches!(self.outcome, Some(Outcome::NotSent | Outcome::NotExecuted));
        match self.code {
            Code::Unimplemented if self.outcome.is_some() => StatusCode::NOT_FOUND,
            _ if self.is_throttled() => StatusCode::TOO_MANY_REQUESTS,
            Code::ResourceExhausted if has_not_run => StatusCode::PAYLOAD_TOO_LARGE,
            // Respond with 500 instead of 429, because clients would retry and this call may have run.
            Code::ResourceExhausted if self.outcome.is_some() => StatusCode::INTERNAL_SERVER_ERROR,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Cancelled => StatusCode::from_u16(499).expect("499 is a valid status code"),
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}
