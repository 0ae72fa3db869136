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
    ByteStream, Protocols, Rewound, SessionRequest, Visitor, VisitorStream,
    first_bytes::{DetectedProtocol, FIRST_BYTES_MAX},
    gopher_pipe,
    protocols::{CustomHandler, ProtocolMatch},
    refusal::Client,
    wrong_port,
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
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// The WebSocket settings, including the certificate for `wss`.
    #[cfg(feature = "websocket")]
    pub(crate) web: Web,
}

/// The reason why a connection did not become a session request. It is only logged.
#[derive(Debug, thiserror::Error)]
enum NotASession {
    #[error("protocol detection timed out")]
    TimedOut,
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer uses a protocol that this port does not serve")]
    Unknown,
    #[error("the peer was sent a notice that this port is for nodes")]
    NoticeSent,
    #[error("the connection was passed to a custom protocol handler")]
    PassedToHandler,
    #[error("the custom protocol handler did not accept the connection in time")]
    NotAccepted,
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    #[error("TLS failed: {0}")]
    Tls(#[from] rustls::Error),
}

/// The stream of a custom protocol's client, and its authenticated identity, if any.
struct CustomClient {
    stream: Box<dyn ByteStream>,
    peer: Option<PeerIdentity>,
}

/// The protocol detected in a peer's first bytes, its custom handler if there is one, and the stream with
/// those bytes put back.
struct Detection {
    detected: DetectedProtocol,
    /// The protocol in which the peer can be refused.
    client: Option<Client>,
    handler: Option<CustomHandler>,
    stream: Box<dyn ByteStream>,
}

/// The next protocol layer of a connection.
#[cfg(feature = "websocket")]
enum Layer {
    /// A web layer (outer TLS or WebSocket), with the stream that it carries.
    Web(Box<dyn ByteStream>),
    /// The innermost protocol, which has no further layer to unwrap.
    Last(Detection),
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

    /// Checks that a listener can serve `requested`. Returns the listener's address: the host and port of
    /// `bound`, with the scheme and path of `requested`.
    #[cfg(feature = "websocket")]
    pub(crate) fn local_address(&self, requested: &Address, bound: &Address) -> Result<Address, BindError> {
        match requested {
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

    /// Checks that a listener can serve `requested`, and returns `bound` as the listener's address.
    #[cfg(not(feature = "websocket"))]
    pub(crate) fn local_address(&self, requested: &Address, bound: &Address) -> Result<Address, BindError> {
        match requested {
            Address::Ws { .. } | Address::Wss { .. } => Err(BindError::Scheme(requested.clone())),
            _ => Ok(bound.clone()),
        }
    }

    /// Returns the peer if it requests a session. All other connections are fully handled here.
    pub(super) async fn receive(&self, stream: Box<dyn ByteStream>, ends: Ends) -> Option<SessionRequest> {
        // `ends` holds the local and remote addresses of the stream.
        let remote = ends.remote.clone();
        match self.dispatch(stream, ends).await {
            Ok(session_request) => Some(session_request),
            Err(why) => {
                debug!(target: "qmesh::transport", %remote, %why, "a connection did not request a session");
                None
            }
        }
    }

    #[cfg_attr(
        not(feature = "websocket"),
        expect(unused_mut, clippy::never_loop, reason = "only WebSocket has layers")
    )]
    async fn dispatch(
        &self,
        mut stream: Box<dyn ByteStream>,
        mut ends: Ends,
    ) -> Result<SessionRequest, NotASession> {
        let deadline = Instant::now() + DETECTION_TIMEOUT;
        for _ in 0..LAYERS_MAX {
            let detection = timeout_at(deadline, self.detect(stream))
                .await
                .map_err(|_elapsed| NotASession::TimedOut)??;
            if let Some(handler) = detection.handler {
                return Err(self.pass_to_handler(detection.stream, &handler, ends.remote, deadline).await);
            }
            #[cfg(feature = "websocket")]
            let detection = match timeout_at(deadline, self.unwrap_web_layer(detection, &mut ends)).await {
                Ok(Ok(Layer::Web(inner))) => {
                    stream = inner;
                    continue;
                }
                Ok(Ok(Layer::Last(detection))) => detection,
                Ok(Err(error)) => return Err(error.into()),
                Err(_elapsed) => return Err(NotASession::TimedOut),
            };
            return self.dispatch_builtin(detection, ends).await;
        }
        Err(NotASession::Unknown)
    }

