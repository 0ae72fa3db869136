//! Maps between HTTP headers and call metadata.

use http::{HeaderMap, HeaderName, HeaderValue};
use qmesh::{Code, policy::VERSION_KEY};

use crate::dispatch::status::Status;

/// The header with a caller's credentials for an imported gRPC server. The gateway forwards it unread.
pub(crate) const SERVER_AUTHORIZATION: &str = "qmesh-server-authorization";

/// Whether a lowercase header is forwarded between caller and service. Other headers contain secrets, or
/// belong to HTTP, the browser or a gateway protocol.
pub(crate) fn is_metadata(name: &str) -> bool {
    let first_word = name.split_once('-').map_or(name, |(first, _)| first);
    let has_reserved_prefix =
        matches!(first_word, "accept" | "connect" | "content" | "grpc" | "proxy" | "qmesh" | "sec")
            && !matches!(name, SERVER_AUTHORIZATION | VERSION_KEY);
    let is_http_header = matches!(
        name,
        "alt-svc"
            | "authorization"
            | "cache-control"
            | "connection"
            | "cookie"
            | "date"
            | "expect"
            | "host"
            | "http2-settings"
            | "keep-alive"
            | "origin"
            | "pragma"
            | "priority"
            | "referer"
            | "set-cookie"
            | "strict-transport-security"
            | "te"
            | "traceparent"
            | "tracestate"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
            | "user-agent"
            | "vary"
            | "x-grpc-web"
            | "x-user-agent"
    );
    // nginx interprets `x-accel-…` response headers as commands.
    !has_reserved_prefix
        && !is_http_header
        && !name.starts_with("access-control-")
        && !name.starts_with("x-accel-")
}

/// Returns a header's value. Repeated values are joined with commas.
///
/// # Errors
/// A value is not UTF-8.
pub(crate) fn text_of(headers: &HeaderMap, name: &HeaderName) -> Result<String, Status> {
    let mut text = String::new();
    for (index, value) in headers.get_all(name).iter().enumerate() {
        let not_utf8 =
            |_| Status::refusal(Code::InvalidArgument, format!("the header `{name}` is not UTF-8"));
        text.push_str(if index == 0 { "" } else { "," });
        text.push_str(str::from_utf8(value.as_bytes()).map_err(not_utf8)?);
    }
    Ok(text)
}

/// Adds a service's response metadata to `headers`, with `prefix` before each name.
pub(crate) fn add_to(headers: &mut HeaderMap, prefix: &str, entries: &[(String, String)]) {
    for (name, value) in entries.iter().filter(|(name, _)| is_metadata(name)) {
        // The service's node has validated the name and value. Invalid entries from a faulty node are
        // dropped.
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(format!("{prefix}{name}")), HeaderValue::try_from(value))
        {
            let _full = headers.try_append(name, value);
        }
    }
}
