//! The settings of a gateway, and how its port opens.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{NodeRef, RuleError, Rules, outside::PortCertificate};
use qmesh_ingress::Callers;
use qmesh_schema::Lock;
use tokio_util::sync::CancellationToken;

use crate::{
    dispatch::{
        access::{ANONYMOUS, Access},
        catalog::Catalog,
        counters::Counters,
        limits::Limits,
        metrics,
        shared::Shared,
    },
    http::{
        certificate::{Certificate, Source},
        files::Files,
        origins::Origins,
    },
    port::{Frontend, Port, PortAddress, Ports},
    protocols::qtalk::publish::Publisher,
};

/// The settings of a port on which programs outside of the mesh call its services.
///
/// **A call that no rule allows is refused.** The rules are those of [`authorize_by`](Self::authorize_by), or
/// else those of the node. The policies of the node and of the service have to allow the call, too.
#[derive(Clone, Debug)]
#[must_use]
pub struct Gateway {
    callers: Callers,
    access: Access,
    certificate: Source,
    lock: Lock,
    origins: Vec<String>,
    hosts: Vec<String>,
    files: Files,
    limits: Limits,
}

impl Gateway {
    /// A gateway that admits these callers. A caller gives its token as `Authorization: Bearer TOKEN`.
    pub fn new(callers: Callers) -> Self {
        Self {
            callers,
            access: Access::default(),
            certificate: Source::Mesh,
            lock: Lock::default(),
            origins: Vec::new(),
            hosts: Vec::new(),
            files: Files::default(),
            limits: Limits::default(),
        }
    }

    /// Sets who may call what through this port. The rules replace earlier ones.
    pub fn authorize_by(mut self, rules: Rules) -> Self {
        self.access.rules = Some(rules);
        self
    }

    /// Lets qtalk peers publish services. `callers` is a pattern as in [`Rules`], and `names` is one for the names of
    /// services, such as `tools.*`. Without this, no peer may publish.
    ///
    /// # Errors
    /// A pattern is not valid.
    pub fn allow_publishing(mut self, callers: &str, names: &str) -> Result<Self, RuleError> {
        self.access.publishing = self.access.publishing.allow([callers], [format!("{names}/*").as_str()])?;
        Ok(self)
    }

    /// For development: a caller on this host that has no proof is `client/anonymous`, and needs no rule of the
    /// gateway. Callers on other hosts need proof then.
    pub const fn trust_loopback(mut self) -> Self {
        self.access.trusts_loopback = true;
        self
    }

    /// Presents this certificate instead of the node's, which browsers and most clients of gRPC do not take.
    pub fn tls(mut self, certificate: PortCertificate) -> Self {
        self.certificate = Source::Fixed(certificate);
        self
    }

    /// As [`tls`](Self::tls), from two PEM files. The port takes a renewed certificate within seconds.
    pub fn tls_files(mut self, chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Source::Files { chain: chain.into(), key: key.into() };
        self
    }

    /// Takes the field numbers of Protobuf from a `contracts.lock`.
    pub fn contracts(mut self, lock: Lock) -> Self {
        self.lock = lock;
        self
    }

    /// Lets the pages of an origin, such as `https://shop.example`, use the port (CORS).
    pub fn allow_origin(mut self, origin: impl Into<String>) -> Self {
        self.origins.push(origin.into());
        self
    }

    /// Takes plaintext requests for a host name, as a proxy on this host sends them. Otherwise, such requests
    /// have to name `localhost`, an IP address, or the host of an allowed origin.
    pub fn allow_host(mut self, host: impl Into<String>) -> Self {
        self.hosts.push(host.into());
        self
    }

    /// Serves a file at a path such as `/index.html`, so that a page and its calls have one origin. **Anybody who
    /// reaches the port can read the file**, without a name.
    pub fn file(
        mut self,
        path: impl Into<String>,
        media_type: &'static str,
        content: impl Into<Bytes>,
    ) -> Self {
        self.files.insert(path.into(), media_type, content.into());
        self
    }

    /// Sets the bounds.
    pub const fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Opens the port. It speaks TLS, and to callers on loopback also plaintext. When the node shuts down, the
    /// port closes, and the node waits for the requests that are under way.
    ///
    /// # Errors
    /// A setting is wrong, the files of the certificate cannot be read, or the system refuses the address.
    pub async fn listen(self, node: impl Into<NodeRef>, address: SocketAddr) -> io::Result<Port> {
        Ok(Port::new(self.open(node, [PortAddress::Http(address)]).await?))
    }

    /// As [`listen`](Self::listen), for any number of ports and protocols. They share the callers, the rules,
    /// the certificate and the metrics.
    ///
    /// # Errors
    /// As [`listen`](Self::listen). No port stays open then.
    pub async fn open(
        self,
        node: impl Into<NodeRef>,
        addresses: impl IntoIterator<Item = PortAddress>,
    ) -> io::Result<Ports> {
        let addresses = addresses.into_iter().collect();
        let (node, invalid) = (node.into(), |why: String| io::Error::new(io::ErrorKind::InvalidInput, why));
        let certificate = Arc::new(Certificate::open(self.certificate.clone()).await?);
        self.files.validate().map_err(invalid)?;
        let frontend = Frontend {
            certificate,
            origins: Arc::new(Origins::new(&self.origins, &self.hosts).map_err(invalid)?),
            files: self.files.clone(),
            publisher: Publisher::new(node.clone()),
        };
        let shared = self.into_shared(node).map_err(invalid)?;
        let ports = Box::pin(Ports::open(addresses, &shared, frontend)).await?;
        metrics::export(&shared);
        shared.catalog.settled().await;
        Ok(ports)
    }

    /// # Errors
    /// A setting is wrong.
    pub(crate) fn into_shared(mut self, node: NodeRef) -> Result<Arc<Shared>, String> {
        self.limits.validate()?;
        if self.access.trusts_loopback {
            self.callers = self.callers.without_proof(ANONYMOUS).map_err(|why| why.to_string())?;
        }
        Ok(Arc::new(Shared {
            catalog: Catalog::new(node.clone(), self.lock),
            node,
            callers: self.callers,
            access: self.access,
            limits: self.limits,
            counters: Counters::default(),
            shares: Mutex::default(),
            drain_begun: CancellationToken::new(),
            streams_cut: CancellationToken::new(),
            closed: CancellationToken::new(),
            input_ended: CancellationToken::new(),
        }))
    }
}
