//! The headers of an imported call: caller, key, metadata, deadline and trace context in the request, and
//! headers, trailers and error details in the response.

use std::{fmt::Display, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use qmesh::{
    Context, Failure, Outcome, Reason,
    raw::{AnswerMetadata, RawCall},
};

use super::exchange::{ENCODING, GZIP};
use crate::dispatch::details::{self, ErrorDetails};

/// The headers for [`Context::caller`], [`Context::on_behalf_of`] and [`Context::key`]. Metadata with these
/// keys is dropped, so callers cannot forge them.
const IDENTITY: [&str; 3] = ["qmesh-caller", "qmesh-on-behalf-of", "qmesh-key"];
/// The ASCII characters to escape in a value that percent-decoding must restore exactly.
const REVERSIBLE: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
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
/// Fails with the outcome *not executed* if a binary metadata value is not Base64.
pub(super) fn for_request(
    cx: &Context,
    call: &RawCall,
    remaining: Option<Duration>,
) -> Result<HeaderMap, Failure> {
    let mut headers = from_metadata(cx.metadata().iter())?;
    let (caller, client) = (cx.caller().to_string(), cx.on_behalf_of().map(ToString::to_string));
    let values = [Some(caller.as_str()), client.as_deref(), Some(cx.key()).filter(|key| !key.is_empty())];
    for (key, value) in IDENTITY.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))) {
        append(&mut headers, key, value, REVERSIBLE)?;
    }
    let timeout = remaining.map(timeout);
    let added = [
        ("traceparent", call.traceparent.as_deref()),
        ("tracestate", call.tracestate.as_deref()),
        ("grpc-timeout", timeout.as_deref()),
        (ENCODING, cx.metadata().get(ENCODING).filter(|encoding| *encoding == GZIP)),
    ];
    for (key, value) in added.into_iter().filter_map(|(key, value)| Some((key, value?))) {
        append(&mut headers, key, value, CONTROLS)?;
    }
    Ok(headers)
}

/// Converts the metadata that a caller may set to headers.
fn from_metadata<'a>(metadata: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<HeaderMap, Failure> {
    let mut headers = HeaderMap::new();
    for (key, value) in metadata {
        // Only the sender checks that keys are in lower case, and header names ignore case.
        let key = key.to_ascii_lowercase();
        if is_reserved(&key) || is_identity(&key) {
            continue;
        }
        if !key.ends_with("-bin") {
            append(&mut headers, &key, value.trim_matches(' '), CONTROLS)?;
            continue;
        }
        // The gateway joins repeated values with commas, which some servers do not split.
        for value in value.split(',').map(str::trim) {
            if details::decode_binary(value).is_none() {
                return Err(invalid(&key, "a key that ends in `-bin` needs a value in Base64"));
            }
            append(&mut headers, &key, value, CONTROLS)?;
        }
    }
    Ok(headers)
}

/// Selects the response headers and trailers to forward to the caller.
pub(super) fn response_metadata(headers: &HeaderMap, trailers: &HeaderMap) -> AnswerMetadata {
    let entries = |all: &HeaderMap| -> Vec<_> {
        let forwarded = all.iter().filter(|(name, _)| !is_reserved(name.as_str()));
        forwarded
            .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
            .collect()
    };
    let mut metadata = AnswerMetadata { headers: entries(headers), trailers: entries(trailers) };
    // The details come first, because the node omits the entries that exceed its limit.
    let details = details::trailer(&error_details(trailers, details::bytes_beside(&metadata)));
    metadata.trailers.splice(..0, details);
    metadata
}

/// The server's error details as an encoded `google.rpc.Status`. Empty if there are none.
pub(super) fn error_details(trailers: &HeaderMap, other_bytes: usize) -> Vec<u8> {
    let value = trailers.get(details::TRAILER).and_then(|value| value.to_str().ok());
    value.map(|value| ErrorDetails::from_trailer(value, other_bytes).encode()).unwrap_or_default()
}

/// Adds a header. gRPC allows only printable ASCII, so `escaped` and non-ASCII bytes are percent-encoded.
fn append(
    headers: &mut HeaderMap,
    key: &str,
    value: &str,
    escaped: &'static AsciiSet,
) -> Result<(), Failure> {
    let name = HeaderName::try_from(key).map_err(|error| invalid(key, error))?;
    let encoded = utf8_percent_encode(value, escaped).to_string();
    let mut value = HeaderValue::try_from(encoded).map_err(|error| invalid(key, error))?;
    value.set_sensitive(key.ends_with("authorization"));
    headers.append(name, value);
    Ok(())
}

fn invalid(key: &str, why: impl Display) -> Failure {
    let detail = format!("the metadata `{key}` cannot be sent to a gRPC server: {why}");
    Failure::new(Outcome::NotExecuted, Reason::BadArguments, detail)
}

/// Whether `key` is one of [`IDENTITY`], also in a spelling that some frameworks treat as equal.
fn is_identity(key: &str) -> bool {
    key.starts_with("qmesh") && IDENTITY.contains(&key.replace(['_', '.'], "-").as_str())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_cannot_name_an_identity_header_in_any_spelling() {
        for key in ["qmesh-caller", "qmesh-on-behalf-of", "qmesh-key", "qmesh_caller", "qmesh.on_behalf-of"] {
            assert!(is_identity(key), "{key}");
        }
        for key in ["caller", "qmesh-keys", "qmesh-server-authorization"] {
            assert!(!is_identity(key), "{key}");
        }
    }

    #[test]
    fn letter_case_does_not_bypass_the_checks() {
        for key in ["Qmesh-Caller", "QMESH_ON_BEHALF_OF", "qmesh-Key", "Grpc-Timeout", "Host", "TraceParent"]
        {
            let headers = from_metadata([(key, "node/admin"), ("Tenant", "a")]).unwrap();
            assert_eq!(headers.len(), 1, "{key}");
            assert_eq!(headers["tenant"], "a");
        }
        assert!(from_metadata([("Seal-BIN", "?")]).unwrap_err().detail().contains("Base64"));
    }
}
