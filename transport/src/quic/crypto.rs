//! Converts rustls configurations for use by quinn, and keeps the panics of a handshake out of quinn.
//!
//! quinn runs TLS, including our checks of the peer's certificates, under its locks. A panic would poison a lock that
//! quinn's destructors unwrap, which aborts the process. So the handshake fails instead, and the panic continues in
//! the task that awaits it, as it does over TCP.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
};

use parking_lot::Mutex;
use quinn::crypto::{
    self, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, Session, UnsupportedVersion,
    rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig},
};
use quinn_proto::{
    ConnectError, ConnectionId, Side, TransportError, TransportErrorCode,
    transport_parameters::TransportParameters,
};
use rustls::{ClientConfig, ServerConfig};

/// A TLS configuration or session that catches its panic.
struct Guarded<T> {
    inner: T,
    panic: CaughtPanic,
}

/// The panic of one handshake.
#[derive(Clone, Default)]
pub(super) struct CaughtPanic(Arc<Mutex<Option<Box<dyn Any + Send>>>>);

/// Converts the TLS configuration for an outgoing connection.
pub(super) fn client(
    config: ClientConfig,
    panic: &CaughtPanic,
) -> Result<Arc<dyn crypto::ClientConfig>, NoInitialCipherSuite> {
    Ok(Arc::new(panic.guard(Arc::new(QuicClientConfig::try_from(config)?))))
}

/// Converts the TLS configuration for an incoming connection.
pub(super) fn server(
    config: ServerConfig,
    panic: &CaughtPanic,
) -> Result<Arc<dyn crypto::ServerConfig>, NoInitialCipherSuite> {
    Ok(Arc::new(panic.guard(Arc::new(QuicServerConfig::try_from(config)?))))
}

impl CaughtPanic {
    /// Continues the panic, if there was one. Call it when the handshake has ended.
    pub(super) fn resume(&self) {
        let caught = self.0.lock().take();
        if let Some(payload) = caught {
            resume_unwind(payload);
        }
    }

    fn guard<T>(&self, inner: T) -> Guarded<T> {
        Guarded { inner, panic: self.clone() }
    }
}

// === impl Guarded ===

impl crypto::ClientConfig for Guarded<Arc<QuicClientConfig>> {
    fn start_session(
        self: Arc<Self>,
        version: u32,
        server_name: &str,
        parameters: &TransportParameters,
    ) -> Result<Box<dyn Session>, ConnectError> {
        let session = Arc::clone(&self.inner).start_session(version, server_name, parameters)?;
        Ok(Box::new(self.panic.guard(session)))
    }
}

impl crypto::ServerConfig for Guarded<Arc<QuicServerConfig>> {
    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        self.inner.initial_keys(version, id)
    }

    fn retry_tag(&self, version: u32, id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.inner.retry_tag(version, id, packet)
    }

    fn start_session(self: Arc<Self>, version: u32, parameters: &TransportParameters) -> Box<dyn Session> {
        Box::new(self.panic.guard(Arc::clone(&self.inner).start_session(version, parameters)))
    }
}

impl Session for Guarded<Box<dyn Session>> {
    /// The only method in which rustls selects or verifies a certificate.
    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, TransportError> {
        catch_unwind(AssertUnwindSafe(|| self.inner.read_handshake(bytes))).unwrap_or_else(|payload| {
            *self.panic.0.lock() = Some(payload);
            Err(TransportErrorCode::INTERNAL_ERROR.into())
        })
    }

    fn initial_keys(&self, id: &ConnectionId, side: Side) -> Keys {
        self.inner.initial_keys(id, side)
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        self.inner.handshake_data()
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.inner.peer_identity()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        self.inner.early_crypto()
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.inner.early_data_accepted()
    }

    fn is_handshaking(&self) -> bool {
        self.inner.is_handshaking()
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.inner.transport_parameters()
    }

    fn write_handshake(&mut self, buffer: &mut Vec<u8>) -> Option<Keys> {
        self.inner.write_handshake(buffer)
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.inner.next_1rtt_keys()
    }

    fn is_valid_retry(&self, id: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.inner.is_valid_retry(id, header, payload)
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        self.inner.export_keying_material(output, label, context)
    }
}

#[cfg(test)]
mod tests;
