//! WebSocket connections as byte streams, through HTTP proxies and load balancers.
//!
//! ```text
//! dialer                            proxy, web server            acceptor
//!   |--- TCP; CONNECT, if a proxy is set --->|                      |
//!   |--- outer TLS, if the address is wss -->|                      |
//!   |--- GET /path, Upgrade: websocket ------|--------------------->|
//!   |<-- 101 Switching Protocols ------------|----------------------|
//!   |=== binary messages: TLS of the mesh, with both certificates ==|
//! ```
//!
//! This is the only module that uses tungstenite.

mod authority_file;
mod config;
mod messages;
mod proxy;
pub(crate) mod server;
pub(crate) mod tls;

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;

use std::{io, sync::Arc};

use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::time::Duration;
use tokio_rustls::{TlsAcceptor, TlsConnector, server::TlsStream};
use tokio_tungstenite::{
    accept_hdr_async_with_config, client_async_with_config,
    tungstenite::{
        self,
        client::IntoClientRequest as _,
        handshake::server::{ErrorResponse, Request, Response},
        http::{HeaderValue, header::SEC_WEBSOCKET_PROTOCOL},
    },
};

use self::{authority_file::AuthorityFile, messages::MessageBytes};
pub use self::{
    config::{WebCertificate, WebConfig},
    proxy::{HttpProxy, ParseProxyError},
};
use crate::{
    Address, ConfigError, announced,
    sniff::{ByteStream, WEBSOCKET_PROTOCOL},
    stream::Ends,
};

/// The ping interval of each side. Proxies close connections that have been idle for a minute.
const PING_EVERY: Duration = Duration::from_secs(25);

/// The configuration with which an endpoint dials and accepts WebSocket connections.
#[derive(Clone)]
pub(crate) struct Web {
    proxy: Option<HttpProxy>,
    preferred_proxy: Option<HttpProxy>,
    /// The client configuration for the outer TLS, used to dial `wss` addresses.
    dialing: Arc<ClientConfig>,
    /// The server configuration for the outer TLS. `None` unless the listener terminates the TLS of `wss`
    /// itself.
    accepting: Option<Arc<ServerConfig>>,
}

// === impl Web ===

impl Web {
    pub(crate) fn new(config: &WebConfig) -> Result<Self, ConfigError> {
        config.validate()?;
        let config_error = |field, rule| move |_unusable| ConfigError { field, rule };
        let reloaded = config.authority_file.as_ref().and_then(AuthorityFile::current);
        let dialing = tls::client(reloaded.as_deref().or(config.authorities.as_deref()), tls::PROTOCOL)
            .map_err(config_error("web.authorities", "must be CA certificates"))?;
        let accepting = config.certificate.as_ref().map(tls::server).transpose();
        let accepting = accepting
            .map_err(config_error("web.certificate", "must be a certificate with a matching key"))?;
        Ok(Self {
            proxy: config.proxy.clone(),
            preferred_proxy: config.preferred_proxy.clone(),
            dialing,
            accepting,
        })
    }

    /// Whether a listener can terminate the TLS of `wss` itself.
    pub(crate) const fn has_certificate(&self) -> bool {
        self.accepting.is_some()
    }

    /// Returns the configurations with which to dial `address`, in the order in which to try them. An
    /// explicit proxy is used for every address.
    pub(crate) fn routes(&self, address: &Address) -> Vec<Self> {
        let applies = |proxy: &&HttpProxy| {
            address.host_and_port().is_some_and(|(host, port)| proxy.applies_to(host, port))
        };
        let may_prefer = self.proxy.is_none() && matches!(address, Address::Wss { .. });
        match self.preferred_proxy.as_ref().filter(applies).filter(|_| may_prefer) {
            Some(preferred) => vec![Self { proxy: Some(preferred.clone()), ..self.clone() }, self.clone()],
            None => vec![self.clone()],
        }
    }

    /// Returns the TCP destination for a `ws` or `wss` address, which is the proxy if one is configured.
    pub(crate) fn next_hop(&self, address: &Address) -> Address {
        self.proxy.as_ref().map_or_else(|| address.clone(), HttpProxy::address)
    }

