//! Handles one connection: detects its protocol, layer by layer, and dispatches it.

use std::{fmt, io, sync::Arc};

use bytes::BytesMut;
use parking_lot::RwLock;
use tokio::{
    io::AsyncReadExt as _,
    time::{Duration, Instant, timeout_at},
};
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use super::{
    ByteStream, Caller, Protocols, Rewound, Visitor, VisitorStream,
    first_bytes::{DetectedProtocol, FIRST_BYTES_MAX},
    gopher_pipe, http,
    protocols::{Program, ProtocolMatch},
};
use crate::{
    Address, BindError, PeerIdentity,
    stream::Ends,
    tls::{HandshakeSetup, Tls},
};
#[cfg(feature = "websocket")]
use crate::{
    ConfigError,
    websocket::{self, Web},
};

/// Timeout for protocol detection across all layers. After it, the connection is closed.
const OPENING_TIME: Duration = Duration::from_secs(5);
/// Maximum protocol layers in a connection: outer TLS, WebSocket, and mesh TLS. A connection with more is
/// closed.
const LAYERS_MAX: usize = 3;
/// The size of the first read, which fits the ClientHello of most peers.
const READ_BYTES: usize = 2 << 10;

/// The state that an endpoint's listeners need to dispatch connections.
pub(crate) struct Dispatcher {
    pub(crate) protocols: RwLock<Protocols>,
    /// The URL of this node's console.
    pub(crate) console: RwLock<Option<String>>,
    pub(crate) tls: Arc<Tls>,
    #[cfg(feature = "websocket")]
    pub(crate) web: Web,
}

/// The outcome of a connection that did not request a session.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("protocol detection timed out")]
    Silent,
    #[error("it closed")]
    Gone,
    #[error("it speaks no protocol of this port")]
    Unknown,
    #[error("it was sent a notice that this port is for nodes")]
    Answered,
    #[error("it was handed to a program")]
    Visitor,
    #[error("the program did not accept it in time")]
    NotTaken,
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    #[error("TLS failed: {0}")]
    Tls(#[from] rustls::Error),
}

/// A visitor's stream, and its authenticated identity, if any.
struct GreetedVisitor {
    stream: Box<dyn ByteStream>,
    peer: Option<PeerIdentity>,
}

/// A peer's first bytes, and the protocol detected in them.
struct Opening {
    detected: DetectedProtocol,
    program: Option<Program>,
    stream: Box<dyn ByteStream>,
}

/// The next protocol layer of a connection.
#[cfg(feature = "websocket")]
enum Layer {
    /// A web layer (outer TLS or WebSocket), with the stream that it carries.
    Web(Box<dyn ByteStream>),
    Last(Opening),
}

// === impl Dispatcher ===

impl fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher").field("protocols", &*self.protocols.read()).finish_non_exhaustive()
    }
}

impl Dispatcher {
    pub(crate) fn new(tls: Arc<Tls>, #[cfg(feature = "websocket")] web: Web) -> Self {
        Self {
            protocols: RwLock::default(),
            console: RwLock::default(),
            tls,
            #[cfg(feature = "websocket")]
            web,
        }
    }

    /// Checks that a listener can serve `wanted`, and combines that address with the bound socket address.
    #[cfg(feature = "websocket")]
    pub(crate) fn local_address(&self, wanted: &Address, bound: &Address) -> Result<Address, BindError> {
        match wanted {
            Address::Ws { path, .. } => Ok(websocket::address(bound, path, false)),
            Address::Wss { path, .. } if self.web.has_certificate() => {
                Ok(websocket::address(bound, path, true))
            }
            Address::Wss { .. } => {
                let rule = "is needed to listen on a wss address";
                Err(ConfigError { field: "web.certificate", rule }.into())
            }
            _ => Ok(bound.clone()),
        }
    }

    /// Checks that a listener can serve `wanted`, and combines that address with the bound socket address.
    #[cfg(not(feature = "websocket"))]
    pub(crate) fn local_address(&self, wanted: &Address, bound: &Address) -> Result<Address, BindError> {
        match wanted {
            Address::Ws { .. } | Address::Wss { .. } => Err(BindError::Scheme(wanted.clone())),
            _ => Ok(bound.clone()),
        }
    }

    /// Returns the peer if it requests a session. All other connections are fully handled here.
    pub(super) async fn receive(&self, stream: Box<dyn ByteStream>, ends: Ends) -> Option<Caller> {
        let remote = ends.remote.clone();
        match self.answer(stream, ends).await {
            Ok(caller) => Some(caller),
            Err(ended) => {
                debug!(target: "qmesh::transport", %remote, why = %ended, "a connection was not for a session");
                None
            }
        }
    }

