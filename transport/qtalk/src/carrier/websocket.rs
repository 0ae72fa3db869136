//! qmux, qtalk's protocol for multiplexing channels, over WebSocket. Each qmux message is one binary
//! WebSocket message.

use std::{future::ready, io, sync::Arc};

use bytes::Bytes;
use futures_util::{SinkExt as _, TryStreamExt as _};
use http::{
    HeaderMap, HeaderValue, Request, Uri,
    header::{AUTHORIZATION, ORIGIN},
};
use qmesh_transport::outside::{WebSocket, WebSocketMessage};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Address, HostPort, address::is_loopback};
use crate::{Config, Session};

/// Allowance for the packet header, and for small messages that a peer may batch with the packet. A message
/// larger than the packet size plus this allowance closes the session.
const EXTRA_BYTES: usize = 4 << 10;

/// Decides whether to accept a WebSocket upgrade request. The second argument is true if the request arrived
/// in plaintext. The error message is sent to the client.
pub type UpgradeCheck = Arc<dyn Fn(&Request<()>, bool) -> Result<(), String> + Send + Sync>;

/// An accepted WebSocket connection.
pub(super) struct Upgraded {
    pub(super) session: Session,
    /// The bearer token from the upgrade request.
    pub(super) token: Option<String>,
}

/// Performs the server side of the WebSocket handshake.
pub(super) async fn accept(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    check: Option<&UpgradeCheck>,
    is_plaintext: bool,
    config: Config,
) -> io::Result<Upgraded> {
    let mut token = None;
    let check = |request: &Request<()>| {
        token = bearer(request.headers()).map(str::to_owned);
        check.map_or_else(|| check_origin(request.headers()), |check| check(request, is_plaintext))
    };
    let socket = WebSocket::accept(stream, message_bytes_max(&config), check).await?;
    Ok(Upgraded { session: session(socket, config), token })
}

/// Performs the client side of the WebSocket handshake. `endpoint` is the host and port of `address`.
pub(super) async fn connect(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    address: &Address,
    endpoint: &HostPort,
    token: Option<&str>,
    config: Config,
) -> io::Result<Session> {
    let value = |text: String| {
        let invalid_token =
            |_invalid| io::Error::new(io::ErrorKind::InvalidInput, "a token may contain only visible ASCII");
        HeaderValue::try_from(text.into_bytes()).map_err(invalid_token)
    };
    let mut headers = HeaderMap::new();
    // Send an origin, because Go's listener rejects a request without one.
    let scheme = if matches!(address, Address::Wss(..)) { "https" } else { "http" };
    headers.insert(ORIGIN, value(format!("{scheme}://{endpoint}"))?);
    if let Some(token) = token {
        let mut bearer = value(format!("Bearer {token}"))?;
        bearer.set_sensitive(true);
        headers.insert(AUTHORIZATION, bearer);
    }
    let socket =
        WebSocket::connect(stream, &address.to_string(), headers, message_bytes_max(&config)).await?;
    Ok(session(socket, config))
}

fn session(socket: WebSocket, config: Config) -> Session {
    let messages = socket.try_filter_map(|message| {
        ready(match message {
            WebSocketMessage::Binary(bytes) => Ok(Some(bytes)),
            WebSocketMessage::Text(_) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the peer sent text; qtalk accepts only binary messages",
            )),
            WebSocketMessage::Ping(_) | WebSocketMessage::Pong(_) | WebSocketMessage::Close { .. } => {
                Ok(None)
            }
        })
    });
    let messages = messages.with(|bytes: Bytes| ready(io::Result::Ok(WebSocketMessage::Binary(bytes))));
    Session::over_messages(messages, config)
}

const fn message_bytes_max(config: &Config) -> usize {
    config.packet_bytes_max as usize + EXTRA_BYTES
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Accepts a request only if it has no `Origin` header, or if the origin is on loopback or is the listener's
/// own address. Without this check, any web page could connect to a port on the browser's host.
fn check_origin(headers: &HeaderMap) -> Result<(), String> {
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let origin = Uri::try_from(origin.as_bytes()).unwrap_or_default();
    let is_this_port = origin.scheme_str() == Some("https")
        && origin
            .authority()
            .zip(headers.get(http::header::HOST))
            .is_some_and(|(own, host)| host == own.as_str());
    if is_this_port || origin.host().is_some_and(is_loopback) {
        return Ok(());
    }
    Err("only web pages served from this host may use this port".to_owned())
}
