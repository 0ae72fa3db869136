//! A service of a gRPC server as an endpoint of the mesh. The server's reflection says which methods the
//! service has.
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
mod reflection;
mod service;
mod target;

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

/// How often a server is asked whether it answers, unless the import says otherwise.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// How a service of a gRPC server is reached.
#[derive(Clone, Debug)]
pub struct Import {
    target: Target,
    authorities: Option<String>,
    token_file: Option<PathBuf>,
    check_every: Duration,
}

/// Why a service cannot be imported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The text has no certificate of an authority.
    #[error("the certificates of the authorities cannot be used")]
    Authorities(#[source] io::Error),
    /// Authorities were given for a server without TLS.
    #[error("grpc:// has no TLS, so it needs no authority: write grpcs://")]
    AuthoritiesWithoutTls,
    /// The file of the token cannot be read, or has no token.
    #[error("{} has no token that can be used", path.display())]
    Token {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        source: io::Error,
    },
    /// The server cannot be reached, or does not speak gRPC.
    #[error("{0}")]
    Unreachable(String),
    /// The server has neither version of reflection.
    #[error("the server has no reflection: add grpc.reflection.v1 or v1alpha to it")]
    NoReflection,
    /// The server's reflection has answered with an error, since it wants a token, for example.
    #[error("the server's reflection answers {}: {}", .0.code, .0.message.escape_debug())]
    Refused(qmesh::Status),
    /// The server has no service of that name.
    #[error("the server has no service {service}; it has {}", known.join(", ").escape_debug())]
    UnknownService {
        /// The name that was asked for.
        service: String,
        /// The services that the server lists.
        known: Vec<String>,
    },
    /// The files that the server describes its service with are wrong, or too large.
    #[error("the server's description of the service cannot be used: {0}")]
    Descriptors(String),
    /// The mesh cannot serve these methods.
    #[error(transparent)]
    Methods(#[from] RawServerError),
}

impl Import {
    /// The import of this service. A `grpcs` server has to present a certificate of a public authority.
    #[must_use]
    pub const fn of(target: Target) -> Self {
        Self { target, authorities: None, token_file: None, check_every: CHECK_EVERY }
    }

    /// Trusts these authorities, as PEM, and no public ones.
    #[must_use]
    pub fn authorities(mut self, pem: impl Into<String>) -> Self {
        self.authorities = Some(pem.into());
        self
    }

    /// Sends the text of this file as a bearer token with each call. The file is read again at each check,
    /// so a token can be replaced.
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token_file = Some(path.into());
        self
    }

    /// How often the server is asked whether it answers (default 10 s). The end of the connection is
    /// noticed at once.
    #[must_use]
    pub const fn check_every(mut self, period: Duration) -> Self {
        self.check_every = period;
        self
    }

    /// Asks the server for the methods, and returns what a node serves under `name`. The endpoint speaks the
    /// codecs Protobuf and JSON, and is in the directory while the server answers.
    ///
    /// # Errors
    /// [`ImportError`]. Nothing stays open.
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
        // The node dials again, in its own runtime.
        link.hang_up().await;
        let service = ImportedService::new(Arc::clone(&link), &found, self.check_every);
        let codecs = [Codec::Protobuf, Codec::Json];
        let server = RawServer::new(description::of(name, &found), &codecs, move || service.clone())?;
        let warm_up = move |_| {
            let link = Arc::clone(&link);
            async move {
                link.wait_until_it_answers().await;
                Ok::<_, Infallible>(())
            }
        };
        Ok(server.ready_when(warm_up).started(ImportedService::watch))
    }
}
