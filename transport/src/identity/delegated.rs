//! Authorities below the mesh's: how they are made, and how they live on.

use std::{path::Path, time::SystemTime};

use rcgen::{KeyPair, PublicKeyData, SanType};
use rustls_pki_types::CertificateDer;

use super::{
    Authority, CLOCK_SKEW, CertificateRefused, INTERMEDIATE_LIFETIME, IdentityError, RETURN_LIFETIME, Role,
    authority::{
        AuthorityFiles, CERTIFICATE_FILE, INTERMEDIATE_FILE, INTERMEDIATE_KEY_FILE, first_certificate,
        name_list, sign_others,
    },
    certificate::template,
    credentials::{Validity, unix},
    error::check_name,
    fields::{CertifiableKey, CertificateFields},
    files,
    lineage::IssuingHost,
    name::{self, SpiffeId},
    peer::{is_signed_by, public_key},
    revocation,
};

impl Authority {
    /// Makes an authority below this one, for a host whose nodes issue certificates while the key
    /// of this authority stays offline. The files in `dir` belong into the folder `authority` of
    /// that host's data directory.
    ///
    /// The new authority is for the same mesh, is valid for [`INTERMEDIATE_LIFETIME`], and cannot
    /// make further authorities. It belongs to the node `owner`.
    ///
    /// # Errors
    /// [`IdentityError::NotTheRoot`] if this authority is itself below another one, and
    /// [`IdentityError::AuthorityExists`] if `dir` already has an authority.
    pub fn delegate(&self, owner: &str, dir: &Path) -> Result<Self, IdentityError> {
        self.delegate_at(owner, dir, SystemTime::now())
    }

    fn delegate_at(&self, owner: &str, dir: &Path, now: SystemTime) -> Result<Self, IdentityError> {
        check_name(owner)?;
        if self.intermediate().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        let _lock = files::lock(dir)?;
        match AuthorityFiles::read(dir)? {
            AuthorityFiles::Complete(_) => return Err(IdentityError::AuthorityExists(dir.to_owned())),
            AuthorityFiles::Certificate { mesh, .. } if mesh != self.mesh() => {
                return Err(IdentityError::OtherMesh { expected: self.mesh().to_owned(), found: mesh });
            }
            _ => {}
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let certificate_pem = self.certify_authority(owner, &key, None, now)?;
        if let Some(list) = self.revocations()? {
            files::write(&revocation::path(dir, self.trusted().id), list.text())?;
        }
        // The certificate of the root is written last: if it exists, the authority is complete. In the
        // directory of a host that has joined, it exists already, and the key makes the authority.
        files::write(&dir.join(INTERMEDIATE_FILE), &certificate_pem)?;
        files::write(&dir.join(INTERMEDIATE_KEY_FILE), &key.serialize_pem())?;
        files::write(&dir.join(CERTIFICATE_FILE), self.certificate_pem())?;
        Self::open(dir)
    }

    /// Issues a new certificate to an authority below this one, for the same key: from now for
    /// [`INTERMEDIATE_LIFETIME`]. `certificate` is the present one as PEM, and `owner` the node to which
    /// that authority belongs. Returns the new one as PEM.
    ///
    /// # Errors
    /// This authority has not made the other one, has revoked its owner since, or is itself below another
    /// one.
    pub fn extend(&self, certificate: &str, owner: &str, now: SystemTime) -> Result<String, IdentityError> {
        let certificate = first_certificate(certificate)?;
        let not_after = Validity::of(&certificate)?.not_after;
        let host = IssuingHost::named_by(&certificate).filter(|host| host.name == owner);
        let host = host.filter(|_| self.has_made_authority(&certificate));
        let host = host.ok_or(IdentityError::Certificate(CertificateRefused::UnknownAuthority))?;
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

    /// The certificate of this authority as PEM, if it is [below the mesh's](Self::delegate) and should
    /// be [extended](Self::extend): half of its life has passed.
    #[must_use]
    pub fn due_for_extension(&self, now: SystemTime) -> Option<&str> {
        let intermediate = self.intermediate()?;
        intermediate.validity.is_half_over(now).then_some(&intermediate.certificate_pem)
    }

    /// Takes the certificate by which the mesh's authority has [extended](Self::extend) this one, unless
    /// the present one ends later. Its directory has it from then on.
    ///
    /// # Errors
    /// The certificate belongs to another authority, or cannot be stored. Then the old one stays.
    pub fn take_extension(&self, certificate_pem: &str) -> Result<(), IdentityError> {
        let (Some(own), Some(dir)) = (self.intermediate(), self.dir()) else {
            return Err(IdentityError::Certificate(CertificateRefused::Purpose));
        };
        let certificate = first_certificate(certificate_pem)?;
        if public_key(&certificate)? != public_key(&own.certificate)? {
            return Err(IdentityError::KeyMismatch);
        }
        let trusted = self.trusted().certificate;
        let is_ours = is_signed_authority(&certificate, trusted)
            && IssuingHost::named_by(&certificate).map(|host| host.name)
                == own.host.as_ref().map(|host| host.name.clone());
        if !is_ours {
            return Err(IdentityError::Certificate(CertificateRefused::UnknownAuthority));
        }
        if Validity::of(&certificate)?.not_after <= own.validity.not_after {
            return Ok(());
        }
        let _lock = files::lock(dir)?;
        files::write(&dir.join(INTERMEDIATE_FILE), certificate_pem)
    }

    /// This authority as its directory has it now: its files may have been replaced.
    #[must_use]
    pub fn current(&self) -> Self {
        let (Some(_), Some(dir)) = (self.intermediate(), self.dir()) else { return self.clone() };
        match AuthorityFiles::read(dir) {
            Ok(AuthorityFiles::Complete(now)) if now.trusted().id == self.trusted().id => now,
            // Somebody is replacing the files.
            _ => self.clone(),
        }
    }

    fn has_made_authority(&self, certificate: &CertificateDer<'_>) -> bool {
        self.intermediate().is_none() && is_signed_authority(certificate, self.trusted().certificate)
    }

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
        name_list(&mut params, self.number_after(first_issued_under))?;
        sign_others(&mut params, 0);
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, self.issuer())?.pem())
    }
}

/// Whether this is the certificate of an authority, and `root` has signed it.
fn is_signed_authority(certificate: &CertificateDer<'_>, root: &CertificateDer<'_>) -> bool {
    CertificateFields::of(certificate)
        .is_some_and(|fields| fields.is_authority() && is_signed_by(root, fields.signed, fields.signature))
}

#[cfg(test)]
mod tests;
