//! One socket for byte streams that accepts and dials sessions.

use std::sync::{Arc, atomic::Ordering::Relaxed};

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

/// A socket for byte streams that serves both directions: peers dial its listener, and its dialer
/// dials peers by every scheme for byte streams. Cheap to clone.
///
/// Dropping it ends no session; [`close`](Self::close) does. It needs a tokio runtime with I/O and
/// time enabled, in which each session has one task.
#[derive(Clone, Debug)]
pub struct StreamEndpoint {
    sessions: Arc<Sessions>,
    listening: Arc<Listening>,
    dispatcher: Arc<Dispatcher>,
}

// === impl StreamEndpoint ===

impl StreamEndpoint {
    /// Binds an endpoint to `address`.
    ///
    /// - `tcp://host:port`: the host must be an IP address of this machine or `localhost`
    ///   (127.0.0.1). With port 0 the system chooses the port. `tcp://[::]:port` serves IPv6 and IPv4.
    /// - `unix:///path`: only processes of the same user, and of root, can connect. A socket that a
    ///   dead process has left there is replaced. The file is removed when the endpoint is closed or
    ///   dropped.
    /// - `ws://host:port`: the same as `tcp`, which serves WebSocket, too.
    /// - `wss://host:port`: the same, and needs [`WebConfig::certificate`](crate::WebConfig).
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
        Ok(Self::with(listening, dispatcher, tls, config))
    }

    /// Makes an endpoint that only dials.
    ///
    /// # Errors
    /// [`BindError::Config`] if a setting is invalid.
    pub fn client(credentials: Credentials, config: StreamConfig) -> Result<Self, BindError> {
        config.validate()?;
        let tls = Arc::new(Tls::new(credentials));
        let dispatcher = dispatcher(&tls, &config)?;
        Ok(Self::with(Listening::nowhere(Arc::clone(&dispatcher)), dispatcher, tls, config))
    }

    fn with(listening: Listening, dispatcher: Arc<Dispatcher>, tls: Arc<Tls>, config: StreamConfig) -> Self {
        let sessions = Arc::new(Sessions::new(tls, config));
        Self { sessions, listening: Arc::new(listening), dispatcher }
    }

    /// Accepts peers. The listener of an endpoint made by [`client`](Self::client) never returns
    /// any.
    #[must_use]
    pub fn listener(&self) -> Arc<dyn Listener> {
        let (sessions, listening) = (Arc::clone(&self.sessions), Arc::clone(&self.listening));
        Arc::new(StreamListener { sessions, listening })
    }

    /// Dials peers.
    #[must_use]
    pub fn dialer(&self) -> Arc<dyn Dialer> {
        Arc::new(StreamDialer(Arc::clone(&self.sessions)))
    }

    /// The bound address, with the port that the system chose.
    #[must_use]
    pub fn local_address(&self) -> Address {
        self.listening.local.clone()
    }

    /// Sets whether hosts without a certificate may ask for one here (default no). They come as
    /// [`Arrival::Newcomer`](crate::Arrival::Newcomer), never as a session.
    pub fn admit_newcomers(&self, are_admitted: bool) {
        self.sessions.admits_newcomers.store(are_admitted, Relaxed);
    }

    /// Speaks the protocols of programs, too, that are in `protocols` now or later (default none).
    pub fn speak(&self, protocols: &Protocols) {
        *self.dispatcher.protocols.write() = protocols.clone();
    }

    /// Says where the console of this node is to those who come here with a browser (default
    /// nowhere).
    pub fn show_console(&self, url: Option<String>) {
        *self.dispatcher.console.write() = url;
    }

    /// Connects to a program at the node at `address`, which speaks `protocol` there (ALPN): see
    /// [`Protocol::alpn`](crate::Protocol::alpn). Both sides prove themselves, as for a session. If the
    /// node refuses this side, the first read fails.
    ///
    /// # Errors
    /// As [`Dialer::dial`].
    ///
    /// # Cancel safety
    /// Cancelling gives up the connection.
    pub async fn visit(
        &self,
        address: &Address,
        protocol: &str,
        expected: Option<NodeId>,
    ) -> Result<Visitor, DialError> {
        visit::dial(&self.sessions, address, protocol.as_bytes(), expected).await
    }

    /// Asks the node at `address` for a new certificate in place of our own, which has expired. The
    /// answer is the certificate as PEM, or a sentence that says why there is none.
    ///
    /// # Errors
    /// As [`Dialer::dial`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ask_for_renewal(&self, address: &Address) -> Result<Result<String, String>, DialError> {
        let Sessions { tls, config, .. } = &*self.sessions;
        Ok(match join::ask_again(address, tls, config).await? {
            JoinAnswer::Certificate(certificate) => Ok(certificate),
            JoinAnswer::Refused(why) | JoinAnswer::NotNow(why) => Err(why),
        })
    }

    /// Uses a renewed certificate from the next handshake on. Existing sessions stay open.
    ///
    /// # Errors
    /// [`IdentityError::OtherKey`] if the certificate belongs to another key. Nothing has changed
    /// then.
    pub fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        self.sessions.renew(credentials)
    }

    /// Ends all sessions with [`CloseCode::SHUTDOWN`](crate::CloseCode::SHUTDOWN) and accepts no
    /// more. Peers learn of it only if the runtime keeps running for a moment: see
    /// [`wait_idle`](Self::wait_idle).
    pub fn close(&self) {
        self.listening.close();
        self.sessions.close();
    }

    /// Resolves once all sessions have ended and their peers have been informed: at most a second
    /// after [`close`](Self::close).
    ///
    /// # Cancel safety
    /// Cancelling changes nothing.
    pub async fn wait_idle(&self) {
        self.sessions.wait_idle().await;
    }
}

/// Answers all who come to the ports of an endpoint.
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
