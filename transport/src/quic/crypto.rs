//! Converts rustls configurations for use by quinn.

use std::sync::Arc;

use quinn::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig};
use rustls::{ClientConfig, ServerConfig};

/// Converts the TLS configuration for an outgoing connection.
pub(super) fn client(config: ClientConfig) -> Result<Arc<QuicClientConfig>, NoInitialCipherSuite> {
    Ok(Arc::new(QuicClientConfig::try_from(config)?))
}

/// Converts the TLS configuration for an incoming connection.
pub(super) fn server(config: ServerConfig) -> Result<Arc<QuicServerConfig>, NoInitialCipherSuite> {
    Ok(Arc::new(QuicServerConfig::try_from(config)?))
}
