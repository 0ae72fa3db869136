//! HTTP on a mesh port: distinguishes the requests of nodes from other requests.

use super::first_bytes::{DetectedProtocol, FIRST_BYTES_MAX};

/// The subprotocol that a node requests in its WebSocket upgrade (`Sec-WebSocket-Protocol`).
pub(crate) const WEBSOCKET_PROTOCOL: &str = "qmesh-node.v1";
/// The prefixes of HTTP requests. `PRI` is HTTP/2.
pub(super) const METHODS: [&[u8]; 10] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"DELETE ",
    b"CONNECT ",
    b"OPTIONS ",
    b"TRACE ",
    b"PATCH ",
    b"PRI ",
];

/// Detects whether `bytes` start an HTTP request, and of which kind.
pub(super) fn read(bytes: &[u8]) -> DetectedProtocol {
    if METHODS.iter().any(|method| method.len() > bytes.len() && method.starts_with(bytes)) {
        return DetectedProtocol::Undecided;
    }
    if !METHODS.iter().any(|method| bytes.starts_with(method)) {
        return DetectedProtocol::Unknown;
    }
    let bytes = &bytes[..bytes.len().min(FIRST_BYTES_MAX)];
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
    match end {
        Some(end) if is_node(&bytes[..end]) => DetectedProtocol::WebSocket,
        None if bytes.len() < FIRST_BYTES_MAX => DetectedProtocol::Undecided,
        Some(_) | None => DetectedProtocol::Http,
    }
}

/// Whether this is a node's request for a session.
fn is_node(head: &[u8]) -> bool {
    head.starts_with(b"GET ")
        && has_header_value(head, "upgrade", "websocket")
        && has_header_value(head, "sec-websocket-protocol", WEBSOCKET_PROTOCOL)
}

/// Whether the header `name` lists `value`.
fn has_header_value(head: &[u8], name: &str, value: &str) -> bool {
    let lines = head.split(|byte| *byte == b'\n').skip(1);
    let headers = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
    headers
        .filter(|(found, _)| found.eq_ignore_ascii_case(name))
        .flat_map(|(_, values)| values.split(','))
        .any(|found| found.trim().eq_ignore_ascii_case(value))
}

/// Whether the first bytes of an HTTP request can belong to a WebSocket upgrade.
pub(super) fn may_be_upgrade(first: &[u8]) -> bool {
    let is_complete = first.windows(4).any(|window| window == b"\r\n\r\n");
    first.starts_with(b"GET") && (!is_complete || has_header_value(first, "upgrade", "websocket"))
}
