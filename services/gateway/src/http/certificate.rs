//! The certificate that the port presents, and its renewal from files.

use std::{future::pending, io, path::PathBuf, time::Duration};

use parking_lot::RwLock;
use qmesh::outside::PortCertificate;
use tokio::{fs, time::sleep};

/// Interval at which the files are reloaded.
const READ_EVERY: Duration = Duration::from_secs(2);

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
pub(crate) struct Certificate {
    source: Source,
    current: RwLock<Option<PortCertificate>>,
}

impl Certificate {
    pub(crate) async fn open(source: Source) -> io::Result<Self> {
        Ok(Self { current: RwLock::new(source.read().await?), source })
    }

    /// Returns the certificate to present. `None` stands for the node's certificate.
    pub(crate) fn current(&self) -> Option<PortCertificate> {
        self.current.read().clone()
    }

    /// Reloads the files periodically, and never returns. Keeps the current certificate while the files are
    /// invalid.
    pub(crate) async fn follow(&self) {
        if !matches!(self.source, Source::Files { .. }) {
            return pending().await;
        }
        let mut failures = 0_u64;
        loop {
            sleep(READ_EVERY).await;
            match self.source.read().await {
                Ok(certificate) => {
                    *self.current.write() = certificate;
                    failures = 0;
                }
                Err(error) => {
                    failures += 1;
                    // Warn at the second failure: one failure is normal when only one of the two files has
                    // been renewed so far.
                    if failures == 2 {
                        tracing::warn!(target: "qmesh::gateway", %error, "the gateway keeps its old certificate");
                    }
                }
            }
        }
    }
}

impl Source {
    async fn read(&self) -> io::Result<Option<PortCertificate>> {
        let (chain, key) = match self {
            Self::Mesh => return Ok(None),
            Self::Fixed(certificate) => return Ok(Some(certificate.clone())),
            Self::Files { chain, key } => (chain, key),
        };
        let with_path = |path: &PathBuf, error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        };
        let chain_text = fs::read_to_string(chain).await.map_err(|error| with_path(chain, error))?;
        let key_text = fs::read_to_string(key).await.map_err(|error| with_path(key, error))?;
        PortCertificate::from_pem(&chain_text, &key_text).map(Some).map_err(|error| with_path(chain, error))
    }
}
