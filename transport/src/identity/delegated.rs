//! Creating and renewing intermediate CAs.

use std::{path::Path, time::SystemTime};

use rcgen::{KeyPair, PublicKeyData, SanType};
use rustls_pki_types::CertificateDer;

use super::{
    Authority, CLOCK_SKEW, CertificateRefused, INTERMEDIATE_LIFETIME, IdentityError, RETURN_LIFETIME, Role,
    authority::{
        AuthorityFiles, CERTIFICATE_FILE, INTERMEDIATE_FILE, INTERMEDIATE_KEY_FILE, first_certificate,
        mark_as_authority, record_list_number,
    },
    certificate::template,
    error::check_name,
    fields::{CertifiableKey, Validity},
    files,
    lineage::IssuingHost,
    name::{self, SpiffeId},
    peer::public_key,
    records,
    refused::unix,
    revocation,
    trust::is_signed_authority,
};
use crate::NodeId;

impl Authority {
    /// Creates an intermediate CA, so that a host's nodes can issue certificates while the root key stays
    /// offline. Copy the files in `dir` to the `authority` subdirectory of that host's data directory.
    ///
    /// The new CA is for the same mesh, is valid for [`INTERMEDIATE_LIFETIME`], and cannot create further
    /// CAs. It belongs to the node `owner`.
    ///
    /// # Errors
    /// [`IdentityError::NotTheRoot`] if this CA is itself an intermediate, and
    /// [`IdentityError::AuthorityExists`] if `dir` already has a CA.
    #[doc(alias = "intermediate")]
    pub fn delegate(&self, owner: &str, dir: &Path) -> Result<Self, IdentityError> {
        self.delegate_at(owner, dir, SystemTime::now())
    }

