//! The errors of an import.

use std::{io, path::PathBuf};

use qmesh::raw::RawServerError;

use super::descriptors::InvalidFiles;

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
    #[error(
        "the server has no reflection: add grpc.reflection.v1 or v1alpha to it, or supply its .proto files"
    )]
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
    #[error("the Protobuf files cannot be used: {0}")]
    Descriptors(String),
    /// A `.proto` file, an include directory or a descriptor set cannot be read.
    #[error("cannot read {}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Neither reflection nor the files describe a service to import.
    #[error("there is no service to import")]
    NoService,
    /// One name in the mesh was given for several services. Contains their names.
    #[error("one name cannot stand for several services: choose one of {}", .0.join(", "))]
    SeveralServices(Vec<String>),
    /// The mesh cannot serve these methods.
    #[error(transparent)]
    Methods(#[from] RawServerError),
}

// === impl ImportError ===

impl From<InvalidFiles> for ImportError {
    fn from(InvalidFiles(why): InvalidFiles) -> Self {
        Self::Descriptors(why)
    }
}
