//! The protocol of `y-websocket`, for documents: the handshake, and the closing of the connection.
//!
//! In reading order: `message` is the wire format, `awareness` tracks the clients' states, and `session` exchanges
//! updates with the document's owner. The gateway never decodes a document.

mod awareness;
pub(crate) mod message;
mod session;

use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use qmesh::Code;
use qmesh_ingress::Named;
use qmesh_replicas::relay::{METHOD, SERVICE};
use tokio::time::{sleep, timeout};

use crate::{
    dispatch::{
        access::{CHECK_EVERY, RequestAuth},
        shared::Shared,
        status::Status,
    },
    http::{
        body::Body,
        websocket::{self, CLOSING_TIME_MAX, Message, WebSocket},
    },
};

/// The start of the path. The document's name follows.
pub(crate) const PATH: &str = "/qmesh/yjs/";
const SUBPROTOCOL: &str = "yjs";
/// The start of the subprotocol that carries a token, because browsers cannot set headers for a WebSocket.
const BEARER: &str = "bearer.";

pub(crate) fn serve(shared: &Arc<Shared>, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
    let Ok(name) = percent_decode_str(&request.uri().path()[PATH.len()..]).decode_utf8().map(String::from)
    else {
        return Status::refusal(Code::InvalidArgument, "the document's name is not UTF-8").problem();
    };
    let token = websocket::protocols(&request).find_map(|it| it.strip_prefix(BEARER)).map(str::to_owned);
    if token.is_some() && !websocket::offers(&request, SUBPROTOCOL) {
        let text = format!("offer both subprotocols: {SUBPROTOCOL} and {BEARER}TOKEN");
        return Status::refusal(Code::InvalidArgument, text).problem();
    }
    let (gateway, bytes_max) = (Arc::clone(shared), shared.limits.message_bytes_max);
    websocket::upgrade(shared, request, SUBPROTOCOL, bytes_max, move |mut socket| async move {
        let ended = tokio::select! {
            biased;
            () = gateway.draining() => Status::refusal(Code::Unavailable, "the gateway is stopping"),
            ended = Box::pin(connect(&gateway, &auth, token, &name, &mut socket)) => ended,
        };
        tracing::debug!(target: "qmesh::gateway", name, why = ended.text, "a Yjs connection has ended");
        let close =
            Message::Close { code: close_code(ended.code), reason: websocket::close_reason(&ended.text) };
        let _gone_or_late = timeout(CLOSING_TIME_MAX, websocket::close(&mut socket, Some(close))).await;
    })
}

/// Serves a connection, and returns why it has ended.
async fn connect(
    shared: &Shared,
    auth: &RequestAuth,
    token: Option<String>,
    name: &str,
    socket: &mut WebSocket,
) -> Status {
    let named = match shared.authenticate(auth, token.as_deref()).await {
        Ok(named) => named,
        Err(status) => return status,
    };
    websocket::admit(socket, shared.memory.account(&named.caller));
    tokio::select! {
        biased;
        denied = until_denied(shared, &named) => denied,
        Err(error) = session::run(shared, &named, name, socket) => {
            Status::refusal(qmesh::ErrorCode::code(&error), error.to_string())
        }
    }
}

/// Resolves when the caller's credentials have lapsed, or no rule allows the connection.
async fn until_denied(shared: &Shared, named: &Named) -> Status {
    loop {
        let proven = shared.check_proof(&named.caller, &named.validity());
        if let Err(status) = proven.and_then(|()| shared.check_rules(&named.caller, SERVICE, METHOD)) {
            return status;
        }
        sleep(CHECK_EVERY).await;
    }
}

/// After a code from 4400 to 4499, `y-websocket` does not reconnect.
const fn close_code(code: Code) -> u16 {
    match code {
        Code::InvalidArgument => 4400,
        Code::Unauthenticated => 4401,
        Code::PermissionDenied => 4403,
        Code::ResourceExhausted => 4413,
        _ => 1013,
    }
}
