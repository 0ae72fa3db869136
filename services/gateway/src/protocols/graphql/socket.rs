//! Drives `graphql-transport-ws` on one WebSocket: timers, operations and writes.

use std::{io, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    SinkExt, StreamExt,
    stream::{Abortable, BoxStream, SelectAll},
};
use http::{Request, Response};
use hyper::body::Incoming;
use qmesh::limit::Limit;
use qmesh_ingress::{
    Named,
    budget::{Account, STALLED_STREAM_BYTES},
};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    Engine,
    events::events,
    operation::RequestContext,
    protocol::{self, Close, Event, PROTOCOL, ProtocolState, Step},
};
use crate::{
    dispatch::{access::RequestAuth, call::ExternalCall},
    http::{
        body::Body,
        websocket::{self, Message, WebSocket},
    },
};

/// Timeout for `connection_init`. After it, the socket is closed with 4408.
const INITIALISATION_MAX: Duration = Duration::from_secs(5);
/// Ping interval. Proxies drop a socket that is idle for a minute. If a ping is still unanswered when the
/// next one is due, the socket is closed with 1001.
const PING_EVERY: Duration = Duration::from_secs(25);
/// Time for a client to reply to the close frame.
const CLOSING_MAX: Duration = Duration::from_secs(2);

struct Socket {
    socket: WebSocket,
    protocol_state: ProtocolState,
    engine: Arc<Engine>,
    /// The caller's account, once it is authenticated.
    account: Account,
    /// The number of running operations.
    running: usize,
}

/// The reason the socket's loop ended.
enum End {
    /// The client has closed the socket, or the connection is broken.
    Disconnected,
    /// The client is not reading, and its backlog does not fit into the memory budget.
    Aborted,
    Close(Close),
}

/// The result of reading from a socket.
type Received = Option<io::Result<Message>>;
/// The events of all running operations, tagged with their ids.
type Operations = SelectAll<BoxStream<'static, (Arc<str>, Event)>>;

pub(super) fn open(engine: &Arc<Engine>, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
    let headers = request.headers();
    let call_headers = match ExternalCall::from_headers(headers) {
        // Drop the trace context: a socket's operations are not part of the trace that opened it.
        Ok(call) => ExternalCall { traceparent: None, tracestate: None, ..call },
        Err(status) => return status.problem(),
    };
    let (speaks_protocol, socket_engine) = (websocket::offers(&request, PROTOCOL), Arc::clone(engine));
    let run = move |socket| async move {
        let limiter = socket_engine.shared.node.limiter(Limit::GatewaySessionCalls);
        let protocol_state = ProtocolState::new(move |running| limiter.admits(running));
        let account = socket_engine.shared.memory.websockets();
        let mut socket = Socket { socket, protocol_state, engine: socket_engine, account, running: 0 };
        let end = if speaks_protocol {
            socket.serve(&auth, call_headers).await
        } else {
            Close::WrongProtocol.into()
        };
        let _late = timeout(CLOSING_MAX, socket.close(end)).await;
    };
    websocket::upgrade(&engine.shared, request, PROTOCOL, engine.shared.limits.message_bytes_max, run)
}

// === impl Socket ===

impl Socket {
    async fn serve(&mut self, auth: &RequestAuth, mut call_headers: ExternalCall) -> End {
        let shared = Arc::clone(&self.engine.shared);
        let authenticated = match timeout(INITIALISATION_MAX, self.admit(auth, &mut call_headers)).await {
            Ok(Ok(authenticated)) => authenticated,
            Ok(Err(end)) => return end,
            Err(_late) => return Close::InitialisationTimeout.into(),
        };
        let context = Arc::new(RequestContext::new(&shared, authenticated, call_headers));
        match self.run_operations(&context).await {
            Ok(()) if shared.drain_started.is_cancelled() => Close::Stopping.into(),
            Ok(()) => Close::Expired.into(),
            Err(end) => end,
        }
    }

    /// Waits for `connection_init`, and returns the authenticated caller. A timeout in the message
    /// overrides the header.
    async fn admit(&mut self, auth: &RequestAuth, call_headers: &mut ExternalCall) -> Result<Named, End> {
        loop {
            let message = self.socket.next().await;
            match self.receive(message)? {
                Step::Admit { token, timeout } => {
                    call_headers.timeout = timeout.or(call_headers.timeout);
                    let authenticated = self
                        .engine
                        .shared
                        .authenticate(auth, token.as_deref())
                        .await
                        .or(Err(Close::Forbidden))?;
                    self.send(Message::Text(protocol::acknowledgement())).await?;
                    self.account = self.engine.shared.memory.account(&authenticated.caller);
                    websocket::admit(&mut self.socket, self.account.clone());
                    return Ok(authenticated);
                }
                Step::Send(text) => self.send(Message::Text(text)).await?,
                Step::Nothing | Step::Start { .. } => {}
            }
        }
    }

