//! A listener for the clients of Qight's relay. What they send lies in the [mailboxes](crate::mailbox) of the mesh.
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

use futures_util::{StreamExt as _, stream};
use qmesh::{
    NodeRef,
    outside::{PortCertificate, QuicPort},
};
use qmesh_ingress::accept;
use tokio_util::task::AbortOnDropHandle;

use self::relay::Relay;
use crate::{Port, outside::Callers};

/// The name of the protocol in the handshake.
const PROTOCOL: &str = "qight";
/// How many clients a port has at a time. Further ones wait.
const CLIENTS_MAX: usize = 256;

/// The settings of a port for the clients of Qight. Its node has to serve
/// [`MailboxService`](crate::mailbox::MailboxService): only such nodes may call for others.
#[derive(Clone, Debug)]
#[must_use]
pub struct QightListener {
    callers: Callers,
    certificate: PortCertificate,
    readable: Vec<String>,
}

impl QightListener {
    /// A listener that admits these callers. A client gives its token as the id of its `HELLO`.
    pub const fn new(callers: Callers, certificate: PortCertificate) -> Self {
        Self { callers, certificate, readable: Vec::new() }
    }

    /// Lets `FETCH` read these mailboxes (default: none): a name, or the beginning of names and a `*`.
    /// `FETCH` does not prove that the client is the recipient, so every admitted client can take their messages.
    pub fn reads(mut self, mailboxes: impl Into<String>) -> Self {
        self.readable.push(mailboxes.into());
        self
    }

    /// Opens the UDP port.
    ///
    /// # Errors
    /// The system refuses the address.
    pub fn listen(self, node: impl Into<NodeRef>, address: SocketAddr) -> io::Result<Port> {
        let node = node.into();
        let port = QuicPort::bind(address, PROTOCOL, self.certificate.clone(), node.credentials())?;
        let (address, relay) = (port.address()?, Arc::new(Relay::new(self, node.clone())));
        Ok(Port { address, _accepting: AbortOnDropHandle::new(node.spawn(serve(port, relay))) })
    }
}

async fn serve(port: QuicPort, relay: Arc<Relay>) {
    let arrivals =
        stream::unfold(port, |port| async move { port.accept().await.map(|arrival| (arrival, port)) });
    let clients = arrivals.map(move |arrival| Arc::clone(&relay).serve(arrival));
    accept::serve(clients, CLIENTS_MAX, pending()).await;
}
