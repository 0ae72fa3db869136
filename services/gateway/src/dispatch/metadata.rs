//! Which headers are the metadata of a call, in both directions.

use http::{HeaderMap, HeaderName, HeaderValue};
use qmesh::Code;

use crate::dispatch::status::Status;

/// Whether a header, in lower case, is between the caller and the service. The others have secrets, or
/// belong to HTTP, to a browser, or to a way in.
pub(crate) fn is_metadata(name: &str) -> bool {
    let first_word = name.split_once('-').map_or(name, |(first, _)| first);
    let is_of_family =
        matches!(first_word, "accept" | "connect" | "content" | "grpc" | "proxy" | "qmesh" | "sec");
    let is_of_http = matches!(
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
    // nginx takes `x-accel-…` in a response as orders.
    !is_of_family && !is_of_http && !name.starts_with("access-control-") && !name.starts_with("x-accel-")
}

/// The text of a header. The values of a repeated header are joined by commas.
///
/// # Errors
/// A value is not UTF-8.
pub(crate) fn text_of(headers: &HeaderMap, name: &HeaderName) -> Result<String, Status> {
    let mut text = String::new();
    for (place, value) in headers.get_all(name).iter().enumerate() {
        let wrong = |_| Status::refusal(Code::InvalidArgument, format!("the header `{name}` is not UTF-8"));
        text.push_str(if place == 0 { "" } else { "," });
        text.push_str(str::from_utf8(value.as_bytes()).map_err(wrong)?);
    }
    Ok(text)
}

/// Adds what a service has set to the headers of a response, with a prefix before each name.
pub(crate) fn add_to(headers: &mut HeaderMap, prefix: &str, entries: &[(String, String)]) {
    for (name, value) in entries.iter().filter(|(name, _)| is_metadata(name)) {
        // The service's node has checked both. A node that lies loses its entry.
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(format!("{prefix}{name}")), HeaderValue::try_from(value))
        {
            let _full = headers.try_append(name, value);
        }
    }
}
