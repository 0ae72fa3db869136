//! WebSocket with binary frames, for browsers: the handshake, and the sessions that a client can resume.
//!
//! In reading order: `frame` is the wire format, `value` encodes typed responses, `session` is the state
//! machine, `calls` runs the calls in the mesh, `link` is one connection, and `driver` is a session's task.

mod calls;
mod driver;
mod frame;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod link;
mod session;
mod value;

use std::{collections::HashMap, io, sync::Arc};

use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, Response};
use hyper::body::Incoming;
use parking_lot::Mutex;
use qmesh::Code;
use qmesh_ingress::Named;
use tokio::{sync::mpsc, time::timeout};

use self::{
    driver::Driver,
    frame::{FrameError, Hello, Outgoing, SessionId},
    link::{CloseReason, Link},
};
use crate::{
    dispatch::{access::RequestAuth, shared::Shared, status::Status},
    http::{
        body::Body,
        websocket::{self, CLOSING_TIME_MAX, Message, WebSocket},
    },
};

/// The path of the WebSocket endpoint.
pub(crate) const PATH: &str = "/qmesh/socket";
const SUBPROTOCOL: &str = "qmesh.v1";

/// The handler of the browser protocol.
#[derive(Clone)]
pub(crate) struct Browser {
    shared: Arc<Shared>,
    sessions: Arc<Mutex<HashMap<SessionId, Entry>>>,
}

/// A session table entry, through which a new connection resumes the session.
struct Entry {
    /// The caller's name. Sessions are matched by name, because a caller's token or certificate may change.
    caller: String,
    /// Passes a new connection to the session's task. Boxed, because the channel allocates 32 slots.
    links: mpsc::Sender<Box<Link>>,
}

/// Keeps a session in the table until it is dropped.
struct SessionGuard {
    browser: Browser,
    id: SessionId,
}

impl Browser {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), sessions: Arc::default() }
    }

    pub(crate) fn serve(&self, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
        if websocket::is_upgrade(&request) && !websocket::offers(&request, SUBPROTOCOL) {
            let text = format!("this path takes a WebSocket with the subprotocol {SUBPROTOCOL}");
            return Status::refusal(Code::InvalidArgument, text).problem();
        }
        let (this, bytes_max) = (self.clone(), self.shared.limits.message_bytes_max);
        websocket::upgrade(&self.shared, request, SUBPROTOCOL, bytes_max, move |socket| {
            this.connect(auth, socket)
        })
    }

    /// Serves one connection. Authenticates it, passes it to a session as a `Link`, and closes the socket
    /// when the session hands it back.
    async fn connect(self, auth: RequestAuth, mut socket: WebSocket) {
        let auth_result = tokio::select! {
            biased;
            () = self.shared.draining() => Err(Status::refusal(Code::Unavailable, "the gateway is stopping")),
            auth_result = self.authenticate(&auth, &mut socket) => auth_result,
        };
        let (mut socket, refusal, CloseReason { code, reason }) = match auth_result {
            Ok((hello, named)) => {
                let (link, returned_socket) = Link::new(socket, hello, named);
                self.attach(link).await;
                let Ok((socket, close_reason)) = returned_socket.await else { return };
                (socket, None, close_reason)
            }
            Err(status) => {
                let refused = Outgoing::Refused { error: value::error(&status) };
                (socket, Some(refused.encode()), CloseReason::refused())
            }
        };
        let close = async {
            if let Some(refusal) = refusal {
                socket.send(Message::Binary(refusal)).await?;
            }
            websocket::close(&mut socket, Some(Message::Close { code, reason })).await
        };
        let _gone_or_late = timeout(CLOSING_TIME_MAX, close).await;
    }

    /// Reads the first frame, and authenticates the caller. Returns that frame, and the caller with the
    /// expiry time of its credentials.
    async fn authenticate(
        &self,
        auth: &RequestAuth,
        socket: &mut WebSocket,
    ) -> Result<(Hello, Named), Status> {
        let first = async {
            loop {
                match socket.next().await {
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                    Some(Ok(Message::Binary(first))) => return Ok(first),
                    Some(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
                        return Err(Status::refusal(Code::ResourceExhausted, "the hello is too large"));
                    }
                    _ => {
                        let text = "the first message has to be a binary hello";
                        return Err(Status::refusal(Code::InvalidArgument, text));
                    }
                }
            }
        };
        let hello = match timeout(self.shared.limits.handshake_time, first).await {
            Ok(Ok(first)) => Hello::decode(&first).map_err(|error| match error {
                FrameError::Version { .. } => Status::refusal(Code::Unimplemented, error.to_string()),
                _ => Status::refusal(Code::InvalidArgument, error.to_string()),
            }),
            Ok(Err(refusal)) => Err(refusal),
            Err(_late) => Err(Status::refusal(Code::Unavailable, "no hello arrived in time")),
        };
        let mut hello = hello.inspect_err(|_| self.shared.counters.count_broken_connection())?;
        let named = self.shared.authenticate(auth, hello.token.take().as_deref()).await?;
        websocket::admit(socket, self.shared.memory.account(&named.caller));
        Ok((hello, named))
    }

    /// Attaches a connection to the requested session, or else to a new session. If the requested session
    /// belongs to another caller, it is treated as expired.
    async fn attach(&self, mut link: Link) {
        let caller = link.named.caller.to_string();
        let existing_session = link.hello.session.and_then(|id| {
            self.sessions
                .lock()
                .get(&id)
                .filter(|entry| entry.caller == caller)
                .map(|entry| entry.links.clone())
        });
        if let Some(links) = existing_session {
            let Err(mpsc::error::SendError(unsent)) = links.send(Box::new(link)).await else { return };
            link = *unsent;
        }
        // The session id is a secret, so it needs a secure generator. `rand`'s thread-local generator is
        // cryptographically secure.
        let id: SessionId = rand::random();
        let (links, reconnections) = mpsc::channel(1);
        self.sessions.lock().insert(id, Entry { caller, links });
        let (guard, driver) =
            (SessionGuard { browser: self.clone(), id }, Driver::new(&self.shared, id, link));
        let closed = self.shared.closed.clone();
        self.shared.node.spawn_named("gateway/sessions", async move {
            let _guard = guard;
            closed.run_until_cancelled(Box::pin(driver.run(reconnections))).await;
        });
    }
}

// === impl SessionGuard ===

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.browser.sessions.lock().remove(&self.id);
    }
}
