//! The certificate that the port presents.

use std::{io, path::PathBuf};

use qmesh::outside::PortCertificate;

/// The source of the certificate.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// The node's certificate, which the node renews.
    Mesh,
    Fixed(PortCertificate),
    Files {
        chain: PathBuf,
        key: PathBuf,
    },
}

/// The certificate for the next handshake.
pub(crate) struct Certificate(Option<PortCertificate>);

impl Certificate {
    pub(crate) fn open(source: Source) -> io::Result<Self> {
        Ok(Self(match source {
            Source::Mesh => None,
            Source::Fixed(certificate) => Some(certificate),
            Source::Files { chain, key } => Some(PortCertificate::from_files(chain, key)?),
        }))
    }

    /// Returns the certificate to present. `None` stands for the node's certificate.
    pub(crate) fn current(&self) -> Option<PortCertificate> {
        self.0.clone()
    }
}
