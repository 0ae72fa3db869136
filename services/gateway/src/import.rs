//! Imports a gRPC server's service as a mesh endpoint. Its methods are discovered through server reflection.
//!
//! ```no_run
//! # async fn start(builder: qmesh::NodeBuilder) -> Result<(), Box<dyn std::error::Error>> {
//! use qmesh_gateway::import::Import;
//!
//! let orders = Import::of("grpcs://orders.example.com:443/orders.v1.Orders".parse()?);
//! let node = builder.serve(orders.server("legacy.Orders").await?).start().await?;
//! # Ok(())
//! # }
//! ```

mod connection;
mod description;
mod exchange;
mod headers;
mod json;
mod link;
mod pool;
mod reflection;
mod service;
mod target;
mod upload;

use std::{convert::Infallible, io, path::PathBuf, sync::Arc, time::Duration};

use qmesh::{
    Codec, Server,
    outside::WebConnector,
    raw::{RawContract, RawServer, RawServerError},
};

use self::link::Link;
pub use self::{
    service::ImportedService,
    target::{ParseTargetError, Target},
};

/// Default health check interval.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// A builder that imports a gRPC server's service into the mesh.
#[derive(Clone, Debug)]
pub struct Import {
    target: Target,
    authorities: Option<String>,
    token_file: Option<PathBuf>,
    check_every: Duration,
}

/// An error from importing a service.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The PEM contains no usable CA certificate.
    #[error("the certificates of the authorities cannot be used")]
    Authorities(#[source] io::Error),
    /// CA certificates were given for a server without TLS.
    #[error("grpc:// has no TLS, so it needs no authority: write grpcs://")]
    AuthoritiesWithoutTls,
    /// The token file cannot be read, or contains no valid token.
    #[error("{} has no token that can be used", path.display())]
    Token {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The server cannot be reached, or does not speak gRPC.
    #[error("{0}")]
    Unreachable(String),
    /// The server supports neither version of reflection.
    #[error("the server has no reflection: add grpc.reflection.v1 or v1alpha to it")]
    NoReflection,
    /// Server reflection returned an error, for example because it requires a token.
    #[error("the server's reflection answers {}: {}", .0.code, .0.message.escape_debug())]
    Refused(qmesh::Status),
    /// The server has no service of that name.
    #[error("the server has no service {service}; it has {}", known.join(", ").escape_debug())]
    UnknownService {
        /// The requested service name.
        service: String,
        /// The services that the server lists.
        known: Vec<String>,
    },
    /// The service's file descriptors are invalid or too large.
    #[error("the server's description of the service cannot be used: {0}")]
    Descriptors(String),
    /// The mesh cannot serve these methods.
    #[error(transparent)]
    Methods(#[from] RawServerError),
}

impl Import {
    /// Creates an import of `target`. By default, a `grpcs` server must present a certificate from a public
    /// CA.
    #[must_use]
    pub const fn of(target: Target) -> Self {
        Self { target, authorities: None, token_file: None, check_every: CHECK_EVERY }
    }

    /// Trusts these CA certificates, as PEM, instead of the public CAs.
    #[must_use]
    pub fn authorities(mut self, pem: impl Into<String>) -> Self {
        self.authorities = Some(pem.into());
        self
    }

    /// Sends the file's contents as a bearer token with each call. The file is reloaded at each health check,
    /// so the token can be rotated.
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token_file = Some(path.into());
        self
    }

    /// Sets the health check interval (default 10 s). A closed connection is detected immediately.
    #[must_use]
    pub const fn check_every(mut self, period: Duration) -> Self {
        self.check_every = period;
        self
    }

    /// Discovers the methods, and returns a server that a node can serve under `name`. The endpoint supports
    /// the Protobuf and JSON codecs, and stays in the directory while the gRPC server is healthy.
    ///
    /// # Errors
    /// See [`ImportError`]. After an error, no connection stays open.
    pub async fn server(self, name: &str) -> Result<Server<RawContract, ImportedService>, ImportError> {
        let tls = match (self.target.has_tls(), &self.authorities) {
            (true, authorities) => {
                Some(WebConnector::new(authorities.as_deref(), "h2").map_err(ImportError::Authorities)?)
            }
            (false, Some(_)) => return Err(ImportError::AuthoritiesWithoutTls),
            (false, None) => None,
        };
        let link = Arc::new(Link::new(self.target.clone(), tls, self.token_file));
        if let Some(path) = link.token_file() {
            link.read_token().await.map_err(|source| ImportError::Token { path: path.to_owned(), source })?;
        }
        let found = reflection::find(&link, self.target.service()).await?;
        // Close the discovery connection, so that the node reconnects on its own runtime.
        link.disconnect();
        let service = ImportedService::new(Arc::clone(&link), &found, self.check_every);
        let codecs = [Codec::Protobuf, Codec::Json];
        let server = RawServer::new(description::of(name, &found), &codecs, move || service.clone())?;
        let warm_up = move |_| {
            let link = Arc::clone(&link);
            async move {
                link.wait_until_healthy().await;
                Ok::<_, Infallible>(())
            }
        };
        Ok(server.ready_when(warm_up).started(ImportedService::watch))
    }
}
