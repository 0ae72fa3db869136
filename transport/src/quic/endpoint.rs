//! One UDP socket that accepts and dials sessions.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, ConnectionId, ConnectionIdGenerator, Endpoint, EndpointConfig, NoneTokenLog,
    ServerConfig, ValidationTokenConfig,
    crypto::{CryptoError, HmacKey},
};
use tokio_util::sync::CancellationToken;

use super::{
    QuicConfig,
    bound::{BoundSocket, address},
    crypto,
    dial::QuicDialer,
    drops::{BufferDrops, SmallBuffer},
    heap,
    listen::QuicListener,
    punch::Puncher,
    socket,
};
use crate::{
    Address, BindError, CloseCode, Credentials, DialError, Dialer, IdentityError, Listener, crypto::hmac,
    identity::JoinAnswer, tls::Tls,
};

/// Minimum interval between two stateless resets. It is short because a restarted node has to notify all of
/// its peers. A reset is smaller than the packet that triggers it, so it cannot be used for amplification.
const RESET_INTERVAL: Duration = Duration::from_millis(2);
/// The length of our connection ids, in bytes.
const CONNECTION_ID_BYTES: usize = 8;

/// A QUIC endpoint: one UDP socket that both accepts and dials sessions. Cheap to clone.
///
/// Dropping it does not close its sessions; [`close`](Self::close) does. It needs a tokio runtime with I/O
/// and time enabled, in which quinn runs one task per endpoint and one per session.
#[derive(Clone, Debug)]
pub struct QuicEndpoint(Arc<BoundSocket>);

// === impl QuicEndpoint ===

impl QuicEndpoint {
    /// Binds an endpoint to `address`. Its host must be an IP address of this machine or `localhost`
    /// (127.0.0.1). With port 0, the OS assigns a port. `quic://[::]:port` serves IPv6 and IPv4.
    ///
    /// # Errors
    /// [`BindError`]; no socket or task is left behind.
    pub fn bind(address: &Address, credentials: Credentials, config: QuicConfig) -> Result<Self, BindError> {
        config.validate()?;
        if !matches!(address, Address::Quic { .. }) {
            return Err(BindError::Scheme(address.clone()));
        }
        let listen_address =
            address.listening_socket().ok_or_else(|| BindError::HostName(address.clone()))?;
        let failed = |source| BindError::Socket { address: address.clone(), source };
        let socket = socket::bind(listen_address, config.udp_buffer).map_err(failed)?;
        let tls = Tls::new(credentials);
        let accepting = server_config(&tls, &config).map_err(failed)?;
        Self::with_socket(socket, tls, config, Some(accepting)).map_err(failed)
    }

    /// Binds a dial-only endpoint to a port that the OS assigns.
    ///
    /// # Errors
    /// [`BindError`]; no socket or task is left behind.
    pub fn client(credentials: Credentials, config: QuicConfig) -> Result<Self, BindError> {
        config.validate()?;
        let address = Address::Quic { host: "::".to_owned(), port: 0 };
        let failed = |source| BindError::Socket { address: address.clone(), source };
        let socket = socket::bind_any(config.udp_buffer).map_err(failed)?;
        Self::with_socket(socket, Tls::new(credentials), config, None).map_err(failed)
    }

    fn with_socket(
        socket: UdpSocket,
        tls: Tls,
        config: QuicConfig,
        accepting: Option<ServerConfig>,
    ) -> io::Result<Self> {
        let runtime: Arc<dyn quinn::Runtime> = Arc::new(super::runtime::ScheduledRuntime);
        heap::retain_memory_for_bursts();
        let bound = Mutex::new(socket.local_addr()?);
        let puncher = Mutex::new(Puncher::of(&socket)?);
        let small_buffer = Mutex::new(SmallBuffer::of(&socket, config.udp_buffer)?);
        let quinn_config = endpoint_config(&tls, &config)?;
        let socket = register(socket)?;
        let endpoint = Endpoint::new_with_abstract_socket(quinn_config, accepting.clone(), socket, runtime)?;
        let (dialing, listening) = (config.dialing(), CancellationToken::new());
        let admits_newcomers = AtomicBool::new(false);
        let bound_socket = BoundSocket {
            endpoint,
            puncher,
            small_buffer,
            tls,
            config,
            bound,
            dialing,
            accepting,
            listening,
            admits_newcomers,
        };
        Ok(Self(Arc::new(bound_socket)))
    }

    /// Returns a listener that accepts peers. For an endpoint created by [`client`](Self::client), it never
    /// returns a peer.
    #[must_use]
    pub fn listener(&self) -> Arc<dyn Listener> {
        Arc::new(QuicListener(Arc::clone(&self.0)))
    }

