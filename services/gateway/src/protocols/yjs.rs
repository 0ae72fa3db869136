//! The protocol of `y-websocket`, for documents: the handshake, and the closing of the connection.
//!
//! In reading order: `message` is the wire format, `awareness` tracks the clients' states, `refusal` slows refused
//! clients, and `session` exchanges updates with the document's owner. `read` serves plain HTTP. The gateway never
//! decodes a document.

mod awareness;
pub(crate) mod message;
pub(crate) mod read;
mod refusal;
mod session;

use std::{
    hash::{BuildHasher as _, RandomState},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::future::maybe_done;
use http::{Request, Response};
use hyper::body::Incoming;
use qmesh::Code;
use qmesh_ingress::Named;
use qmesh_replicas::relay::{METHOD, SERVICE, UPDATE_BYTES_MAX};
use tokio::time::{sleep, timeout};

use self::{refusal::Refusals, session::Session};
use crate::{
    dispatch::{
        access::{CHECK_EVERY, RequestAuth, is_token_parameter},
        limits::Limits,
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
/// The usual query parameter for a token, because `y-websocket` 1 cannot set subprotocols. On other paths, it may be
/// a field of the request.
const AUTH_PARAMETER: &str = "auth";
/// How long the close of a Yjs connection waits for its last edits to be stored.
const CLOSE_FLUSH_TIME: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Yjs {
    shared: Arc<Shared>,
    refusals: Arc<Refusals>,
    hasher: RandomState,
}

/// A connection whose handshake is answered.
struct Connection {
    name: String,
    /// Empty unless it is authenticated.
    caller: String,
    /// Identifies the name and the credentials.
    client: u64,
    /// See [`Refusals::delay`].
    delay: Duration,
}

/// Whether a request is the handshake of a Yjs client.
pub(crate) fn is_handshake(request: &Request<Incoming>) -> bool {
    request.uri().path().starts_with(PATH) && websocket::is_upgrade(request)
}

impl Yjs {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        let refusals = Arc::new(Refusals::new(websocket::websockets_max(shared) / 4));
        Self { shared: Arc::clone(shared), refusals, hasher: RandomState::new() }
    }

    /// Opens the document before the upgrade, so that clients do not count as connected during an outage. A refusal
    /// follows the upgrade, because browsers show scripts only close codes.
    pub(crate) async fn serve(
        &self,
        auth: RequestAuth,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let name = read::decode_name(&request.uri().path()[PATH.len()..])?;
        let token = token(&request, self.shared.callers.asks_for_proof())?;
        let client = self.hasher.hash_one((&name, &token, &auth.authorization));
        let mut connection =
            Connection { name, caller: String::new(), client, delay: self.refusals.delay(client) };
        let opening = async {
            let named = self.shared.authenticate(&auth, token.as_deref()).await?;
            connection.caller = named.caller.to_string();
            self.shared.check_rules(&named.caller, SERVICE, METHOD)?;
            self.shared.node.count_call(&named.caller, SERVICE, METHOD)?;
            let session = Session::open(&self.shared, &named, &connection.name).await;
            Ok::<_, Status>((named, session.map_err(|error| read::status(&self.shared, &error))?))
        };
        let opened = match Box::pin(opening).await {
            Err(status) if status.code == Code::Unavailable || status.retry_after.is_some() => {
                return Err(status);
            }
            opened => opened,
        };
        // The default limit is below the size of a document, and clients cannot split their backlog.
        let lowered =
            Some(self.shared.limits.message_bytes_max).filter(|it| *it < Limits::default().message_bytes_max);
        let (this, bytes_max) = (self.clone(), lowered.unwrap_or(UPDATE_BYTES_MAX));
        Ok(websocket::upgrade(&self.shared, request, SUBPROTOCOL, bytes_max, move |mut socket| async move {
            match opened {
                Ok((named, session)) => Box::pin(this.run(connection, &named, session, &mut socket)).await,
                Err(status) => Box::pin(this.close(&connection, &mut socket, &status)).await,
            }
        }))
    }

    async fn run(
        &self,
        mut connection: Connection,
        named: &Named,
        mut session: Session,
        socket: &mut WebSocket,
    ) {
        websocket::admit(socket, self.shared.memory.account(&named.caller));
        let log = |why: &str| self.refusals.log(&connection.name, &connection.caller, why);
        let ended = tokio::select! {
            biased;
            () = self.shared.draining() => Status::refusal(Code::Unavailable, "the gateway is stopping"),
            denied = until_denied(&self.shared, named) => denied,
            Err(error) = Box::pin(session.run(socket, log)) => read::status(&self.shared, &error),
        };
        // A client must not keep showing that it is synced.
        if session.has_synced() {
            connection.delay = Duration::ZERO;
        }
        let session = (ended.code == Code::Unavailable).then_some(session);
        let mut flushing = pin!(maybe_done(async {
            if let Some(session) = session
                && let Err(why) = Box::pin(session.flush()).await
            {
                log(&format!("its last edits may not be stored: {why}"));
            }
        }));
        let _stored_or_late = timeout(CLOSE_FLUSH_TIME, &mut flushing).await;
        let flushing = self.shared.drain_started.run_until_cancelled(flushing);
        tokio::join!(biased; Box::pin(self.close(&connection, socket, &ended)), flushing);
    }

    async fn close(&self, connection: &Connection, socket: &mut WebSocket, ended: &Status) {
        let (Connection { name, caller, client, delay }, why) = (connection, &*ended.text);
        tracing::debug!(target: "qmesh::gateway", name, why, "a Yjs connection has ended");
        let is_refused = ended.code != Code::Unavailable;
        if is_refused {
            self.refusals.log(name, caller, why);
            self.shared.drain_started.run_until_cancelled(self.refusals.hold(socket, why, *delay)).await;
        }
        let close = Message::Close { code: close_code(ended.code), reason: websocket::close_reason(why) };
        let _gone_or_late = timeout(CLOSING_TIME_MAX, websocket::close(socket, Some(close))).await;
        if is_refused {
            self.refusals.remember(*client, *delay);
        }
    }
}

/// The token of the subprotocols, or, unless a header has credentials, of the query. If the gateway asks for no
/// proof, the query is meant for a proxy.
fn token(request: &Request<Incoming>, asks_for_proof: bool) -> Result<Option<String>, Status> {
    let offered = websocket::protocols(request).find_map(|it| it.strip_prefix(BEARER)).map(str::to_owned);
    if offered.is_some() && !websocket::offers(request, SUBPROTOCOL) {
        let text = format!("offer both subprotocols: {SUBPROTOCOL} and {BEARER}TOKEN");
        return Err(Status::refusal(Code::InvalidArgument, text));
    }
    let query = request
        .uri()
        .query()
        .filter(|_| asks_for_proof && !request.headers().contains_key(http::header::AUTHORIZATION));
    let mut parameters = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    Ok(offered.or_else(|| {
        parameters
            .find(|(name, _)| is_token_parameter(name) || name.eq_ignore_ascii_case(AUTH_PARAMETER))
            .map(|(_, it)| it.into())
    }))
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

/// After a code from 4400 to 4499, `y-websocket` 3.1 does not reconnect.
const fn close_code(code: Code) -> u16 {
    match code {
        Code::InvalidArgument => 4400,
        Code::Unauthenticated => 4401,
        Code::PermissionDenied => 4403,
        Code::NotFound => 4410,
        Code::ResourceExhausted => 4413,
        _ => 1013,
    }
}
