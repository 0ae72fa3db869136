//! An endpoint that accepts and dials sessions over byte streams.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::{
    StreamConfig,
    dial::StreamDialer,
    join,
    listen::{Listening, StreamListener},
    sessions::Sessions,
    visit,
};
#[cfg(feature = "websocket")]
use crate::websocket::Web;
use crate::{
    Address, BindError, ConfigError, Credentials, DialError, Dialer, IdentityError, Listener, NodeId,
    Protocols, Visitor, identity::JoinAnswer, sniff::Dispatcher, tls::Tls,
};

/// An endpoint for sessions over byte streams. It listens on one socket, and dials addresses of every byte
/// stream scheme. Cheap to clone.
///
/// Dropping it does not close its sessions; [`close`](Self::close) does. It needs a tokio runtime with I/O
/// and time enabled, and runs one task per session.
#[derive(Clone, Debug)]
pub struct StreamEndpoint {
    sessions: Arc<Sessions>,
    /// The listening socket, if this endpoint has one.
    listening: Arc<Listening>,
    dispatcher: Arc<Dispatcher>,
}

// === impl StreamEndpoint ===

impl StreamEndpoint {
    /// Binds an endpoint to `address`.
    ///
    /// - `tcp://host:port`: the host must be an IP address of this machine or `localhost` (127.0.0.1). With
    ///   port 0, the OS assigns a port. `tcp://[::]:port` serves IPv6 and IPv4.
    /// - `unix:///path`: only processes of the same user or root can connect. A stale socket left by a dead
    ///   process is replaced. The file is removed when the endpoint is closed or dropped.
    /// - `ws://host:port`: the same as `tcp`, which also serves WebSocket.
    /// - `wss://host:port`: like `ws`, but requires [`WebConfig::certificate`](crate::WebConfig).
    ///
    /// # Errors
    /// [`BindError`]; no socket or task is left behind.
    pub fn bind(
        address: &Address,
        credentials: Credentials,
        config: StreamConfig,
    ) -> Result<Self, BindError> {
        config.validate()?;
        let tls = Arc::new(Tls::new(credentials));
        let dispatcher = dispatcher(&tls, &config)?;
        let listening = Listening::bind(address, config.incoming_max, Arc::clone(&dispatcher))?;
        Ok(Self::from_parts(listening, dispatcher, tls, config))
    }

    /// Creates a dial-only endpoint.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn client(credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        config.validate()?;
        let tls = Arc::new(Tls::new(credentials));
        let dispatcher = dispatcher(&tls, &config)?;
        Ok(Self::from_parts(Listening::without_socket(Arc::clone(&dispatcher)), dispatcher, tls, config))
    }

    fn from_parts(
        listening: Listening,
        dispatcher: Arc<Dispatcher>,
        tls: Arc<Tls>,
        config: StreamConfig,
    ) -> Self {
        let sessions = Arc::new(Sessions::new(tls, config));
        Self { sessions, listening: Arc::new(listening), dispatcher }
    }

    /// Returns a listener that accepts peers. For an endpoint created by [`client`](Self::client), it never
    /// returns a peer.
    #[must_use]
    pub fn listener(&self) -> Arc<dyn Listener> {
        let (sessions, listening) = (Arc::clone(&self.sessions), Arc::clone(&self.listening));
        Arc::new(StreamListener { sessions, listening })
    }

    /// Returns a dialer that opens sessions from this endpoint.
    #[must_use]
    pub fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(StreamDialer(Arc::clone(&self.sessions)))
    }

    /// The bound address, including the port that the OS assigned.
    #[must_use]
    pub fn local_address(&self) -> Address {
        self.listening.local_address()
    }

    /// Listens on `to` instead, after the host's address has changed. Existing sessions are not affected.
    ///
    /// # Errors
    /// The endpoint does not listen on a `tcp` address, or the OS cannot bind the new one. The old socket
    /// stays in use.
    pub fn rebind(&self, to: SocketAddr) -> io::Result<()> {
        self.listening.rebind(to, self.sessions.config.incoming_max)
    }

    /// Sets whether joining hosts may request a certificate from this endpoint (default `false`). They arrive
    /// as [`Arrival::Newcomer`](crate::Arrival::Newcomer), never as a session.
    pub fn admit_newcomers(&self, are_admitted: bool) {
        self.sessions.admits_newcomers.store(are_admitted, Relaxed);
    }

    /// Also serves the custom protocols in `protocols`, including any that are added later (default: none).
    pub fn speak(&self, protocols: &Protocols) {
        *self.dispatcher.protocols.write() = protocols.clone();
    }

    /// Sets the console URL that is shown to browsers that connect to this port (default: none).
    pub fn show_console(&self, url: Option<String>) {
        *self.dispatcher.console.write() = url;
    }

    /// Connects to the handler of the custom `protocol` (ALPN) on the node at `address`: see
    /// [`Protocol::alpn`](crate::Protocol::alpn). Both sides authenticate, as for a session. If the node
    /// rejects this side, the first read fails.
    ///
    /// # Errors
    /// See [`Dialer::dial`].
    ///
    /// # Cancel safety
    /// Cancelling aborts the connection.
    pub async fn visit(
        &self,
        address: &Address,
        protocol: &str,
        expected: Option<NodeId>,
    ) -> Result<Visitor, DialError> {
        visit::dial(&self.sessions, address, protocol.as_bytes(), expected).await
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
        let Sessions { tls, config, .. } = &*self.sessions;
        Ok(match join::request_renewal(address, tls, config).await? {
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
        self.sessions.renew(credentials)
    }

    /// Closes all sessions with [`CloseCode::SHUTDOWN`](crate::CloseCode::SHUTDOWN) and stops accepting new
    /// ones. Peers are only notified if the runtime keeps running briefly: see
    /// [`wait_idle`](Self::wait_idle).
    pub fn close(&self) {
        self.listening.close();
        self.sessions.close();
    }

    /// Waits until all sessions have closed and their peers have been notified, which takes at most a second
    /// after [`close`](Self::close).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_idle(&self) {
        self.sessions.wait_idle().await;
    }
}

/// Creates the dispatcher for all connections to an endpoint's ports.
#[cfg_attr(
    not(feature = "websocket"),
    expect(clippy::unnecessary_wraps, unused_variables, reason = "only WebSocket has settings")
)]
fn dispatcher(tls: &Arc<Tls>, config: &StreamConfig) -> Result<Arc<Dispatcher>, ConfigError> {
    Ok(Arc::new(Dispatcher::new(
        Arc::clone(tls),
        #[cfg(feature = "websocket")]
        Web::new(&config.web)?,
    )))
}
