//! The certificate that a port presents to external clients.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rcgen::{CertificateParams, CertifiedKey, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;

use super::PortTls;
use crate::{
    Credentials, PeerIdentity, VisitorStream,
    files::{self, Access},
    tls::{ServerCertificate, Verdict},
};

/// A server certificate and its key, for a port that serves external clients. Cheap to clone.
#[derive(Clone)]
pub struct PortCertificate(Arc<ServerCertificate>);

/// A connection that has completed its TLS handshake.
#[derive(Debug)]
#[non_exhaustive]
pub struct SecuredStream {
    /// The decrypted byte stream.
    pub stream: VisitorStream,
    /// The client's identity, if it presented a mesh certificate.
    pub peer: Option<PeerIdentity>,
}

impl PortCertificate {
    /// Parses a certificate (followed by any intermediate certificates) and its private key from PEM.
    ///
    /// # Errors
    /// The certificate or key is missing, or they do not match.
    pub fn from_pem(chain: &str, key: &str) -> io::Result<Self> {
        Ok(Self(Arc::new(ServerCertificate::from_pem(chain, key)?)))
    }

    /// Like [`from_pem`](Self::from_pem), but reads two files, and follows their changes. A handshake rereads
    /// them at most once per second. While they are invalid, the port warns and keeps its last certificate.
    ///
    /// # Errors
    /// A file cannot be read, or as for [`from_pem`](Self::from_pem). The message names the file.
    pub fn from_files(chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> io::Result<Self> {
        let (chain, key) = (chain.into(), key.into());
        Ok(Self(Arc::new(ServerCertificate::read(&chain, &key)?.reloaded_from(chain, key))))
    }

    /// Returns the reason why the [files](Self::from_files) cannot be reloaded, if any. Rereads them at most
    /// once per second.
    #[must_use]
    pub fn reload_error(&self) -> Option<String> {
        self.0.reload_error()
    }

    /// Loads a self-signed certificate for `localhost` and its key from two DER files. Creates both files if
    /// the certificate is missing. Configure clients to trust the certificate file.
    ///
    /// # Errors
    /// A file cannot be read or written, or the certificate and key do not match.
    pub fn self_signed(certificate: &Path, key: &Path) -> io::Result<Self> {
        if !certificate.try_exists()? {
            let generated = generate().map_err(invalid)?;
            files::write(&follow_links(key)?, generated.signing_key.serialize_der(), Access::DirectoryOwner)?;
            files::write(&follow_links(certificate)?, generated.cert.der(), Access::Default)?;
        }
        let key = PrivateKeyDer::try_from(files::read(key, files::BYTES_MAX)?).map_err(invalid)?;
        Self::new(vec![files::read(certificate, files::BYTES_MAX)?.into()], key)
    }

    /// Generates a self-signed certificate for `localhost`, for clients that do not verify certificates.
    ///
    /// # Errors
    /// The OS provides no random numbers.
    pub fn throwaway() -> io::Result<Self> {
        let generated = generate().map_err(invalid)?;
        let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der()).map_err(invalid)?;
        Self::new(vec![generated.cert.der().clone()], key)
    }

    /// Performs a TLS 1.3 server handshake. `mesh` verifies the client's certificate, if it presents one.
    /// There is no timeout.
    ///
    /// # Errors
    /// The handshake failed.
    ///
    /// # Cancel safety
    /// Cancelling closes the connection.
    pub async fn accept(&self, stream: TcpStream, mesh: Credentials) -> io::Result<SecuredStream> {
        // `Own` presents this certificate instead of the mesh certificate.
        PortTls::Own(self.clone(), mesh).accept(stream).await
    }

    pub(super) fn presented(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.0.current().into())
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> io::Result<Self> {
        Ok(Self(Arc::new(ServerCertificate::new(chain, key)?)))
    }
}

/// Generates a key, and a self-signed certificate for `localhost`.
fn generate() -> Result<CertifiedKey<KeyPair>, rcgen::Error> {
    // Every client of TLS 1.3 supports this curve, which is not rcgen's default.
    let signing_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(["localhost".to_owned()])?;
    // Strict verifiers, such as aioquic's, require this extension even in a self-signed certificate.
    params.use_authority_key_identifier_extension = true;
    Ok(CertifiedKey { cert: params.self_signed(&signing_key)?, signing_key })
}

/// Returns the mesh member that a completed handshake authenticated, if any. `verdict` is the result of that
/// handshake's certificate check.
pub(crate) fn authenticated_peer(verdict: &Verdict) -> Option<PeerIdentity> {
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

/// Follows symlinks to a file that need not exist yet.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    // This fails for a cycle of links.
    path.try_exists()?;
    if path.is_symlink() {
        follow_links(&path.with_file_name(path.read_link()?))
    } else {
        Ok(path.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_key_has_the_curve_that_tls_requires() {
        assert_eq!(generate().unwrap().signing_key.algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}
