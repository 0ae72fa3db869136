//! The headers of an imported call: metadata, deadline and trace context in the request, and headers and
//! trailers in the response.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use qmesh::{
    Failure, Metadata, Outcome, Reason,
    raw::{AnswerMetadata, RawCall},
};

/// Headers that belong to one HTTP connection or request, and are not forwarded. Headers that start with
/// `grpc-` are not forwarded either.
const RESERVED: [&str; 14] = [
    "accept-encoding",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "traceparent",
    "tracestate",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// Exclusive upper limit of the number in `grpc-timeout`, which has at most eight digits.
const TIMEOUT_VALUE_LIMIT: u128 = 100_000_000;

/// Builds the request headers of a call.
///
/// # Errors
/// Fails with the outcome *not executed* if a metadata value is not a valid header value.
pub(super) fn for_request(
    metadata: &Metadata,
    call: &RawCall,
    remaining: Option<Duration>,
) -> Result<HeaderMap, Failure> {
    let timeout = remaining.map(timeout);
    let added =
        [("traceparent", &call.traceparent), ("tracestate", &call.tracestate), ("grpc-timeout", &timeout)];
    let added = added.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));
    let mut headers = HeaderMap::new();
    for (key, value) in metadata.iter().filter(|(key, _)| !is_reserved(key)).chain(added) {
        let (Ok(name), Ok(value), true) =
            (HeaderName::try_from(key), HeaderValue::try_from(value), value.is_ascii())
        else {
            let detail = format!(
                "gRPC accepts only printable ASCII as metadata, but the value of `{key}` has other characters"
            );
            return Err(Failure::new(Outcome::NotExecuted, Reason::BadArguments, detail));
        };
        headers.insert(name, value);
    }
    Ok(headers)
}

/// Selects the response headers and trailers to forward to the caller.
pub(super) fn response_metadata(headers: &HeaderMap, trailers: &HeaderMap) -> AnswerMetadata {
    let entries = |all: &HeaderMap| {
        let forwarded = all.iter().filter(|(name, _)| !is_reserved(name.as_str()));
        forwarded
            .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
            .collect()
    };
    AnswerMetadata { headers: entries(headers), trailers: entries(trailers) }
}

fn is_reserved(key: &str) -> bool {
    key.starts_with("grpc-") || RESERVED.contains(&key)
}

/// Formats `grpc-timeout`, rounded up so that the caller's own deadline expires first.
fn timeout(remaining: Duration) -> String {
    match remaining.as_millis() + 1 {
        millis @ ..TIMEOUT_VALUE_LIMIT => format!("{millis}m"),
        millis => format!("{}S", millis.div_ceil(1000).min(TIMEOUT_VALUE_LIMIT - 1)),
    }
}
