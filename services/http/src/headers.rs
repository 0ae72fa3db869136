//! Which headers pass through the mesh.

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, TE, TRANSFER_ENCODING, UPGRADE},
};

/// Maximum size of the head of a request or response. A larger request gets status 431.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum number of headers in HTTP/1.
pub const HEADERS_MAX: usize = 512;
pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// Removes the hop-by-hop headers, and the mesh's own. An upgrade is kept if `keeps_upgrade` is set.
pub(crate) fn keep_end_to_end(headers: &mut HeaderMap, keeps_upgrade: bool) {
    let mut removed: Vec<_> = headers.keys().filter(|name| !is_end_to_end(name)).cloned().collect();
    if removed.is_empty() {
        return;
    }
    let listed = tokens(headers, CONNECTION).filter_map(|token| HeaderName::try_from(token).ok());
    removed.extend(listed.filter(|name| name != HOST && name != CONTENT_LENGTH));
    removed.extend(headers.contains_key(TRANSFER_ENCODING).then_some(CONTENT_LENGTH));
    let takes_trailers = has_token(headers, TE, "trailers");
    for name in removed.into_iter().filter(|name| !(keeps_upgrade && name == UPGRADE)) {
        headers.remove(name);
    }
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if keeps_upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
}

fn is_end_to_end(name: &HeaderName) -> bool {
    match name.as_str() {
        "connection"
        | "http2-settings"
        | "keep-alive"
        | "proxy-authorization"
        | "proxy-connection"
        | "te"
        | "transfer-encoding"
        | "upgrade" => false,
        // CGI and WSGI servers read `qmesh_caller` as `qmesh-caller`.
        name => {
            !name.strip_prefix("qmesh").is_some_and(|rest| rest.starts_with(|it: char| !it.is_alphanumeric()))
        }
    }
}

/// Whether servers trust a header to come from their proxy, as they do `X-Forwarded-For`. CGI and WSGI read any
/// punctuation as a hyphen.
#[must_use]
pub fn is_forwarding_header(name: &str) -> bool {
    let starts_with = |start: &[&str]| {
        let mut words = name.split(|it: char| !it.is_ascii_alphanumeric());
        start.iter().all(|wanted| words.next().is_some_and(|word| word.eq_ignore_ascii_case(wanted)))
    };
    starts_with(&["forwarded"]) || starts_with(&["x", "forwarded"]) || starts_with(&["x", "real", "ip"])
}

pub(crate) fn is_event_stream(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(EVENT_STREAM.as_bytes()))
}

/// Whether a request asks for an upgrade that may pass. After one to another version of HTTP, or to TLS, further
/// requests would bypass the rules.
pub(crate) fn asks_for_upgrade(headers: &HeaderMap) -> bool {
    let carries_requests = |value: &HeaderValue| {
        let protocols = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
        ["h2", "http", "tls"].iter().any(|name| protocols.contains(name))
    };
    headers.contains_key(UPGRADE)
        && has_token(headers, CONNECTION, "upgrade")
        && !headers.get_all(UPGRADE).iter().any(carries_requests)
        && !headers.contains_key(TRANSFER_ENCODING)
        && content_length(headers).unwrap_or(0) == 0
}

pub(crate) fn has_token(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    tokens(headers, name).any(|token| token.eq_ignore_ascii_case(wanted))
}

fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Whether the body has a transfer coding other than `chunked`, which would be lost on the way.
pub(crate) fn has_other_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    codings
        .next()
        .is_some_and(|first| !first.as_bytes().eq_ignore_ascii_case(b"chunked") || codings.next().is_some())
}

/// Joins the values of a repeated header.
pub(crate) fn joined(headers: &HeaderMap, name: &str, separator: &str) -> Vec<u8> {
    let values: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    values.join(separator.as_bytes())
}

/// The size of the headers in HTTP/1.
pub(crate) fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum()
}