    #[cfg_attr(
        not(feature = "websocket"),
        expect(unused_mut, clippy::never_loop, reason = "only WebSocket has layers")
    )]
    async fn answer(&self, mut stream: Box<dyn ByteStream>, mut ends: Ends) -> Result<Caller, Ended> {
        let deadline = Instant::now() + OPENING_TIME;
        for _ in 0..LAYERS_MAX {
            let opening =
                timeout_at(deadline, self.open(stream)).await.map_err(|_elapsed| Ended::Silent)??;
            if let Some(program) = opening.program {
                return Err(self.introduce(opening.stream, &program, ends.remote, deadline).await);
            }
            #[cfg(feature = "websocket")]
            let opening = match timeout_at(deadline, self.enter_web(opening, &mut ends)).await {
                Ok(Ok(Layer::Web(inner))) => {
                    stream = inner;
                    continue;
                }
                Ok(Ok(Layer::Last(opening))) => opening,
                Ok(Err(error)) => return Err(error.into()),
                Err(_elapsed) => return Err(Ended::Silent),
            };
            return self.settle(opening, ends).await;
        }
        Err(Ended::Unknown)
    }

    /// Accepts the outer TLS of `wss` or a WebSocket upgrade, if the peer requests either.
    #[cfg(feature = "websocket")]
    async fn enter_web(&self, opening: Opening, ends: &mut Ends) -> io::Result<Layer> {
        let inner: Box<dyn ByteStream> = match &opening.detected {
            DetectedProtocol::Tls(offered) if self.web.has_certificate() && !Protocols::has_own(offered) => {
                *ends = ends.over_websocket(true);
                Box::new(self.web.accept_tls(opening.stream).await?)
            }
            DetectedProtocol::WebSocket => {
                *ends = ends.over_websocket(matches!(ends.remote, Address::Wss { .. }));
                Box::new(websocket::accept(opening.stream).await?)
            }
            _ => return Ok(Layer::Last(opening)),
        };
        Ok(Layer::Web(inner))
    }

    /// Passes a node on to the listener, and handles all other peers.
    async fn settle(&self, opening: Opening, ends: Ends) -> Result<Caller, Ended> {
        let Opening { detected, mut stream, .. } = opening;
        match detected {
            DetectedProtocol::Tls(_) => Ok(Caller { stream, ends }),
            DetectedProtocol::Http | DetectedProtocol::WebSocket => {
                let console = self.console.read().clone();
                http::answer(&mut stream, console.as_deref()).await?;
                Err(Ended::Answered)
            }
            DetectedProtocol::GopherPipe => {
                gopher_pipe::serve(&mut stream).await?;
                Err(Ended::Answered)
            }
            DetectedProtocol::Undecided | DetectedProtocol::Unknown | DetectedProtocol::Program(_) => {
                Err(Ended::Unknown)
            }
        }
    }

    /// Reads until the protocol is detected.
    async fn open(&self, mut stream: Box<dyn ByteStream>) -> Result<Opening, Ended> {
        let mut bytes = BytesMut::with_capacity(READ_BYTES);
        loop {
            let room = u64::try_from(FIRST_BYTES_MAX - bytes.len()).unwrap_or(u64::MAX);
            if (&mut stream).take(room).read_buf(&mut bytes).await? == 0 {
                return Err(Ended::Gone);
            }
            let ProtocolMatch { detected, program } = self.protocols.read().read(&bytes);
            if detected != DetectedProtocol::Undecided || bytes.len() >= FIRST_BYTES_MAX {
                let stream = Box::new(Rewound::new(bytes.freeze(), stream));
                return Ok(Opening { detected, program, stream });
            }
        }
    }

    /// Hands a visitor to the program that serves its protocol.
    async fn introduce(
        &self,
        stream: Box<dyn ByteStream>,
        program: &Program,
        remote_address: Address,
        deadline: Instant,
    ) -> Ended {
        let introducing = async {
            let GreetedVisitor { stream, peer } = match &program.alpn {
                Some(name) => self.greet(stream, name).await?,
                None => GreetedVisitor { stream, peer: None },
            };
            let visitor = Visitor { stream: VisitorStream::new(stream), peer, remote_address };
            Ok::<_, Ended>(program.visitors.send(visitor).await.is_ok())
        };
        match timeout_at(deadline, introducing).await {
            Ok(Ok(true)) => Ended::Visitor,
            Ok(Ok(false)) | Err(_) => Ended::NotTaken,
            Ok(Err(ended)) => ended,
        }
    }

    /// Performs the TLS handshake with a visitor, which may present a certificate.
    async fn greet(&self, stream: Box<dyn ByteStream>, protocol: &[u8]) -> Result<GreetedVisitor, Ended> {
        let HandshakeSetup { config, verdict } = self.tls.visitor_acceptor(protocol)?;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let peer = verdict.get().and_then(|verdict| verdict.clone().ok());
        Ok(GreetedVisitor { stream: Box::new(stream), peer })
    }
}