    /// Returns a dialer that opens sessions from this endpoint's socket.
    #[must_use]
    pub fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(QuicDialer(Arc::clone(&self.0)))
    }

    /// The bound address, including the port that the OS assigned.
    #[must_use]
    pub fn local_address(&self) -> Address {
        address(self.0.local_addr())
    }

    /// The packets that the OS has dropped, if it has granted a smaller receive buffer than requested. Only
    /// Linux reports them.
    #[must_use]
    pub fn buffer_drops(&self) -> Option<BufferDrops> {
        self.0.small_buffer.lock().as_ref()?.drops()
    }

    /// Replaces the socket with one that is bound to `to`, after the host's address has changed. Dialled
    /// sessions migrate. Accepted sessions time out, because a QUIC server cannot migrate.
    ///
    /// # Errors
    /// The OS cannot bind that address. The old socket stays in use.
    pub fn rebind(&self, to: SocketAddr) -> io::Result<()> {
        let socket = socket::bind(to, self.0.config.udp_buffer)?;
        let bound = socket.local_addr()?;
        let puncher = Puncher::of(&socket)?;
        let small_buffer = SmallBuffer::of(&socket, self.0.config.udp_buffer)?;
        let socket = register(socket)?;
        self.0.endpoint.rebind_abstract(Arc::clone(&socket))?;
        // quinn keeps the previous socket until a packet arrives. The second call releases its port now.
        self.0.endpoint.rebind_abstract(socket)?;
        *self.0.puncher.lock() = puncher;
        *self.0.small_buffer.lock() = small_buffer;
        *self.0.bound.lock() = bound;
        Ok(())
    }

    /// Punches a hole in the nearest NAT or firewall for packets from `peer`, by sending a packet whose hop
    /// limit expires just beyond it.
    ///
    /// # Errors
    /// The OS cannot send to that address from this socket.
    pub fn punch(&self, peer: SocketAddr) -> io::Result<()> {
        self.0.puncher.lock().punch(peer)
    }

    /// Sets whether joining hosts may request a certificate from this endpoint (default `false`). They arrive
    /// as [`Arrival::Newcomer`](crate::Arrival::Newcomer), never as a session.
    pub fn admit_newcomers(&self, are_admitted: bool) {
        self.0.admits_newcomers.store(are_admitted, Relaxed);
    }

    /// Asks the node at `address` to renew our expired certificate. The inner result is the new certificate
    /// as PEM, or the reason why the request was rejected.
    ///
    /// # Errors
    /// See [`Dialer::dial`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ask_for_renewal(&self, address: &Address) -> Result<Result<String, String>, DialError> {
        Ok(match QuicDialer(Arc::clone(&self.0)).request_renewal(address).await? {
            JoinAnswer::Certificate(certificate) => Ok(certificate),
            JoinAnswer::Refused(why) | JoinAnswer::RetryLater(why) => Err(why),
        })
    }

    /// Uses a renewed certificate from the next handshake on. Existing sessions stay open.
    ///
    /// # Errors
    /// [`IdentityError::OtherKey`] if the certificate belongs to another key. The old certificate stays in
    /// use.
    pub fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        if credentials.id() != self.0.tls.credentials().id() {
            return Err(IdentityError::OtherKey);
        }
        self.0.tls.renew(credentials);
        Ok(())
    }

    /// Closes all sessions with [`CloseCode::SHUTDOWN`] and stops accepting new ones. Peers are only notified
    /// if the runtime keeps running briefly: see [`wait_idle`](Self::wait_idle).
    pub fn close(&self) {
        self.0.listening.cancel();
        self.0.endpoint.close(CloseCode::SHUTDOWN.0.into(), b"shutting down");
    }

    /// Waits until all sessions have closed and their peers have been notified. This takes at most about
    /// three round trips.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_idle(&self) {
        self.0.endpoint.wait_idle().await;
    }
}

/// Registers a socket with the current tokio runtime.
fn register(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    if tokio::runtime::Handle::try_current().is_err() {
        return Err(io::Error::other("bind needs a running tokio runtime"));
    }
    quinn::Runtime::wrap_udp_socket(&super::runtime::ScheduledRuntime, socket)
}

// === settings of the socket's two roles ===

fn endpoint_config(tls: &Tls, config: &QuicConfig) -> io::Result<EndpointConfig> {
    let reset_key = ResetKey(hmac::Key::new(hmac::HMAC_SHA256, &tls.credentials().secret("stateless reset")));
    let mut quinn_config = EndpointConfig::new(Arc::new(reset_key));
    quinn_config.cid_generator(|| Box::new(RandomIds)).min_reset_interval(RESET_INTERVAL);
    let payload = config.mtu_max.max(quinn_config.get_max_udp_payload_size().try_into().unwrap_or(u16::MAX));
    quinn_config.max_udp_payload_size(payload).map_err(io::Error::other)?;
    Ok(quinn_config)
}

fn server_config(tls: &Tls, config: &QuicConfig) -> io::Result<ServerConfig> {
    let acceptor = tls.acceptor(None).map_err(io::Error::other)?.config;
    let acceptor = crypto::server(acceptor, &crypto::CaughtPanic::default()).map_err(io::Error::other)?;
    let mut accepting = ServerConfig::with_crypto(acceptor);
    // Send no address validation tokens. They only save a round trip for peers that have to validate their
    // address, which we never require.
    let mut tokens = ValidationTokenConfig::default();
    tokens.sent(0).log(Arc::new(NoneTokenLog));
    accepting
        .transport_config(config.accepting())
        .validation_token_config(tokens)
        .max_incoming(config.incoming_max)
        .incoming_buffer_size_total(config.incoming_buffer);
    Ok(accepting)
}

/// Signs stateless resets. quinn's built-in key supports only one cryptography library at a time, but both
/// may be enabled.
struct ResetKey(hmac::Key);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], out: &mut [u8]) {
        out.copy_from_slice(hmac::sign(&self.0, data).as_ref());
    }

    fn signature_len(&self) -> usize {
        32
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        hmac::verify(&self.0, data, signature).map_err(|_other| CryptoError)
    }
}

/// Generates random connection ids. quinn's default ids contain a check value whose key is lost when the
/// endpoint closes. A restarted node would therefore drop packets for its previous incarnation instead of
/// responding with a reset.
struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; CONNECTION_ID_BYTES]>())
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
