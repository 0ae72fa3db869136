//! The certificates of a client and its servers: a CA, and one certificate for each side.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey,
};

/// The name in the certificates of both sides.
pub const HOST_NAME: &str = "localhost";

/// A directory of PEM files.
#[derive(Clone, Debug)]
pub struct Certificates {
    folder: PathBuf,
}

/// The owner of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    /// The side that listens.
    Server,
    /// The side that connects.
    Client,
}

/// A certificate and its private key, both PEM.
#[derive(Debug)]
pub struct Identity {
    /// The certificate.
    pub certificate: Vec<u8>,
    /// Its private key.
    pub key: Vec<u8>,
}

// === impl Certificates ===

impl Certificates {
    /// Creates new certificates in an existing directory.
    pub(crate) fn create(folder: &Path) -> Result<Self> {
        let mut params = CertificateParams::new([])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority =
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?;
        let this = Self::open(folder);
        fs::write(this.authority_path(), authority.pem())?;
        for side in [Side::Server, Side::Client] {
            this.issue(side, &authority)?;
        }
        Ok(this)
    }

    /// Uses the certificates in a directory.
    pub(crate) fn open(folder: &Path) -> Self {
        Self { folder: folder.to_owned() }
    }

    /// Returns the directory, for systems that store their own certificates there.
    #[must_use]
    pub fn folder(&self) -> PathBuf {
        self.folder.clone()
    }

    /// Returns the CA certificate as PEM.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn authority(&self) -> Result<Vec<u8>> {
        read(&self.authority_path())
    }

    /// Returns the certificate and key of one side.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    pub fn identity(&self, side: Side) -> Result<Identity> {
        let [certificate, key] = self.identity_paths(side);
        Ok(Identity { certificate: read(&certificate)?, key: read(&key)? })
    }

    fn issue(&self, side: Side, authority: &CertifiedIssuer<'_, impl SigningKey>) -> Result<()> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new([HOST_NAME.to_owned()])?.signed_by(&key, authority)?;
        let [certificate_path, key_path] = self.identity_paths(side);
        fs::write(certificate_path, certificate.pem())?;
        Ok(fs::write(key_path, key.serialize_pem())?)
    }

    fn authority_path(&self) -> PathBuf {
        self.folder.join("authority.pem")
    }

    fn identity_paths(&self, side: Side) -> [PathBuf; 2] {
        let name = match side {
            Side::Server => "server",
            Side::Client => "client",
        };
        ["pem", "key"].map(|extension| self.folder.join(name).with_extension(extension))
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
