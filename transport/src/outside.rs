//! Ports for programs outside of the mesh, which speak protocols of their own over TLS or QUIC.
//!
//! Such a port presents a certificate that its clients can check by the rules of the web. A client may
//! present a certificate of the mesh, and needs none.

pub(crate) mod certificate;
#[cfg(feature = "websocket")]
mod connector;
mod web;

#[cfg(feature = "websocket")]
pub use self::connector::WebConnector;
pub use self::{
    certificate::{PortCertificate, SecuredStream},
    web::accept_https,
};
pub use crate::quic::port::{QuicArrival, QuicPort, QuicStream, QuicVisitor};
#[cfg(feature = "websocket")]
pub use crate::websocket::server::{WebSocket, WebSocketMessage};