    fn delegate_at(&self, owner: &str, dir: &Path, now: SystemTime) -> Result<Self, IdentityError> {
        check_name(owner)?;
        if self.intermediate().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        self.check_not_replaced()?;
        let _lock = files::lock(dir)?;
        match AuthorityFiles::read(dir)? {
            AuthorityFiles::Complete(_) => return Err(IdentityError::AuthorityExists(dir.to_owned())),
            AuthorityFiles::Certificate { mesh } if mesh != self.mesh() => {
                return Err(IdentityError::OtherMesh { expected: self.mesh().to_owned(), found: mesh });
            }
            _ => {}
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let certificate_pem = self.certify_authority(owner, &key, None, now)?;
        if let Some(list) = self.revocations()? {
            files::write(&revocation::path(dir, self.trusted().id), list.text())?;
        }
        records::begin(dir)?;
        // Write the root certificate last, because its presence marks the CA as complete. On a host that has
        // joined the mesh, the root certificate already exists, so writing the key completes the CA.
        files::write(&dir.join(INTERMEDIATE_FILE), &certificate_pem)?;
        files::write(&dir.join(INTERMEDIATE_KEY_FILE), &key.serialize_pem())?;
        files::write(&dir.join(CERTIFICATE_FILE), self.certificate_pem())?;
        Self::open(dir)
    }

    /// Renews the certificate of an intermediate CA for the same key, valid for [`INTERMEDIATE_LIFETIME`]
    /// from now. `certificate` is the current certificate as PEM, and `owner` is the node that owns the
    /// intermediate CA. Returns the new certificate as PEM.
    ///
    /// # Errors
    /// Neither this CA nor the one that it is replacing created the intermediate CA. This CA has since
    /// revoked its owner, or is itself an intermediate.
    pub fn extend(&self, certificate: &str, owner: &str, now: SystemTime) -> Result<String, IdentityError> {
        self.check_not_replaced()?;
        let certificate = first_certificate(certificate)?;
        let not_after = Validity::of(&certificate)?.not_after;
        let host = IssuingHost::named_by(&certificate).filter(|host| host.name == owner);
        let host = host.filter(|_| self.has_issued_authority(&certificate));
        let host = host.ok_or(IdentityError::Certificate(CertificateRefused::UnknownAuthority))?;
        // `issued_under` is the number of the latest revocation list when the intermediate CA was created.
        if self.has_revoked_since(Role::Node, owner, host.issued_under)? {
            return Err(IdentityError::Revoked { role: Role::Node, name: owner.to_owned() });
        }
        if now > not_after + RETURN_LIFETIME {
            let (not_after, now) = (unix(not_after), unix(now));
            return Err(IdentityError::Certificate(CertificateRefused::Expired { not_after, now }));
        }
        let key = CertifiableKey::of_authority(&public_key(&certificate)?)?;
        self.certify_authority(owner, &key, Some(host.issued_under), now)
    }

    /// Returns this CA's certificate as PEM if it is an [intermediate CA](Self::delegate) that has passed
    /// half of its lifetime or whose root [is replaced](Self::is_replaced), and should be
    /// [extended](Self::extend).
    #[must_use]
    pub fn due_for_extension(&self, now: SystemTime) -> Option<&str> {
        let intermediate = self.intermediate()?;
        (intermediate.validity.is_half_over(now) || self.is_replaced())
            .then_some(&intermediate.certificate_pem)
    }

    /// Installs a renewed certificate for this intermediate CA. `certificate_pem` is the result of
    /// [`extend`](Self::extend) at the root CA. It is stored in this CA's directory, unless the current
    /// certificate is valid, has the same root and expires later.
    ///
    /// # Errors
    /// The certificate belongs to another CA, or cannot be stored. The old certificate is then kept.
    pub fn take_extension(&self, certificate_pem: &str) -> Result<(), IdentityError> {
        let (Some(own), Some(dir)) = (self.intermediate(), self.dir()) else {
            return Err(IdentityError::Certificate(CertificateRefused::Purpose));
        };
        let certificate = first_certificate(certificate_pem)?;
        if public_key(&certificate)? != public_key(&own.certificate)? {
            return Err(IdentityError::KeyMismatch);
        }
        let has_moved = self.successor().is_some_and(|root| is_signed_authority(&certificate, root));
        let is_ours = (has_moved || is_signed_authority(&certificate, self.trusted().certificate))
            && IssuingHost::named_by(&certificate).map(|host| host.name)
                == own.host.as_ref().map(|host| host.name.clone());
        if !is_ours {
            return Err(IdentityError::Certificate(CertificateRefused::UnknownAuthority));
        }
        let now = SystemTime::now();
        if !has_moved
            && !self.is_dated_ahead(now)
            && Validity::of(&certificate)?.not_after <= own.validity.not_after
        {
            return Ok(());
        }
        let _lock = files::lock(dir)?;
        files::write(&dir.join(INTERMEDIATE_FILE), certificate_pem)
    }

    /// Reloads this CA from its directory, since the files may have been replaced. The result is this CA, or
    /// its [replacement](Self::begin_replacement).
    #[must_use]
    pub fn current(&self) -> Self {
        let Some(dir) = self.dir() else { return self.clone() };
        let continues = |reloaded: &Self| {
            reloaded.trusted().id == self.trusted().id
                || reloaded.predecessor().is_some() && reloaded.mesh() == self.mesh()
        };
        match AuthorityFiles::read(dir) {
            Ok(AuthorityFiles::Complete(reloaded)) if continues(&reloaded) => reloaded,
            // The files are being replaced, so keep the loaded CA.
            _ => self.clone(),
        }
    }

    fn has_issued_authority(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut roots = [self.trusted().certificate].into_iter().chain(self.trusted_predecessor());
        self.intermediate().is_none() && roots.any(|root| is_signed_authority(certificate, root))
    }

    /// Issues the certificate of an intermediate CA. For a renewal, `first_issued_under` is the revocation
    /// list number that the first certificate of that CA recorded.
    fn certify_authority(
        &self,
        owner: &str,
        key: &impl PublicKeyData,
        first_issued_under: Option<u64>,
        now: SystemTime,
    ) -> Result<String, IdentityError> {
        if self.intermediate().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        let validity = Validity { not_before: now - CLOCK_SKEW, not_after: now + INTERMEDIATE_LIFETIME };
        let subject = format!("{owner}, qmesh authority of {}", self.mesh());
        let mut params = template(&subject, &name::mesh_uri(self.mesh()), validity)?;
        let owner = SpiffeId { mesh: self.mesh().to_owned(), role: Role::Node, name: owner.to_owned() };
        params.subject_alt_names.push(SanType::URI(owner.to_string().try_into()?));
        record_list_number(&mut params, self.number_for_renewal(first_issued_under))?;
        mark_as_authority(&mut params, 0);
        params.use_authority_key_identifier_extension = true;
        let chain = self.complete_chain(params.signed_by(key, self.issuer())?.pem());
        self.record(&owner.name, NodeId::of_public_key(&key.subject_public_key_info()), &chain);
        Ok(chain)
    }
}

#[cfg(test)]
mod tests;