    /// Runs operations. Returns when no operation is left and either the gateway is stopping or the caller's
    /// credentials are no longer valid. Clients resend unfinished operations, so a mutation must finish
    /// before the socket closes.
    async fn run_operations(&mut self, context: &Arc<RequestContext>) -> Result<(), End> {
        let mut operations = Operations::new();
        let mut pings = interval_at(Instant::now() + PING_EVERY, PING_EVERY);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut bytes_read = 0;
        let closing = context.shared.drain_started.child_token();
        let mut auth_expiry = pin!(context.shared.auth_expiry(&context.authenticated));
        loop {
            self.running = operations.len();
            let is_idle = operations.is_empty();
            tokio::select! {
                message = self.socket.next() => {
                    self.handle_message(message, context, &closing, &mut operations).await?;
                }
                event = operations.next(), if !is_idle => self.send_event(event).await?,
                _ = pings.tick() => {
                    // A pong can queue behind a large frame, so any received byte counts as a reply.
                    if std::mem::replace(&mut bytes_read, self.socket.bytes_read()) == bytes_read {
                        return Err(Close::Unresponsive.into());
                    }
                    self.send(Message::Ping(Bytes::new())).await?;
                }
                _status = &mut auth_expiry, if !closing.is_cancelled() => closing.cancel(),
                () = closing.cancelled(), if is_idle => return Ok(()),
            }
        }
    }

    async fn handle_message(
        &mut self,
        message: Received,
        context: &Arc<RequestContext>,
        closing: &CancellationToken,
        operations: &mut Operations,
    ) -> Result<(), End> {
        match self.receive(message)? {
            Step::Send(text) => return self.send(Message::Text(text)).await,
            // If the caller's credentials are no longer valid, close the socket instead of starting the
            // operation, so that the client retries with a new token.
            Step::Start { .. } if context.check_proof().is_err() => closing.cancel(),
            Step::Start { id, parameters, stop } => {
                let events =
                    events(Arc::clone(&self.engine), Arc::clone(context), parameters, closing.clone());
                let events = Abortable::new(events, stop);
                let id = Arc::<str>::from(id);
                operations.push(events.map(move |event| (Arc::clone(&id), event)).boxed());
            }
            Step::Nothing | Step::Admit { .. } => {}
        }
        Ok(())
    }

    async fn send_event(&mut self, event: Option<(Arc<str>, Event)>) -> Result<(), End> {
        let Some((id, event)) = event else { return Ok(()) };
        let text = self.protocol_state.encode_event(&id, event);
        self.send(Message::Text(text)).await
    }

    fn receive(&mut self, message: Received) -> Result<Step, End> {
        match message {
            Some(Ok(Message::Text(text))) => Ok(self.protocol_state.receive(&text, &self.account)?),
            Some(Ok(Message::Binary(_))) => {
                Err(Close::BadMessage("Binary messages are not supported").into())
            }
            Some(Ok(Message::Ping(_) | Message::Pong(_))) => Ok(Step::Nothing),
            Some(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => Err(Close::TooLong.into()),
            Some(Err(error)) if error.kind() == io::ErrorKind::OutOfMemory => Err(Close::OutOfMemory.into()),
            Some(Ok(Message::Close { .. }) | Err(_)) | None => Err(End::Disconnected),
        }
    }

    /// Sends a message. No operation is polled during the send, so all their streams stall if it blocks.
    async fn send(&mut self, message: Message) -> Result<(), End> {
        let message_bytes = if let Message::Text(text) = &message { text.len() } else { 0 };
        let (account, backlog_bytes) = (self.account.clone().lasting(), self.running * STALLED_STREAM_BYTES);
        let sending = account.while_blocked(message_bytes + backlog_bytes, self.socket.send(message));
        match timeout(self.engine.shared.limits.idle_time, sending).await {
            Ok(Ok(sent)) => sent.or(Err(End::Disconnected)),
            // The unsent message would block a close frame, and hold its memory until then.
            Ok(Err(_exhausted)) => Err(End::Aborted),
            Err(_late) => Err(Close::Unresponsive.into()),
        }
    }

    async fn close(&mut self, end: End) {
        let frame = match end {
            End::Aborted => return,
            End::Disconnected => None,
            End::Close(close) => Some(Message::Close { code: close.code(), reason: close.to_string() }),
        };
        let _gone = websocket::close(&mut self.socket, frame).await;
    }
}

// === impl End ===

impl From<Close> for End {
    fn from(close: Close) -> Self {
        Self::Close(close)
    }
}
