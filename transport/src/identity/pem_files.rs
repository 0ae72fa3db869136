//! An identity stored in three files: certificate, key and CA certificate.

use std::path::PathBuf;

use super::{Credentials, IdentityError, check_owner, files};

/// The certificate, key and CA certificate files.
pub(super) struct PemFiles {
    paths: [PathBuf; 3],
    /// The credentials as first loaded.
    pub(super) initial: Credentials,
}

impl PemFiles {
    pub(super) fn read(paths: [PathBuf; 3]) -> Result<Self, IdentityError> {
        let initial = Credentials::from_files(&paths)?;
        Ok(Self { paths, initial })
    }

    /// Reloads the credentials from the files.
    pub(super) fn credentials(&self) -> Result<Credentials, IdentityError> {
        Credentials::from_files(&self.paths)
    }

    /// Whether the certificate file may be replaced: the certificate and key files have the names that `qmesh
    /// ca issue` gives them, and this process can write the certificate file. Files with other names are
    /// managed externally.
    pub(super) fn can_be_replaced(&self) -> bool {
        let [certificate, key, _] = &self.paths;
        let name = self.initial.name();
        let is_named = |path: &PathBuf, file: String| path.file_name().is_some_and(|name| *name == *file);
        is_named(certificate, format!("{name}.pem"))
            && is_named(key, format!("{name}.key.pem"))
            && files::is_replaceable(certificate)
    }

    /// Replaces the certificate, unless the stored certificate expires later.
    pub(super) fn replace_certificate(&self, certificate_pem: &str) -> Result<Credentials, IdentityError> {
        let [certificate, key, authority] = &self.paths;
        let (key, authority) = (files::read_existing(key)?, files::read_existing(authority)?);
        let credentials = Credentials::from_pem(certificate_pem, &key, &authority)?;
        let credentials = check_owner(credentials, self.initial.role(), self.initial.name())?;
        match self.credentials() {
            Ok(stored) if stored.expires_at() >= credentials.expires_at() => Ok(stored),
            _ => {
                files::write(certificate, certificate_pem)?;
                Ok(credentials)
            }
        }
    }
}
