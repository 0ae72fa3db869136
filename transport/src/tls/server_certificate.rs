//! A server certificate that is not the node's own, and its reloading from files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::Instant;

use crate::{
    crypto::default_provider,
    files,
    identity::{pem_certificates, pem_private_key},
};

/// Minimum time between two reads of a port's certificate files.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The certificate and key for the next handshake.
#[derive(Debug)]
pub(crate) struct ServerCertificate {
    current: Mutex<Arc<CertifiedKey>>,
    files: Option<Mutex<Files>>,
}

/// The files from which a certificate is reloaded.
#[derive(Debug)]
struct Files {
    chain: PathBuf,
    key: PathBuf,
    read_at: Instant,
    /// The number of consecutive failed reads.
    failures: u64,
    /// The error of the last read.
    error: Option<String>,
}

impl ServerCertificate {
    pub(crate) fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> io::Result<Self> {
        if chain.is_empty() {
            return Err(invalid("the certificate is not a PEM certificate".to_owned()));
        }
        let certified = CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| {
            invalid(format!("the key and the certificate do not belong together: {error}"))
        })?;
        Ok(Self { current: Mutex::new(Arc::new(certified)), files: None })
    }

    pub(crate) fn from_pem(chain: &str, key: &str) -> io::Result<Self> {
        let key =
            pem_private_key(key).ok_or_else(|| invalid("the key is not a PEM private key".to_owned()))?;
        Self::new(pem_certificates(chain), key)
    }

    /// Reads two PEM files. An error names the file.
    pub(crate) fn read(chain: &Path, key: &Path) -> io::Result<Self> {
        let with_path = |path: &Path, error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        };
        let read =
            |path: &Path| files::read_text(path, files::BYTES_MAX).map_err(|error| with_path(path, error));
        Self::from_pem(&read(chain)?, &read(key)?).map_err(|error| with_path(chain, error))
    }

    /// Makes handshakes reload the certificate from these files, unless one is a pipe, which can be read only
    /// once.
    pub(crate) fn reloaded_from(self, chain: PathBuf, key: PathBuf) -> Self {
        let is_pipe = |path: &Path| path.exists() && !path.is_file();
        let files = Files { chain, key, read_at: Instant::now(), failures: 0, error: None };
        Self { files: (!is_pipe(&files.chain) && !is_pipe(&files.key)).then(|| Mutex::new(files)), ..self }
    }

    pub(crate) fn current(&self) -> Arc<CertifiedKey> {
        // Only one handshake reads the files. Concurrent handshakes present the previous certificate.
        if let Some(newer) = self.files.as_ref().and_then(|files| files.try_lock()?.reload()) {
            *self.current.lock() = newer.current.into_inner();
        }
        Arc::clone(&self.current.lock())
    }

    /// Rereads the files as a handshake would, and returns the error of the last read.
    pub(crate) fn reload_error(&self) -> Option<String> {
        drop(self.current());
        self.files.as_ref()?.lock().error.clone()
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

/// The certificate also serves a client of an external server.
impl ResolvesClientCert for ServerCertificate {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

// === impl Files ===

impl Files {
    /// Returns the certificate in the files, unless they were read recently or are invalid.
    fn reload(&mut self) -> Option<ServerCertificate> {
        if self.read_at.elapsed() < READ_INTERVAL {
            return None;
        }
        self.read_at = Instant::now();
        let read = ServerCertificate::read(&self.chain, &self.key);
        self.failures = if read.is_ok() { 0 } else { self.failures + 1 };
        self.error = read.as_ref().err().map(ToString::to_string);
        // Warn at the second failure: one failure is normal when only one of the two files has been renewed.
        if let (Err(error), 2) = (&read, self.failures) {
            tracing::warn!(target: "qmesh::transport", %error, "the port keeps its old certificate");
        }
        read.ok()
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
