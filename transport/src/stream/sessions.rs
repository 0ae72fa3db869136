//! Creates the byte stream sessions of one identity, and closes them together.

use std::{
    any::Any,
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures_util::{FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use rustls::{ClientConnection, Connection, ServerConnection};
use rustls_pki_types::ServerName;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use super::{
    StreamConfig,
    driver::Driver,
    greeting::{self, HelloOutcome, tls_handshake},
    join,
    liveness::Liveness,
    reason,
    side::{StreamSide, WeakSide},
    wire::Wire,
};
use crate::{
    Address, Arrival, CloseCode, Credentials, DialError, HandshakeError, IdentityError, NodeId, PeerIdentity,
    Session, SessionClosed,
    join::CertificateRequest,
    mux::{Batch, Limits, Mux, MuxSession, Side as _, SideRole},
    panic_message,
    scheduler::schedule_session,
    sniff::ByteStream,
    tls::{Admission, HandshakeSetup, PROTOCOL, Tls},
};

/// TLS requires a server name. This one has no meaning and is not sent.
pub(super) const SERVER_NAME: &str = "qmesh";

/// State shared by the listener, the dialer and the sessions of one endpoint.
pub(crate) struct Sessions {
    pub(crate) tls: Arc<Tls>,
    pub(crate) config: StreamConfig,
    /// Whether joining hosts may request a certificate.
    pub(crate) admits_newcomers: AtomicBool,
    open: Mutex<OpenSessions>,
    tasks: TaskTracker,
}

/// The sessions that may still be open.
#[derive(Default)]
struct OpenSessions {
    /// A weak reference to our side of each session.
    sides: Vec<WeakSide>,
    /// The length of `sides` after closed sessions were last removed.
    pruned_len: usize,
    is_closed: bool,
}

/// The addresses of both ends of a byte stream.
#[derive(Clone, Debug)]
pub(crate) struct Ends {
    pub(crate) local: Address,
    pub(crate) remote: Address,
    /// The id of the process at the other end, if the OS reports it.
    pub(crate) process: Option<u32>,
}

/// The kind of peer that completed the TLS handshake: a mesh member or a joining host.
enum PeerKind {
    Member(HelloOutcome),
    Newcomer(CertificateRequest),
}

// === impl Sessions ===

impl Sessions {
    pub(crate) fn new(tls: Arc<Tls>, config: StreamConfig) -> Self {
        Self {
            tls,
            config,
            admits_newcomers: AtomicBool::new(false),
            open: Mutex::default(),
            tasks: TaskTracker::new(),
        }
    }

    /// Uses a renewed certificate from the next handshake on.
    pub(crate) fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        if credentials.id() != self.tls.credentials().id() {
            return Err(IdentityError::OtherKey);
        }
        self.tls.renew(credentials);
        Ok(())
    }

    /// Opens a session over a stream to the node at `address`.
    pub(crate) async fn dial_over(
        &self,
        stream: Box<dyn ByteStream>,
        ends: Ends,
        address: &Address,
        expected: Option<NodeId>,
    ) -> Result<Arc<dyn Session>, DialError> {
        let failed = |reason: String| DialError::Transport { address: address.clone(), reason };
        // The handshake stores the result of checking the peer's certificate in `verdict`.
        let HandshakeSetup { config, verdict } =
            self.tls.dialer(PROTOCOL, expected).map_err(|error| failed(error.to_string()))?;
        let tls = client(config).map_err(|error| failed(error.to_string()))?;
        let mut wire = Wire::new(stream, tls);
        let greeting = greeting::exchange_as_dialer(&mut wire, self.limits(), ends.process);
        match timeout(self.config.handshake_timeout, greeting).await {
            Ok(Ok(outcome)) => match verdict.get() {
                Some(Ok(peer)) => Ok(self.start_session(wire, SideRole::Dialer, outcome, peer.clone(), ends)),
                Some(Err(_)) | None => {
                    Err(failed("the handshake ended without a certificate check".to_owned()))
                }
            },
            Ok(Err(error)) => {
                let error = reason::dial_error(&error, &verdict, wire.received, address);
                self.close_gracefully(wire);
                Err(error)
            }
            Err(_elapsed) => Err(DialError::Unreachable(address.clone())),
        }
    }

    /// Completes the handshake with an incoming peer.
    pub(crate) async fn accept_over(
        &self,
        stream: Box<dyn ByteStream>,
        ends: Ends,
    ) -> Result<Arrival, HandshakeError> {
        let remote = &ends.remote;
        let failed = |reason: String| HandshakeError::Transport { remote: remote.clone(), reason };
        // If joining hosts are admitted, `admission` records whether this peer is a joining host, and the key
        // that it presented.
        let admission = self.admits_newcomers.load(Relaxed).then(Arc::<Admission>::default);
        let acceptor = self.tls.acceptor(admission.as_ref());
        let HandshakeSetup { config, verdict } = acceptor.map_err(|error| failed(error.to_string()))?;
        let tls = ServerConnection::new(Arc::new(config)).map_err(|error| failed(error.to_string()))?;
        let mut wire = Wire::new(stream, tls.into());
        let greeting = async {
            let mut received = tls_handshake(&mut wire).await?;
            let newcomer = admission.as_ref().and_then(|admission| admission.newcomer(wire.protocol()));
            match newcomer {
                Some(proven_key) => {
                    join::receive(&mut wire, &mut received, proven_key).await.map(PeerKind::Newcomer)
                }
                None => {
                    let outcome =
                        greeting::exchange_as_acceptor(&mut wire, received, self.limits(), ends.process)
                            .await;
                    outcome.map(PeerKind::Member)
                }
            }
        };
        match timeout(self.config.handshake_timeout, greeting).await {
            Ok(Ok(PeerKind::Member(outcome))) => match verdict.get() {
                Some(Ok(peer)) => Ok(Arrival::Session(self.start_session(
                    wire,
                    SideRole::Acceptor,
                    outcome,
                    peer.clone(),
                    ends,
                ))),
                Some(Err(_)) | None => {
                    Err(failed("the handshake ended without a certificate check".to_owned()))
                }
            },
            Ok(Ok(PeerKind::Newcomer(request))) => {
                Ok(Arrival::Newcomer(join::into_newcomer(wire, request, ends.remote)))
            }
            Ok(Err(error)) => {
                self.close_gracefully(wire);
                Err(reason::handshake_error(&error, &verdict, ends.remote))
            }
            Err(_elapsed) => Err(HandshakeError::TimedOut { remote: ends.remote }),
        }
    }

    /// Closes all sessions, including any that start later.
    pub(crate) fn close(&self) {
        let sides = {
            let mut open = self.open.lock();
            open.is_closed = true;
            std::mem::take(&mut open.sides)
        };
        sides.iter().filter_map(WeakSide::side).for_each(|side| shut_down(&side));
    }

    /// Waits until all sessions have closed and their peers have been notified.
    pub(crate) async fn wait_idle(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    fn start_session(
        &self,
        wire: Wire,
        role: SideRole,
        outcome: HelloOutcome,
        peer: PeerIdentity,
        Ends { local, remote, .. }: Ends,
    ) -> Arc<dyn Session> {
        let HelloOutcome { theirs, early_bytes } = outcome;
        let queued_max = usize::try_from(self.config.send_window).unwrap_or(usize::MAX);
        let mut mux = Mux::new(role, self.limits(), theirs, queued_max);
        mux.receive(&early_bytes);
        let side = StreamSide::new(mux);
        // Idle sessions on one host need no pings, because the OS reports a peer's exit immediately.
        let pings_when_idle = !matches!(remote, Address::Unix(_) | Address::Stdio);
        let liveness = Liveness::new(&self.config, pings_when_idle, Instant::now());
        if self.open.lock().add(&side) {
            shut_down(&side);
        }
        let driving = schedule_session(Box::pin(Driver::new(wire, side.clone(), liveness).run()));
        let driven = side.clone();
        let end_session = move |payload: Box<dyn Any + Send>| {
            driven.end(SessionClosed::Panicked(panic_message(&*payload).to_owned()));
        };
        drop(self.tasks.spawn(AssertUnwindSafe(driving).catch_unwind().unwrap_or_else(end_session)));
        Arc::new(MuxSession { side, peer, local, remote })
    }

    /// Closes a connection gracefully in the background, so that the last handshake messages arrive without
    /// delaying the result.
    fn close_gracefully(&self, wire: Wire) {
        drop(self.tasks.spawn(wire.close_gracefully(Batch::default())));
    }

    const fn limits(&self) -> Limits {
        let StreamConfig { channel_window, session_window, channels_max, .. } = self.config;
        Limits { channel_window, session_window, channels_max }
    }
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sessions({:?})", self.tls.credentials())
    }
}

// === impl OpenSessions ===

impl OpenSessions {
    /// Adds a session. Returns `true` if the endpoint is already closed, in which case the caller must close
    /// the session.
    fn add(&mut self, side: &StreamSide) -> bool {
        if self.sides.len() > 2 * self.pruned_len {
            self.sides.retain(|side| !side.is_dropped());
            self.pruned_len = self.sides.len();
        }
        self.sides.push(WeakSide::of(side));
        self.is_closed
    }
}

// === helpers ===

pub(super) fn client(config: rustls::ClientConfig) -> Result<Connection, rustls::Error> {
    let name = ServerName::try_from(SERVER_NAME).expect("the server name is valid");
    Ok(ClientConnection::new(Arc::new(config), name)?.into())
}

fn shut_down(side: &StreamSide) {
    side.act(|mux| mux.close(CloseCode::SHUTDOWN, "shutting down"));
}

#[cfg(test)]
mod tests;
