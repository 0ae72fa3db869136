//! An identity stored in three files: certificate, key and CA certificate.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{
    Credentials, IdentityError, Revocations, authority::CERTIFICATE_FILE, credentials::check_owner, files,
};
use crate::crypto::digest;

/// The certificate, key and CA certificate files.
pub(super) struct PemFiles {
    pub(super) paths: [PathBuf; 3],
    /// The credentials as first loaded.
    pub(super) initial: Credentials,
    /// The most recent valid contents. A node polls the files, and verifying them each time would be
    /// wasteful.
    cache: Mutex<Parsed>,
}

/// Credentials, and the hash of the files that they were parsed from.
#[derive(Clone)]
struct Parsed {
    hash: digest::Digest,
    credentials: Credentials,
}

impl PemFiles {
    pub(super) fn read(paths: [PathBuf; 3]) -> Result<Self, IdentityError> {
        let parsed = Parsed::read(&paths, None)?;
        Ok(Self { paths, initial: parsed.credentials.clone(), cache: Mutex::new(parsed) })
    }

    /// Reloads the credentials from the files.
    pub(super) fn credentials(&self) -> Result<Credentials, IdentityError> {
        let mut cache = self.cache.lock();
        *cache = Parsed::read(&self.paths, Some(&cache))?;
        // Nodes that share an identity must not share their revocation lists.
        Ok(cache.credentials.clone().with_revocations(&Revocations::default()))
    }

    /// Whether the certificate and key files have the names that `qmesh ca issue` gives them. Files with
    /// other names are managed externally.
    pub(super) fn have_issued_names(&self) -> bool {
        let [certificate, key, _] = &self.paths;
        let name = self.initial.name();
        let is_named = |path: &PathBuf, file: String| path.file_name().is_some_and(|name| *name == *file);
        is_named(certificate, format!("{name}.pem")) && is_named(key, format!("{name}.key.pem"))
    }

    /// Whether this process may replace the certificate file, and can write it.
    pub(super) fn can_be_replaced(&self) -> bool {
        self.have_issued_names() && files::is_replaceable(&self.paths[0])
    }

    /// The file of trusted roots, if it has the name that `qmesh ca issue` gives it, and this process can
    /// replace it and the certificate.
    pub(super) fn own_roots(&self) -> Option<&Path> {
        let roots = &self.paths[2];
        let is_own =
            roots.ends_with(CERTIFICATE_FILE) && self.can_be_replaced() && files::is_replaceable(roots);
        is_own.then_some(roots.as_path())
    }

    /// Replaces the certificate, unless the stored certificate is better.
    pub(super) fn replace_certificate(&self, certificate_pem: &str) -> Result<Credentials, IdentityError> {
        let [certificate, key, authority] = &self.paths;
        let _lock = files::lock_beside(certificate)?;
        let (key, authority) = (files::read_existing(key)?, files::read_existing(authority)?);
        let credentials = Credentials::from_pem(certificate_pem, &key, &authority)?;
        let credentials = check_owner(credentials, self.initial.role(), self.initial.name())?;
        match self.credentials() {
            Ok(stored) if !credentials.supersedes(&stored) => Ok(stored),
            _ => {
                files::write(certificate, certificate_pem)?;
                Ok(credentials)
            }
        }
    }
}

// === impl Parsed ===

impl Parsed {
    /// Reads the files, and parses them unless they equal `previous`.
    fn read(paths: &[PathBuf; 3], previous: Option<&Self>) -> Result<Self, IdentityError> {
        let [certificate, key, authority] = paths.each_ref().map(|path| files::read_existing(path));
        let contents = [certificate?, key?, authority?];
        let hash = digest::digest(&digest::SHA256, contents.join("\0").as_bytes());
        if let Some(previous) = previous.filter(|previous| previous.hash.as_ref() == hash.as_ref()) {
            return Ok(previous.clone());
        }
        let [certificate, key, authority] = contents;
        Ok(Self { hash, credentials: Credentials::from_pem(&certificate, &key, &authority)? })
    }
}
