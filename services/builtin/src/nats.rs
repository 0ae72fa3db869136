//! A listener for NATS clients. They can publish and subscribe to the mesh's [topics](crate::topics), and
//! call its services with requests.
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
mod input;
mod output;
mod request;

use std::{
    future::{pending, ready},
    io,
    net::SocketAddr,
    sync::Arc,
};

use futures_util::StreamExt as _;
use heck::ToSnakeCase as _;
use qmesh::{
    Caller, NodeRef, Rules,
    limit::{Limit, Limiter},
    outside::PortCertificate,
    server::Decision,
};
use qmesh_ingress::{Descriptors, accept, budget::Budget, replicas};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use self::connection::Accepted;
use crate::{
    Port,
    outside::{Callers, Shares},
    topics::Topics,
};

/// The settings of a port for NATS clients.
#[derive(Clone, Debug)]
#[must_use]
pub struct NatsListener {
    callers: Callers,
    certificate: Option<PortCertificate>,
    rules: Vec<Rules>,
}

/// The state shared by a port's connections.
struct Shared {
    settings: NatsListener,
    node: NodeRef,
    topics: Topics,
    address: SocketAddr,
    budget: Budget,
    /// Each client's share of the connection limit. Keyed by client name, or by IP address until the client
    /// is authenticated.
    clients: Shares,
    /// Each client's share of the limit on calls in flight.
    calls: Shares,
    calls_per_client: Limiter,
}

impl NatsListener {
    /// Creates a listener that admits these callers. A client sends its token as `auth_token` or as its
    /// password.
    pub const fn new(callers: Callers) -> Self {
        Self { callers, certificate: None, rules: Vec::new() }
    }

    /// Allows only the requests to services that these rules allow, as the gateway's `authorize_by` does. The
    /// policies of the node and of the service still apply. Publishing and subscribing are not affected.
    ///
    /// **If neither the listener nor its node has rules, an admitted client may call every service that has no
    /// policy.** [`listen`](Self::listen) logs a warning in that case.
    pub fn authorize_by(mut self, rules: Rules) -> Self {
        self.rules.push(rules);
        self
    }

    /// Requires TLS with this certificate. TLS is optional only on loopback.
    pub fn tls(mut self, certificate: PortCertificate) -> Self {
        self.certificate = Some(certificate);
        self
    }

    /// Opens the port, once the node has received the mesh's subscriptions. `topics` must be served by that
    /// node.
    ///
    /// # Errors
    /// The address cannot be bound, or other hosts could reach the port without TLS.
    pub async fn listen(
        self,
        node: impl Into<NodeRef>,
        topics: &Topics,
        address: SocketAddr,
    ) -> io::Result<Port> {
        if self.certificate.is_none() && !address.ip().is_loopback() {
            let why =
                "other hosts could reach the port without TLS; give it a certificate, or listen on 127.0.0.1";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        topics.wait_until_started().await;
        let (listener, node) = (TcpListener::bind(address).await?, node.into());
        let address = listener.local_addr()?;
        if self.rules.is_empty() && !node.has_rules() {
            tracing::warn!(
                target: "qmesh::nats",
                %address,
                "NATS clients may call every service that has no policy; restrict them with --nats-allow or \
                 --authorize (NatsListener::authorize_by)"
            );
        }
        let shared = Arc::new(Shared {
            settings: self,
            node: node.clone(),
            topics: topics.clone(),
            address,
            budget: Budget::of(&node),
            clients: Shares::of(node.limiter(Limit::NatsConnections)),
            calls: Shares::of(node.limiter(Limit::NatsCalls)),
            calls_per_client: node.limiter(Limit::NatsClientCalls),
        });
        Ok(spawn_port(listener, shared))
    }
}

impl Shared {
    /// Checks a request against the rules of the listener and of its node. The service's node may have no rules.
    fn check_rules(&self, caller: &Caller, service: &str, method: &str) -> Result<(), String> {
        let allows = |rules: &Rules| rules.decide(caller, service, method) == Decision::Allow;
        // Spell the call as a rule does, so that an operator can copy it.
        let call = || format!("{service}/{}", method.to_snake_case());
        if !self.settings.rules.iter().all(allows) {
            return Err(format!("no rule of the NATS listener lets {caller} call {}", call()));
        }
        if replicas::is_restricted(service, &method.to_snake_case())
            && !self.settings.rules.iter().any(|rules| rules.names_call(caller, service, method))
            && !self.node.has_rule_naming(caller, service, method)
        {
            return Err(format!("no rule lets {caller} call {}{}", call(), replicas::RESTRICTED_HINT));
        }
        if self.node.decide(caller, service, method) != Decision::Allow {
            return Err(format!("the rules of {} do not let {caller} call {}", self.node.name(), call()));
        }
        Ok(())
    }
}

/// Not part of `listen`, because each program that awaits an `async fn` compiles the futures that it spawns.
fn spawn_port(listener: TcpListener, shared: Arc<Shared>) -> Port {
    let address = shared.address;
    let node = shared.node.clone();
    Port { address, _accepting: AbortOnDropHandle::new(node.spawn(serve(listener, shared))) }
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let _following = shared.settings.callers.follow(&shared.node);
    let _check = shared.settings.certificate.clone().map(|certificate| {
        shared
            .node
            .diagnostics()
            .check_reloads("the NATS listener's certificate", move || certificate.reload_error())
    });
    let _descriptors = Descriptors::expect(&shared.node, shared.node.limiter(Limit::NatsConnections).max());
    let node = shared.node.clone();
    let name = format!("nats://{}", shared.address);
    let accepted = accept::tcp(listener);
    let mut last_id = 0;
    let clients = accepted.filter_map(move |(stream, from)| {
        let ip = from.ip().to_canonical();
        let Some(share) = shared.clients.take(&ip.to_string(), 1) else {
            tracing::debug!(target: "qmesh::nats", %ip, "a client is refused: too many connections");
            return ready(None);
        };
        last_id += 1;
        ready(Some(connection::serve(Arc::clone(&shared), stream, Accepted { id: last_id, ip, share })))
    });
    // `shared.clients` limits the connections.
    accept::supervise(&node, &name, clients, usize::MAX, pending()).await;
}