    /// Turns a TCP connection to the [`next_hop`](Self::next_hop) into a byte stream to `address`.
    pub(crate) async fn dial(
        &self,
        connection: impl ByteStream,
        address: &Address,
    ) -> io::Result<Box<dyn ByteStream>> {
        let (Address::Ws { host, port, path } | Address::Wss { host, port, path }) = address else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let mut connection: Box<dyn ByteStream> = Box::new(connection);
        if let Some(proxy) = &self.proxy {
            connection = Box::new(proxy.connect(connection, host, *port).await?);
        }
        if matches!(address, Address::Wss { .. }) {
            let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
            let connector = TlsConnector::from(Arc::clone(&self.dialing));
            let connected = connector.connect(name, connection).await;
            connection = Box::new(connected.map_err(|error| outer_tls_error(&error))?);
        }
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        let mut request = format!("{}://{host}:{port}{path}", address.scheme())
            .into_client_request()
            .map_err(upgrade_error)?;
        request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WEBSOCKET_PROTOCOL));
        let upgraded = client_async_with_config(request, connection, Some(messages::limits())).await;
        let (messages, _response) = upgraded.map_err(upgrade_error)?;
        Ok(Box::new(MessageBytes::new(messages, PING_EVERY)))
    }

    /// Accepts the outer TLS of `wss`.
    pub(crate) async fn accept_tls<S: ByteStream>(&self, connection: S) -> io::Result<TlsStream<S>> {
        let config = self.accepting.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        TlsAcceptor::from(Arc::clone(config)).accept(connection).await
    }
}

/// Builds a `ws` or `wss` address with the host and port of another address.
pub(crate) fn address(base: &Address, path: &str, is_tls: bool) -> Address {
    let Some((host, port)) = base.host_and_port() else { return base.clone() };
    let (host, path) = (host.to_owned(), path.to_owned());
    if is_tls { Address::Wss { host, port, path } } else { Address::Ws { host, port, path } }
}

impl Ends {
    /// Returns the ends of the stream that runs inside the WebSocket messages.
    pub(crate) fn over_websocket(&self, is_tls: bool) -> Self {
        let [local, remote] = [&self.local, &self.remote].map(|end| address(end, "/", is_tls));
        Self { local, remote, process: None }
    }
}

/// Accepts a node's WebSocket upgrade.
pub(crate) async fn accept(connection: impl ByteStream) -> io::Result<impl ByteStream> {
    let confirm = |_request: &Request, mut response: Response| -> Result<Response, ErrorResponse> {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WEBSOCKET_PROTOCOL));
        Ok(response)
    };
    let accepted = accept_hdr_async_with_config(connection, confirm, Some(messages::limits())).await;
    Ok(MessageBytes::new(accepted.map_err(upgrade_error)?, PING_EVERY))
}

fn outer_tls_error(error: &io::Error) -> io::Error {
    let hint = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "; the web server needs a server certificate (CA:FALSE) for this host, issued by a public \
             authority or by one given with --web-authority"
        }
        _ => "",
    };
    io::Error::new(error.kind(), format!("TLS with its web server failed: {error}{hint}"))
}

fn upgrade_error(error: tungstenite::Error) -> io::Error {
    match error {
        tungstenite::Error::Io(error) => error,
        // Every member can read this error in an event, including the one that chose the URL.
        _ if announced::is_active() => {
            io::Error::other("its web server did not upgrade; `qmesh health --node URL` shows the response")
        }
        tungstenite::Error::Http(response) => {
            // A plain-text body explains the refusal, whereas HTML would only clutter the message.
            let media_type = response.headers().get("content-type");
            let is_plain = media_type.is_some_and(|value| value.as_bytes().starts_with(b"text/plain"));
            let body = String::from_utf8_lossy(response.body().as_deref().unwrap_or_default());
            let line = body.lines().next().filter(|_| is_plain);
            let why = line
                .map_or_else(String::new, |line| format!(": {:.200}", line.replace(char::is_control, " ")));
            io::Error::other(format!(
                "its web server answered `{}` instead of upgrading{why}",
                response.status()
            ))
        }
        other => io::Error::other(format!("the WebSocket upgrade failed: {other}")),
    }
}

#[cfg(test)]
mod tests;
