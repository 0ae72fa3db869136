//! The certificate that a port presents to programs outside of the mesh.

use std::{
    fmt,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::Path,
    sync::Arc,
};

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;

use super::PortTls;
use crate::{
    Credentials, PeerIdentity, VisitorStream,
    crypto::default_provider,
    identity::{pem_certificates, pem_private_key},
    tls::Verdict,
};

/// A certificate with its key. Cheap to clone.
#[derive(Clone)]
pub struct PortCertificate(Arc<SingleCertAndKey>);

/// A connection whose handshake is complete.
#[derive(Debug)]
#[non_exhaustive]
pub struct SecuredStream {
    /// The bytes inside of TLS.
    pub stream: VisitorStream,
    /// Who the client is, if it has presented a certificate of the mesh.
    pub peer: Option<PeerIdentity>,
}

impl PortCertificate {
    /// A certificate with those between it and its authority, and its private key, both as PEM.
    ///
    /// # Errors
    /// A text has no certificate or no key, or the two do not belong together.
    pub fn from_pem(chain: &str, key: &str) -> io::Result<Self> {
        let key = pem_private_key(key).ok_or_else(|| invalid("the key is no private key as PEM"))?;
        Self::new(pem_certificates(chain), key)
    }

    /// A self-signed certificate for the name `localhost`, in two files as DER. Makes both files if the
    /// certificate is missing. Clients trust the file of the certificate.
    ///
    /// # Errors
    /// A file cannot be read or written, or the two do not belong together.
    pub fn self_signed(certificate: &Path, key: &Path) -> io::Result<Self> {
        if !certificate.try_exists()? {
            let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(invalid)?;
            let mut options = OpenOptions::new();
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let mut file = options.write(true).create(true).truncate(true).open(key)?;
            file.write_all(&made.signing_key.serialize_der())?;
            file.sync_all()?;
            fs::write(certificate, made.cert.der())?;
        }
        let key = PrivateKeyDer::try_from(fs::read(key)?).map_err(invalid)?;
        Self::new(vec![fs::read(certificate)?.into()], key)
    }

    /// A new self-signed certificate for the name `localhost`, for clients that check no certificate.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn throwaway() -> io::Result<Self> {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(invalid)?;
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).map_err(invalid)?;
        Self::new(vec![made.cert.der().clone()], key)
    }

    /// Makes the handshake of TLS 1.3 as a server. `mesh` verifies the client's certificate, if the client
    /// has one. There is no time limit.
    ///
    /// # Errors
    /// The handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn accept(&self, stream: TcpStream, mesh: Credentials) -> io::Result<SecuredStream> {
        PortTls::Own(self.clone(), mesh).accept(stream).await
    }

    pub(super) fn presented(&self) -> Arc<SingleCertAndKey> {
        Arc::clone(&self.0)
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> io::Result<Self> {
        if chain.is_empty() {
            return Err(invalid("the certificate is no certificate as PEM"));
        }
        let certified = CertifiedKey::from_der(chain, key, &default_provider());
        let certified = certified.map_err(|error| {
            invalid(format!("the key and the certificate do not belong together: {error}"))
        })?;
        Ok(Self(Arc::new(certified.into())))
    }
}

/// The member of the mesh that a complete handshake has proven.
pub(crate) fn proven(verdict: &Verdict) -> Option<PeerIdentity> {
    verdict.get()?.as_ref().ok().cloned()
}

pub(super) fn invalid(why: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

// === impl PortCertificate ===

impl fmt::Debug for PortCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PortCertificate")
    }
}
