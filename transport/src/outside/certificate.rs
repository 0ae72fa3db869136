//! The certificate that a port presents to external clients.

use std::{
    fmt,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::{net::TcpStream, time::Instant};

use super::PortTls;
use crate::{
    Credentials, PeerIdentity, VisitorStream,
    crypto::default_provider,
    identity::{pem_certificates, pem_private_key, pem_text},
    tls::Verdict,
};

/// Minimum time between two reads of a port's certificate files.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// A server certificate and its key, for a port that serves external clients. Cheap to clone.
#[derive(Clone)]
pub struct PortCertificate(Arc<Inner>);

struct Inner {
    current: Mutex<Arc<SingleCertAndKey>>,
    files: Option<Mutex<Files>>,
}

/// The files from which a certificate is reloaded.
struct Files {
    chain: PathBuf,
    key: PathBuf,
    read_at: Instant,
    /// The number of consecutive failed reads.
    failures: u64,
}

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
        Ok(Self::with(parse(chain, key)?, None))
    }

    /// Like [`from_pem`](Self::from_pem), but reads two files, and follows their changes. A handshake rereads
    /// them at most once per second. While they are invalid, the port warns and keeps its last certificate.
    ///
    /// # Errors
    /// A file cannot be read, or as for [`from_pem`](Self::from_pem). The message names the file.
    pub fn from_files(chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> io::Result<Self> {
        let files = Files { chain: chain.into(), key: key.into(), read_at: Instant::now(), failures: 0 };
        Ok(Self::with(files.read()?, Some(files)))
    }

    /// Loads a self-signed certificate for `localhost` and its key from two DER files. Creates both files if
    /// the certificate is missing. Configure clients to trust the certificate file.
    ///
    /// # Errors
    /// A file cannot be read or written, or the certificate and key do not match.
    pub fn self_signed(certificate: &Path, key: &Path) -> io::Result<Self> {
        if !certificate.try_exists()? {
            let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(invalid)?;
            let mut options = OpenOptions::new();
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let mut file = options.write(true).create(true).truncate(true).open(key)?;
            file.write_all(&generated.signing_key.serialize_der())?;
            file.sync_all()?;
            fs::write(certificate, generated.cert.der())?;
        }
        let key = PrivateKeyDer::try_from(fs::read(key)?).map_err(invalid)?;
        Self::new(vec![fs::read(certificate)?.into()], key)
    }

    /// Generates a self-signed certificate for `localhost`, for clients that do not verify certificates.
    ///
    /// # Errors
    /// The OS provides no random numbers.
    pub fn throwaway() -> io::Result<Self> {
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(invalid)?;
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
        // Only one handshake reads the files. Concurrent handshakes present the current certificate.
        if let Some(newer) = self.0.files.as_ref().and_then(|files| files.try_lock()?.reload()) {
            *self.0.current.lock() = newer;
        }
        Arc::clone(&self.0.current.lock())
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> io::Result<Self> {
        Ok(Self::with(certified(chain, key)?, None))
    }

    fn with(current: Arc<SingleCertAndKey>, files: Option<Files>) -> Self {
        Self(Arc::new(Inner { current: Mutex::new(current), files: files.map(Mutex::new) }))
    }
}

// === impl Files ===

impl Files {
    /// Returns the certificate in the files, unless they were read recently or are invalid.
    fn reload(&mut self) -> Option<Arc<SingleCertAndKey>> {
        if self.read_at.elapsed() < READ_INTERVAL {
            return None;
        }
        self.read_at = Instant::now();
        let read = self.read();
        self.failures = if read.is_ok() { 0 } else { self.failures + 1 };
        // Warn at the second failure: one failure is normal when only one of the two files has been renewed.
        if let (Err(error), 2) = (&read, self.failures) {
            tracing::warn!(target: "qmesh::transport", %error, "the port keeps its old certificate");
        }
        read.ok()
    }

    fn read(&self) -> io::Result<Arc<SingleCertAndKey>> {
        let with_path = |path: &Path, error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        };
        let read = |path: &Path| {
            fs::read(path).map(|bytes| pem_text(&bytes)).map_err(|error| with_path(path, error))
        };
        parse(&read(&self.chain)?, &read(&self.key)?).map_err(|error| with_path(&self.chain, error))
    }
}

// === helpers ===

fn parse(chain: &str, key: &str) -> io::Result<Arc<SingleCertAndKey>> {
    let key = pem_private_key(key).ok_or_else(|| invalid("the key is not a PEM private key"))?;
    certified(pem_certificates(chain), key)
}

fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> io::Result<Arc<SingleCertAndKey>> {
    if chain.is_empty() {
        return Err(invalid("the certificate is not a PEM certificate"));
    }
    let certified = CertifiedKey::from_der(chain, key, &default_provider());
    let certified = certified
        .map_err(|error| invalid(format!("the key and the certificate do not belong together: {error}")))?;
    Ok(Arc::new(certified.into()))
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
