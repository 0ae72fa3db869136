//! A listener for clients of Qight, a message relay over QUIC. Their messages are stored in the mesh's
//! [mailboxes](crate::mailbox).
//!
//! ```no_run
//! use qmesh::outside::PortCertificate;
//! use qmesh_services::{outside::Callers, qight::QightListener};
//!
//! # fn run(node: qmesh::Node) -> Result<(), Box<dyn std::error::Error>> {
//! // Qight's clients trust the file `server_cert`.
//! let certificate = PortCertificate::self_signed("server_cert".as_ref(), "server_key".as_ref())?;
//! let listener = QightListener::new(Callers::new().without_proof("anonymous")?, certificate).reads("bob");
//! let port = listener.listen(&node, "127.0.0.1:4433".parse()?)?;
//! # Ok(())
//! # }
//! ```

mod envelope;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod relay;

use std::{future::pending, io, net::SocketAddr, sync::Arc};

use futures_util::StreamExt as _;
use qmesh::{
    NodeRef,
    limit::{Limit, Slots},
    outside::{PortCertificate, QuicPort},
};
use qmesh_ingress::{accept, admission};
use tokio_util::task::AbortOnDropHandle;

use self::relay::Relay;
use crate::{Port, outside::Callers};

/// The name of the protocol in the handshake.
const PROTOCOL: &str = "qight";
/// The clients that a port admits by default, however small the memory budget is.
const CLIENTS_MIN: usize = 256;
/// The streams that a [`QuicPort`] lets a client open. Each command takes one.
const STREAMS_MAX: usize = 100;

/// The settings of a port for Qight clients. Its node must serve
/// [`MailboxService`](crate::mailbox::MailboxService), because only such nodes may act on behalf of clients.
#[derive(Clone, Debug)]
#[must_use]
pub struct QightListener {
    callers: Callers,
    certificate: PortCertificate,
    readable: Vec<String>,
}

impl QightListener {
    /// Creates a listener that admits these callers. A client sends its token as the id of its `HELLO`.
    pub const fn new(callers: Callers, certificate: PortCertificate) -> Self {
        Self { callers, certificate, readable: Vec::new() }
    }

    /// Lets `FETCH` read these mailboxes (default: none): a name, or a prefix followed by `*`. `FETCH` does
    /// not prove that the client is the recipient, so every admitted client can take their messages.
    pub fn reads(mut self, mailboxes: impl Into<String>) -> Self {
        self.readable.push(mailboxes.into());
        self
    }

    /// Opens the UDP port.
    ///
    /// # Errors
    /// The address cannot be bound, or [`Limit::QightCommands`] is above 100.
    pub fn listen(self, node: impl Into<NodeRef>, address: SocketAddr) -> io::Result<Port> {
        self.open(node.into(), address)
    }

    /// Has no type parameters, so that the relay is compiled in this crate.
    fn open(self, node: NodeRef, address: SocketAddr) -> io::Result<Port> {
        if node.limiter(Limit::QightCommands).max() > STREAMS_MAX {
            let why = format!("set the limit {} to at most {STREAMS_MAX}", Limit::QightCommands);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let port = QuicPort::bind(address, PROTOCOL, self.certificate.clone(), node.credentials())?;
        let (address, relay) = (port.address()?, Arc::new(Relay::new(self, node.clone())));
        Ok(Port {
            address,
            _accepting: AbortOnDropHandle::new(node.spawn(serve(node.clone(), address, port, relay))),
        })
    }
}

async fn serve(node: NodeRef, address: SocketAddr, port: QuicPort, relay: Arc<Relay>) {
    let _following = relay.follow_callers();
    let incoming_connections = accept::repeat(|| port.accept());
    let clients = incoming_connections.map(move |incoming| Arc::clone(&relay).serve(incoming));
    let fitting = admission::fitting_sessions(&node, relay::CLIENT_BYTES);
    let default = fitting.clamp(CLIENTS_MIN, Limit::QightConnections.default_max());
    let (clients, accepted_max) =
        accept::limited(clients, Slots::patient(node.limiter(Limit::QightConnections).with_default(default)));
    accept::supervise(&node, &format!("qight://{address}"), clients, accepted_max, pending()).await;
}