    /// Accepts the outer TLS of `wss` or a WebSocket upgrade, if the peer requests either.
    #[cfg(feature = "websocket")]
    async fn unwrap_web_layer(&self, detection: Detection, ends: &mut Ends) -> io::Result<Layer> {
        let inner: Box<dyn ByteStream> = match &detection.detected {
            DetectedProtocol::Tls(offered)
                if self.web.has_certificate() && !Protocols::offers_qmesh_protocol(offered) =>
            {
                *ends = ends.over_websocket(true);
                Box::new(self.web.accept_tls(detection.stream).await?)
            }
            DetectedProtocol::WebSocket => {
                *ends = ends.over_websocket(matches!(ends.remote, Address::Wss { .. }));
                Box::new(websocket::accept(detection.stream).await?)
            }
            _ => return Ok(Layer::Last(detection)),
        };
        Ok(Layer::Web(inner))
    }

    /// Returns a node's connection as a session request. Clients of other known protocols get a notice.
    async fn dispatch_builtin(
        &self,
        detection: Detection,
        ends: Ends,
    ) -> Result<SessionRequest, NotASession> {
        let Detection { detected, client, mut stream, .. } = detection;
        match detected {
            DetectedProtocol::Tls(_) => Ok(SessionRequest { stream, ends }),
            DetectedProtocol::GopherPipe => {
                gopher_pipe::serve(&mut stream).await?;
                Err(NotASession::NoticeSent)
            }
            _ => {
                let client = client.ok_or(NotASession::Unknown)?;
                let served = if client == Client::Http { "pages" } else { "calls of external clients" };
                let mut text = format!("This port is for nodes of a qmesh mesh, and serves no {served}.\n");
                text.extend(
                    self.console.read().as_ref().map(|url| format!("The console of this node is at {url}\n")),
                );
                wrong_port::refuse(&mut stream, client, Vec::new(), &text).await?;
                Err(NotASession::NoticeSent)
            }
        }
    }

    /// Reads until the protocol is detected.
    async fn detect(&self, mut stream: Box<dyn ByteStream>) -> Result<Detection, NotASession> {
        let mut bytes = BytesMut::with_capacity(READ_BYTES);
        loop {
            let bytes_left = u64::try_from(FIRST_BYTES_MAX - bytes.len()).unwrap_or(u64::MAX);
            if (&mut stream).take(bytes_left).read_buf(&mut bytes).await? == 0 {
                return Err(NotASession::Closed);
            }
            let ProtocolMatch { detected, handler } = self.protocols.read().read(&bytes);
            if detected != DetectedProtocol::Undecided || bytes.len() >= FIRST_BYTES_MAX {
                let client = Client::detect(&bytes);
                let stream = Box::new(Rewound::new(bytes.freeze(), stream));
                return Ok(Detection { detected, client, handler, stream });
            }
        }
    }

    /// Passes a connection to the in-process handler of its custom protocol, as a [`Visitor`].
    async fn pass_to_handler(
        &self,
        stream: Box<dyn ByteStream>,
        handler: &CustomHandler,
        remote_address: Address,
        deadline: Instant,
    ) -> NotASession {
        let passing = async {
            let CustomClient { stream, peer } = match &handler.alpn {
                Some(name) => self.accept_custom_tls(stream, name).await?,
                None => CustomClient { stream, peer: None },
            };
            let visitor = Visitor { stream: VisitorStream::new(stream), peer, remote_address };
            Ok::<_, NotASession>(handler.visitors.send(visitor).await.is_ok())
        };
        match timeout_at(deadline, passing).await {
            Ok(Ok(true)) => NotASession::PassedToHandler,
            Ok(Ok(false)) | Err(_) => NotASession::NotAccepted,
            Ok(Err(outcome)) => outcome,
        }
    }

    /// Performs the TLS handshake with a custom protocol's client, which may present a certificate.
    async fn accept_custom_tls(
        &self,
        stream: Box<dyn ByteStream>,
        protocol: &[u8],
    ) -> Result<CustomClient, NotASession> {
        // The handshake stores the result of checking the peer's certificate in `verdict`.
        let HandshakeSetup { config, verdict } = self.tls.visitor_acceptor(protocol)?;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let peer = verdict.get().and_then(|verdict| verdict.clone().ok());
        Ok(CustomClient { stream: Box::new(stream), peer })
    }
}
