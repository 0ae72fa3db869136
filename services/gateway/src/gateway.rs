//! The gateway builder.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use bytes::Bytes;
use qmesh::{NodeRef, Rules, outside::PortCertificate, server::RuleError};
use qmesh_ingress::Callers;
use qmesh_schema::Lock;
use tokio_util::sync::CancellationToken;

use crate::{
    dispatch::{
        access::{ANONYMOUS, Access},
        catalog::Catalog,
        counters::Counters,
        limits::Limits,
        memory::Memory,
        metrics,
        shared::Shared,
    },
    http::{
        certificate::{Certificate, Source},
        files::Files,
        origins::Origins,
        publications::Publications,
        trusted_proxies::TrustedProxies,
    },
    port::{Frontend, Port, PortAddress, Ports},
    protocols::qtalk::publish::Publisher,
};

/// A builder for a gateway, through which external clients call the mesh's services.
///
/// **A call that no rule allows is rejected.** The rules come from [`authorize_by`](Self::authorize_by), or
/// else from the node. The node's and the service's policies must also allow the call.
#[derive(Clone, Debug)]
#[must_use]
pub struct Gateway {
    callers: Callers,
    access: Access,
    /// The source of the TLS certificate.
    certificate: Source,
    /// The Protobuf field numbers from the lock file, `contracts.lock`.
    lock: Lock,
    origins: Vec<String>,
    hosts: Vec<String>,
    files: Files,
    publications: Publications,
    trusted_proxies: Vec<String>,
    limits: Limits,
}

impl Gateway {
    /// Creates a gateway that admits `callers`. A caller sends its token as `Authorization: Bearer TOKEN`.
    pub fn new(callers: Callers) -> Self {
        Self {
            callers,
            access: Access::default(),
            certificate: Source::Mesh,
            lock: Lock::default(),
            origins: Vec::new(),
            hosts: Vec::new(),
            files: Files::default(),
            publications: Publications::default(),
            trusted_proxies: Vec::new(),
            limits: Limits::default(),
        }
    }

    /// Adds authorization rules for this port. Each set of rules must allow a call, as on a node.
    pub fn authorize_by(mut self, rules: Rules) -> Self {
        self.access.rules.push(rules);
        self
    }

    /// Lets qtalk peers publish services. `callers` is a pattern as in [`Rules`], and `names` is a pattern
    /// for service names, such as `tools.*`. By default, no peer may publish.
    ///
    /// # Errors
    /// A pattern is not valid.
    pub fn allow_publishing(mut self, callers: &str, names: &str) -> Result<Self, RuleError> {
        self.access.publishing = self.access.publishing.allow([callers], [format!("{names}/*").as_str()])?;
        Ok(self)
    }

    /// Trusts local callers, for development. A caller on this host without credentials is
    /// `client/anonymous`, and needs no gateway rule. Callers on other hosts then need credentials.
    pub const fn trust_loopback(mut self) -> Self {
        self.access.trusts_loopback = true;
        self
    }

    /// Presents this certificate instead of the node's, which browsers and most gRPC clients reject.
    pub fn tls(mut self, certificate: PortCertificate) -> Self {
        self.certificate = Source::Fixed(certificate);
        self
    }

    /// Like [`tls`](Self::tls), but reads two PEM files. The port reloads a renewed certificate within
    /// seconds.
    pub fn tls_files(mut self, chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Source::Files { chain: chain.into(), key: key.into() };
        self
    }

    /// Uses the Protobuf field numbers from a `contracts.lock`.
    pub fn contracts(mut self, lock: Lock) -> Self {
        self.lock = lock;
        self
    }

