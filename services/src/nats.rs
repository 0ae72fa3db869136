//! A listener for clients of NATS: they publish and subscribe to the [topics](crate::topics) of the mesh, and
//! call its services by requests.
//!
//! ```no_run
//! use qmesh_services::{nats::NatsListener, outside::Callers, topics::Topics};
//!
//! # async fn run(node: qmesh::Node, topics: Topics) -> Result<(), Box<dyn std::error::Error>> {
//! let callers = Callers::new().without_proof("anonymous")?;
//! let port = NatsListener::new(callers).listen(&node, &topics, "127.0.0.1:4222".parse()?).await?;
//! # Ok(())
//! # }
//! ```

mod command;
mod connection;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod output;
mod request;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use qmesh::{NodeRef, outside::PortCertificate};
use tokio::{net::TcpListener, task::JoinSet, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use self::connection::Accepted;
use crate::{Port, outside::Callers, shares::Shares, topics::Topics};

/// Maximum clients per port, shared fairly among callers. Further clients are disconnected.
const CLIENTS_MAX: usize = 2048;
/// Maximum calls in flight per port, shared fairly among callers. Further calls are rejected.
const PORT_CALLS_MAX: usize = 8192;
/// The pause after the system has refused to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The settings of a port for clients of NATS.
#[derive(Clone, Debug)]
#[must_use]
pub struct NatsListener {
    callers: Callers,
    certificate: Option<PortCertificate>,
}

/// What the connections of a port share.
struct Shared {
    settings: NatsListener,
    node: NodeRef,
    topics: Topics,
    address: SocketAddr,
    /// By the name of a client, and by its IP address until it has one.
    clients: Shares<CLIENTS_MAX>,
    calls: Shares<PORT_CALLS_MAX>,
}

impl NatsListener {
    /// A listener that admits these callers. A client gives its token as `auth_token`, or as its password.
    pub const fn new(callers: Callers) -> Self {
        Self { callers, certificate: None }
    }

    /// Requires TLS, with this certificate. Only a port on loopback may do without.
    pub fn tls(mut self, certificate: PortCertificate) -> Self {
        self.certificate = Some(certificate);
        self
    }

    /// Opens the port, once the node knows the subscriptions of the mesh. `topics` are those that it serves.
    ///
    /// # Errors
    /// The system refuses the address, or other hosts would reach the port without TLS.
    pub async fn listen(
        self,
        node: impl Into<NodeRef>,
        topics: &Topics,
        address: SocketAddr,
    ) -> io::Result<Port> {
        if self.certificate.is_none() && !address.ip().is_loopback() {
            let why = "other hosts would reach it without TLS; give it a certificate, or listen on 127.0.0.1";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        topics.started().await;
        let (listener, node) = (TcpListener::bind(address).await?, node.into());
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            settings: self,
            node: node.clone(),
            topics: topics.clone(),
            address,
            clients: Shares::default(),
            calls: Shares::default(),
        });
        Ok(Port { address, _accepting: AbortOnDropHandle::new(node.spawn(accept(listener, shared))) })
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let (mut clients, mut last_id) = (JoinSet::new(), 0);
    loop {
        tokio::select! {
            biased;
            // The panic hook reports a panic, which ends one connection.
            Some(_ended) = clients.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    let ip = from.ip().to_canonical();
                    let Some(share) = shared.clients.take(&ip.to_string(), 1) else {
                        tracing::info!(target: "qmesh::nats", %ip, "a client is refused: too many connections");
                        continue;
                    };
                    last_id += 1;
                    clients.spawn(connection::serve(Arc::clone(&shared), stream, Accepted { id: last_id, ip, share }));
                }
                Err(error) => {
                    tracing::debug!(target: "qmesh::nats", %error, "no connection was accepted");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}
