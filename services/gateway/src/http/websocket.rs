//! Upgrades an HTTP/1.1 request to a WebSocket.

use std::{io, sync::Arc, time::Duration};

use futures_util::{SinkExt as _, StreamExt as _};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
    header::{
        CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
        UPGRADE,
    },
};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
pub(crate) use qmesh::outside::{WebSocket, WebSocketMessage as Message};
use qmesh::{Code, limit::Limit};
use qmesh_ingress::budget::Account;

use crate::{
    dispatch::{counters::Slot, memory::CONNECTION_BYTES, shared::Shared, status::Status},
    http::body::{self, Body},
};

/// Maximum bytes that a client may send before it authenticates. Beyond it, the WebSocket is closed.
const UNAUTHENTICATED_BYTES_MAX: u64 = 64 << 10;
/// Memory reserved for each WebSocket, in addition to its connection's.
const WEBSOCKET_BYTES: usize = 4 << 10;
/// Maximum length of the reason in a close frame.
const CLOSE_REASON_BYTES: usize = 123;
/// Time for a client to read the last frames and confirm the close.
pub(crate) const CLOSING_TIME_MAX: Duration = Duration::from_secs(2);
/// The WebSocket protocol version that RFC 6455 defines.
const VERSION: HeaderValue = HeaderValue::from_static("13");

/// Whether a request asks for a WebSocket.
pub(crate) fn is_upgrade<B>(request: &Request<B>) -> bool {
    list_items(request.headers(), &UPGRADE).any(|item| item.eq_ignore_ascii_case("websocket"))
}

/// Whether a request offers this subprotocol.
pub(crate) fn offers<B>(request: &Request<B>, protocol: &str) -> bool {
    protocols(request).any(|item| item == protocol)
}

/// The subprotocols that a request offers.
pub(crate) fn protocols<B>(request: &Request<B>) -> impl Iterator<Item = &str> {
    list_items(request.headers(), &SEC_WEBSOCKET_PROTOCOL)
}

/// Shortens a message to fit into a close frame.
pub(crate) fn close_reason(text: &str) -> String {
    text[..text.floor_char_boundary(CLOSE_REASON_BYTES)].to_owned()
}

/// Completes the handshake, and passes the WebSocket to `run` on a task that stops with the port. The
/// response names the subprotocol if the client [`offers`] it. `run` must call [`admit`] once the
/// caller is authenticated.
pub(crate) fn upgrade<F: Future<Output = ()> + Send + 'static>(
    shared: &Arc<Shared>,
    mut request: Request<Incoming>,
    protocol: &'static str,
    message_bytes_max: usize,
    run: impl FnOnce(WebSocket) -> F + Send + 'static,
) -> Response<Body> {
    let Some(accept) = accept_key(&request) else {
        let text = "this path takes a WebSocket of version 13, over HTTP/1.1; a proxy has to pass on the \
                    headers Upgrade and Connection";
        let mut response = Status::refusal(Code::InvalidArgument, text).problem();
        response.headers_mut().insert(SEC_WEBSOCKET_VERSION, VERSION);
        return response;
    };
    let reservation = match reserve(shared) {
        Ok(reservation) => reservation,
        Err(status) => return status.problem(),
    };
    let mut response = body::empty(StatusCode::SWITCHING_PROTOCOLS);
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    if offers(&request, protocol) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    }
    let upgraded = hyper::upgrade::on(&mut request);
    let serve = async move {
        let _reservation = reservation;
        match upgraded.await {
            Ok(stream) => {
                let mut socket = WebSocket::upgraded(TokioIo::new(stream), message_bytes_max).await;
                socket.limit_reading(Some(UNAUTHENTICATED_BYTES_MAX));
                Box::pin(run(socket)).await;
            }
            Err(error) => tracing::debug!(target: "qmesh::gateway", %error, "an upgrade has failed"),
        }
    };
    let closed = shared.closed.clone();
    let serve = Box::pin(serve);
    shared.node.spawn_named("gateway/websockets", async move {
        closed.run_until_cancelled(serve).await;
    });
    response
}

/// Counts a WebSocket against the limit and the memory budget.
pub(crate) fn reserve(shared: &Shared) -> Result<Slot, Status> {
    let max = websockets_max(shared);
    let reserved = shared.counters.websockets.reserve(1, max);
    let reserved = reserved.ok_or_else(|| shared.too_many("WebSockets", Limit::GatewayWebSockets, max))?;
    Ok((reserved, shared.memory.websockets().reserve(WEBSOCKET_BYTES)?))
}

/// Lets an authenticated client send messages of any allowed size, which are charged to its account.
pub(crate) fn admit(socket: &mut WebSocket, account: Account) {
    let mut reservation = account.into_reservation();
    socket.limit_reading(None);
    socket.limit_memory(move |bytes| reservation.resize(bytes).is_ok());
}

/// Sends a close frame, and discards the client's input until it closes. Closing with unread input would reset
/// the connection, and the client could miss the last frames.
pub(crate) async fn close(socket: &mut WebSocket, frame: Option<Message>) -> io::Result<()> {
    if let Some(frame) = frame {
        socket.send(frame).await?;
    }
    // Reading also replies to a client's close frame. It ends early if a message was rejected.
    while let Some(Ok(_)) = socket.next().await {}
    socket.shutdown().await
}

/// The number of WebSockets that may be open. They get at most half of the memory budget, so that idle ones
/// leave room for large messages.
pub(crate) fn websockets_max(shared: &Shared) -> usize {
    shared.limits.websockets.min(shared.memory.budget.limit() / 2 / (CONNECTION_BYTES + WEBSOCKET_BYTES))
}

/// Computes `Sec-WebSocket-Accept` for a valid handshake.
fn accept_key(request: &Request<Incoming>) -> Option<HeaderValue> {
    let headers = request.headers();
    let key = headers.get(SEC_WEBSOCKET_KEY)?.as_bytes();
    let is_valid = request.method() == Method::GET
        && request.version() == Version::HTTP_11
        && is_upgrade(request)
        && list_items(headers, &CONNECTION).any(|item| item.eq_ignore_ascii_case("upgrade"))
        && headers.get(SEC_WEBSOCKET_VERSION) == Some(&VERSION)
        && data_encoding::BASE64.decode(key).is_ok_and(|key| key.len() == 16);
    HeaderValue::try_from(WebSocket::accept_key(key)).ok().filter(|_| is_valid)
}

/// Splits a list-valued header.
fn list_items<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name.clone()).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}