    /// Lets the pages of an origin, such as `https://shop.example`, use the port (CORS).
    pub fn allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.origins.push(origin.into());
        self
    }

    /// Accepts plaintext requests for a host name, for a proxy on this host. By default, such requests must
    /// name `localhost`, an IP address, or the host of an allowed origin.
    pub fn allow_host(mut self, host: impl Into<String>) -> Self {
        self.hosts.push(host.into());
        self
    }

    /// Serves a file at a path such as `/index.html`, so that a page and its calls have the same origin.
    /// **Anyone who can reach the port can read the file** without authenticating.
    pub fn file(
        mut self,
        path: impl Into<String>,
        media_type: &'static str,
        content: impl Into<Bytes>,
    ) -> Self {
        self.files.insert(path.into(), media_type, content.into());
        self
    }

    /// Publishes an [HTTP service](qmesh_http) at a place. That is a prefix such as `/orders`, which is removed from
    /// the path, or a host such as `shop.example`, with all its paths. A request also needs a rule, such as
    /// `orders/get`.
    pub fn publish_http(mut self, service: impl Into<String>, place: impl Into<String>) -> Self {
        self.publications.insert(service.into(), place.into());
        self
    }

    /// Believes the `X-Forwarded-*` headers that a proxy sends for a published HTTP service. `address` is the proxy's IP
    /// address, or a network such as `10.0.0.0/8`.
    pub fn trust_proxy(mut self, address: impl Into<String>) -> Self {
        self.trusted_proxies.push(address.into());
        self
    }

    /// Sets the limits.
    pub const fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Opens the port. It uses TLS, and also accepts plaintext on loopback. When the node shuts down, the
    /// port closes and the node waits for requests in flight.
    ///
    /// # Errors
    /// A setting is invalid, the certificate files cannot be read, or the address cannot be bound.
    pub async fn listen(self, node: impl Into<NodeRef>, address: SocketAddr) -> io::Result<Port> {
        Ok(Port::new(self.open(node, [PortAddress::Http(address)]).await?))
    }

    /// Like [`listen`](Self::listen), for any number of ports and protocols. They share the callers, rules,
    /// certificate and metrics.
    ///
    /// # Errors
    /// As [`listen`](Self::listen). After an error, no port stays open.
    pub async fn open(
        self,
        node: impl Into<NodeRef>,
        addresses: impl IntoIterator<Item = PortAddress>,
    ) -> io::Result<Ports> {
        let addresses: Vec<_> = addresses.into_iter().collect();
        let (node, invalid) = (node.into(), |why: String| io::Error::new(io::ErrorKind::InvalidInput, why));
        let certificate = Arc::new(Certificate::open(self.certificate.clone())?.checked_by(&node));
        self.files.validate().map_err(invalid)?;
        self.publications.validate().map_err(invalid)?;
        if !self.publications.is_empty() && !addresses.iter().any(|it| matches!(it, PortAddress::Http(_))) {
            return Err(invalid(
                "a published HTTP service needs an HTTP port; add --gateway ADDRESS".to_owned(),
            ));
        }
        if self.publications.is_empty() && !self.trusted_proxies.is_empty() {
            return Err(invalid(
                "a trusted proxy applies only to HTTP services; add --gateway-http NAME".to_owned(),
            ));
        }
        let hosts: Vec<_> = self.hosts.iter().cloned().chain(self.publications.hosts()).collect();
        let frontend = Frontend {
            certificate,
            origins: Arc::new(Origins::new(&self.origins, &hosts).map_err(invalid)?),
            files: self.files.clone(),
            publications: self.publications.clone(),
            trusted_proxies: TrustedProxies::new(&self.trusted_proxies).map_err(invalid)?,
            publisher: Publisher::new(node.clone()),
        };
        let shared = self.into_shared(node).map_err(invalid)?;
        let ports = Ports::open(addresses, &shared, frontend).await?;
        metrics::export(&shared);
        shared.catalog.wait_until_loaded().await;
        Ok(ports)
    }

    /// Builds the state that all protocols share.
    ///
    /// # Errors
    /// A setting is invalid.
    pub(crate) fn into_shared(mut self, node: NodeRef) -> Result<Arc<Shared>, String> {
        self.limits.override_by(&node);
        self.limits.validate()?;
        if self.access.trusts_loopback {
            self.callers = self.callers.without_proof(ANONYMOUS).map_err(|why| why.to_string())?;
        }
        Ok(Arc::new(Shared {
            catalog: Catalog::new(node.clone(), self.lock),
            _following: self.callers.follow(&node),
            memory: Memory::new(&node, &self.limits),
            node,
            callers: self.callers,
            access: self.access,
            limits: self.limits,
            counters: Counters::default(),
            drain_started: CancellationToken::new(),
            streams_aborted: CancellationToken::new(),
            closed: CancellationToken::new(),
            input_ended: CancellationToken::new(),
        }))
    }
}
