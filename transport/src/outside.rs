//! Ports for external clients, which speak their own protocols over TLS or QUIC.
//!
//! Such a port presents a certificate that clients can verify like any web server's. A client may optionally
//! present a mesh certificate.

pub(crate) mod certificate;
#[cfg(feature = "websocket")]
mod connector;
mod port_tls;
#[cfg(feature = "websocket")]
pub(crate) mod unchecked;
#[cfg(unix)]
mod unix;
mod web;

/// The frames of GopherPipe (`TCP_LITE`), a protocol that external clients can speak.
pub mod gopher_pipe {
    pub use crate::sniff::gopher_pipe::{HEADER_BYTES, Header, Kind, PAYLOAD_BYTES_MAX};
}

/// Errors for clients that connect to the port of another protocol.
pub mod wrong_port {
    pub use crate::sniff::wrong_port::{Expected, Guard, expect_nats, expect_tls};
}

#[cfg(feature = "websocket")]
pub use self::connector::WebConnector;
#[cfg(unix)]
pub use self::unix::UnixPort;
pub use self::{
    certificate::{PortCertificate, SecuredStream},
    port_tls::PortTls,
    web::accept_https,
};
/// Exported for the store.
#[doc(hidden)]
pub use crate::identity::pem_certificates;
pub use crate::quic::{
    outsider::{QuicConnection, QuicEnd, QuicReader, QuicWriter},
    port::{QuicArrival, QuicPort, QuicStream, QuicVisitor},
};
#[cfg(feature = "websocket")]
pub use crate::websocket::server::{WebSocket, WebSocketMessage};
