//! Issued certificates, and the options for issuing them.

use std::{
    path::{Path, PathBuf},
    time::SystemTime,
};

use super::{
    CERTIFICATE_LIFETIME, CLOCK_SKEW, Credentials, IdentityError, PeerIdentity, PrivateKey, Role,
    authority::CERTIFICATE_FILE, files, lineage::IssuerLineage,
};

/// Options for issuing a certificate.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct IssueOptions {
    /// The name of the owner: 1 to 63 characters of `a-z`, `0-9`, `-`, `_` and `.`.
    pub name: String,
    /// The role of the owner.
    pub role: Role,
    /// When the certificate becomes valid. Default: [`CLOCK_SKEW`] ago.
    pub not_before: SystemTime,
    /// When the certificate expires. Default: [`CERTIFICATE_LIFETIME`] from now.
    pub not_after: SystemTime,
    /// The owner's key. Reusing an existing key keeps the owner's id. Default: a new key.
    pub key: Option<PrivateKey>,
    /// The lineage inherited from the certificate that is being replaced: the hosts whose intermediate CAs
    /// that certificate depends on, and the number of the revocation list under which it was issued. The
    /// lineage determines which revocations apply to the new certificate.
    pub(super) lineage: IssuerLineage,
    /// Whether the CA records the certificate. False for keys that exist only in memory.
    pub(super) is_recorded: bool,
}

/// A newly issued certificate, with its key and the CA certificate.
#[derive(Clone, Debug)]
pub struct Issued {
    pub(super) name: String,
    pub(super) certificate_pem: String,
    pub(super) authority_pem: String,
    pub(super) key: PrivateKey,
}

// === impl IssueOptions ===

impl IssueOptions {
    /// Options for a certificate with a new key and the default lifetime.
    #[must_use]
    pub fn new(name: &str, role: Role) -> Self {
        let now = SystemTime::now();
        let (not_before, not_after) = (now - CLOCK_SKEW, now + CERTIFICATE_LIFETIME);
        Self {
            name: name.to_owned(),
            role,
            not_before,
            not_after,
            key: None,
            lineage: IssuerLineage::default(),
            is_recorded: true,
        }
    }

    /// Like [`new`](Self::new), for a key that is never stored.
    pub(super) fn transient(name: &str, role: Role) -> Self {
        Self { is_recorded: false, ..Self::new(name, role) }
    }

    /// Options for renewing a certificate: the same owner, and the default lifetime. Set [`key`](Self::key)
    /// to the old key, so that the owner keeps its id. Any revocation that applies to the old certificate
    /// also applies to the new certificate, even if a different CA issues it.
    ///
    /// # Errors
    /// [`IdentityError::Origin`] if that guarantee cannot be kept.
    pub fn renewal_of(peer: &PeerIdentity) -> Result<Self, IdentityError> {
        Ok(Self { lineage: IssuerLineage::for_renewal_of(peer)?, ..Self::new(peer.name(), peer.role()) })
    }
}

// === impl Issued ===

impl Issued {
    /// The certificate as PEM.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA certificate as PEM.
    #[must_use]
    pub fn authority_pem(&self) -> &str {
        &self.authority_pem
    }

    /// The private key.
    #[must_use]
    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// The credentials of the owner.
    ///
    /// # Errors
    /// Never fails for a certificate issued by this crate's [`Authority`](super::Authority).
    pub fn credentials(&self) -> Result<Credentials, IdentityError> {
        Credentials::from_pem(&self.certificate_pem, &self.key.to_pem(), &self.authority_pem)
    }

    /// Writes `<name>.pem`, `<name>.key.pem` and `authority.pem` to `dir`, all with mode 0600, and
    /// returns the three paths in this order. If `dir` is missing, it is created with mode 0700.
    ///
    /// # Errors
    /// [`IdentityError::KeyExists`] if `dir` has another key with this name. A key is never
    /// overwritten.
    pub fn write(&self, dir: &Path) -> Result<[PathBuf; 3], IdentityError> {
        files::ensure_dir(dir)?;
        let paths =
            [format!("{}.pem", self.name), format!("{}.key.pem", self.name), CERTIFICATE_FILE.to_owned()]
                .map(|file| dir.join(file));
        let [certificate, key, authority] = &paths;
        let key_pem = self.key.to_pem();
        let is_ours = |pem: String| PrivateKey::from_pem(&pem).is_ok_and(|key| key.id() == self.key.id());
        if files::read(key)?.is_some_and(|existing| !is_ours(existing)) {
            return Err(IdentityError::KeyExists(key.clone()));
        }
        // Write the key last: a key left without its certificate would block the next attempt.
        files::write(certificate, &self.certificate_pem)?;
        files::write(authority, &self.authority_pem)?;
        files::write(key, &key_pem)?;
        Ok(paths)
    }
}
