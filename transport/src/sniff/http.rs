//! HTTP on a mesh port: detects requests from nodes, and responds to all other requests.

use std::io;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink},
    time::{Duration, timeout},
};

use super::{
    ByteStream,
    first_bytes::{DetectedProtocol, FIRST_BYTES_MAX},
};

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
/// Time limit for a client to read the response and close the connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of request body bytes to discard, so that the client can go on to read the response.
const BODY_BYTES_MAX: u64 = 1 << 20;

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

/// Responds with an explanation of what this port is for, and closes the connection.
pub(super) async fn answer(stream: &mut impl ByteStream, console: Option<&str>) -> io::Result<()> {
    let response = response_text(console);
    let responding = async {
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        // Discard the rest of the request. Closing a connection with unread bytes makes the OS reset it,
        // which would lose the response.
        copy(&mut (&mut *stream).take(BODY_BYTES_MAX), &mut sink()).await
    };
    timeout(RESPONSE_TIMEOUT, responding).await?.map(drop)
}

fn response_text(console: Option<&str>) -> String {
    let console = console.map_or_else(String::new, |url| format!("The console of this node is at {url}\n"));
    let text = format!("This port is for nodes of a qmesh mesh, and serves no pages.\n{console}");
    let length = text.len();
    format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\n\
         Connection: close\r\n\r\n{text}"
    )
}
