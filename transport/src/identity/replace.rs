//! Replacing the root CA: the two steps at the CA, and the update of a member's trusted roots. The module
//! [`replacement`](super::replacement) describes the protocol.

use std::{path::Path, time::SystemTime};

use rcgen::{DnType, KeyPair};
use rustls_pki_types::CertificateDer;

use super::{
    Authority, Credentials, IdentityError, PeerIdentity, RevocationList,
    authority::{CERTIFICATE_FILE, KEY_FILE, mark_as_authority, root_template},
    fields::CertificateFields,
    files, pem,
    replacement::{CROSS_PATH_LENGTH, REPLACES, find_root, predecessor_of},
    revocation,
    trust::authority_id,
};
use crate::NodeId;

/// Holds the new key until the other files are written, so that an interrupted replacement resumes with it.
const PENDING_KEY_FILE: &str = "successor.key.pem";
/// Allowance in bytes for the longer subject and issuer names in a chain from a new root.
const LONGER_NAMES_BYTES: usize = 192;

// === impl Authority ===

impl Authority {
    /// Starts to replace this root CA with a new one, and returns the new CA's revocation list. Give the list
    /// to any node of the mesh. Members then trust both CAs, and renew their certificates with the new one.
    /// Revocations stay in effect, and all members keep their keys.
    ///
    /// The new key overwrites the old key in the CA directory, so use [`current`](Self::current) afterwards.
    /// Until the replacement is [finished](Self::finish_replacement), a further call only signs a newer list,
    /// which makes members retry.
    ///
    /// # Errors
    /// This CA is an intermediate, is not stored in a directory, or has been replaced from another copy.
    #[doc(alias = "rotate")]
    pub fn begin_replacement(&self) -> Result<RevocationList, IdentityError> {
        let dir = self.root_dir()?;
        let _lock = files::lock(dir)?;
        let authority = Self::open(dir)?;
        if authority.is_replacing() {
            return authority.sign_next_list(dir, false);
        }
        let pending = dir.join(PENDING_KEY_FILE);
        let key_file = match authority.pending_key_file(dir)? {
            Some(key_file) => key_file,
            None => {
                authority.check_not_replaced()?;
                let key_file = authority.generate_successor()?;
                files::write(&pending, &key_file)?;
                key_file
            }
        };
        let root = pem::certificates(&key_file).first().map(pem::encode).unwrap_or_default();
        let successor = Self::of_root_key(dir, root, &key_file)?;
        let list = successor.sign_after(authority.revocations()?.as_ref(), false)?;
        // Fails for a key whose signatures members cannot verify.
        authority.read_revocations(list.text()).map_err(IdentityError::Revoke)?;
        // Write the roots first: a node spreads the stored list, and by then this CA must count as replaced.
        update_roots(&dir.join(CERTIFICATE_FILE), &list)?;
        files::write(&revocation::path(dir, list.authority()), list.text())?;
        files::rename(&pending, &dir.join(KEY_FILE))?;
        Ok(list)
    }

    /// Whether [`begin_replacement`](Self::begin_replacement) was interrupted after members could learn of
    /// the new root. This CA renews and revokes nothing until that method is called again.
    ///
    /// # Errors
    /// This CA is an intermediate or is not stored in a directory, or a file cannot be read.
    pub fn has_interrupted_replacement(&self) -> Result<bool, IdentityError> {
        Ok(self.pending_key_file(self.root_dir()?)?.is_some() && self.is_replaced())
    }

    /// An upper estimate of the bytes that a [replacement](Self::begin_replacement) adds to each member's
    /// certificate chain.
    ///
    /// # Errors
    /// This CA cannot sign a cross certificate.
    pub fn replacement_chain_growth(&self) -> Result<usize, IdentityError> {
        let cross = pem::certificates(&self.generate_successor()?).last().map_or(0, |cross| cross.len());
        let current = self.replacement().map_or(0, |replacement| replacement.cross.len());
        Ok((cross + LONGER_NAMES_BYTES).saturating_sub(current))
    }

    /// The number of intermediate CAs that the root certificate allows in a chain, or `None` if there is no
    /// limit. Members ignore this limit, but OpenSSL and Go enforce it. The cross certificate of a
    /// [replacement](Self::begin_replacement) counts as an intermediate CA.
    #[must_use]
    pub fn root_path_length(&self) -> Option<u8> {
        CertificateFields::of(self.trusted().certificate)?.path_length()
    }

    /// Ends the trust in the CA that this CA [replaces](Self::begin_replacement), and returns the new
    /// revocation list. Give the list to any node of the mesh. Members that still have a certificate from the
    /// old CA are then rejected, and have to join again.
    ///
    /// # Errors
    /// [`IdentityError::NoReplacement`] if this CA has not replaced another.
    pub fn finish_replacement(&self) -> Result<RevocationList, IdentityError> {
        let dir = self.root_dir()?;
        let _lock = files::lock(dir)?;
        let authority = Self::open(dir)?;
        authority.check_not_replaced()?;
        authority.replacement().ok_or(IdentityError::NoReplacement)?;
        let list = authority.sign_next_list(dir, true)?;
        update_roots(&dir.join(CERTIFICATE_FILE), &list)?;
        Ok(list)
    }

    /// The key id of this CA's root, which is this CA unless it is an [intermediate](Self::delegate).
    #[must_use]
    pub fn root_id(&self) -> NodeId {
        self.trusted().id
    }

    /// Whether this CA's root [replaces](Self::begin_replacement) a root that is still trusted.
    #[must_use]
    pub fn is_replacing(&self) -> bool {
        self.trusted_predecessor().is_some()
    }

    /// Whether this CA, or the root of this intermediate CA, is being replaced. Such a CA renews no
    /// certificates.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.successor().is_some()
    }

    pub(super) fn check_not_replaced(&self) -> Result<(), IdentityError> {
        if self.is_replaced() { Err(IdentityError::Replaced) } else { Ok(()) }
    }

    /// The key id of the root that this CA's root has replaced.
    pub(super) fn predecessor(&self) -> Option<NodeId> {
        predecessor_of(self.trusted().certificate)
    }

    /// The root that this CA's root replaces, while it is still trusted.
    pub(super) fn trusted_predecessor(&self) -> Option<&CertificateDer<'static>> {
        find_root(self.roots(), self.predecessor()?)
    }

    /// The trusted root that replaces this CA's root.
    pub(super) fn successor(&self) -> Option<&CertificateDer<'static>> {
        self.roots().iter().find(|root| predecessor_of(root) == Some(self.trusted().id))
    }

    fn root_dir(&self) -> Result<&Path, IdentityError> {
        if self.intermediate().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        self.dir().ok_or(IdentityError::InMemory)
    }

    /// Reads the key file of an interrupted replacement, unless this CA has another successor by now.
    fn pending_key_file(&self, dir: &Path) -> Result<Option<String>, IdentityError> {
        let is_successor = |root: &CertificateDer<'static>| {
            predecessor_of(root) == Some(self.trusted().id)
                && self.successor().is_none_or(|trusted| authority_id(trusted) == authority_id(root))
        };
        let key_file = files::read_damaged_as_empty(&dir.join(PENDING_KEY_FILE))?;
        Ok(key_file.filter(|key_file| pem::certificates(key_file).first().is_some_and(is_successor)))
    }

    /// Signs and stores a list with the same revocations and a higher number. The caller holds the lock.
    fn sign_next_list(&self, dir: &Path, retires: bool) -> Result<RevocationList, IdentityError> {
        let list = self.sign_after(self.revocations()?.as_ref(), retires)?;
        files::write(&revocation::path(dir, list.authority()), list.text())?;
        Ok(list)
    }

    /// Generates the key file of a successor: its key, its certificate and the cross certificate.
    fn generate_successor(&self) -> Result<String, IdentityError> {
        let template = || {
            let mut params = root_template(self.mesh(), SystemTime::now())?;
            let unit = format!("{REPLACES}{}", self.trusted().id);
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
            Ok::<_, IdentityError>(params)
        };
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let root = template()?.self_signed(&key)?;
        let mut params = template()?;
        // A cross certificate is never renewed, so its start must not depend on a clock that may be ahead.
        params.not_before = time::OffsetDateTime::UNIX_EPOCH;
        mark_as_authority(&mut params, CROSS_PATH_LENGTH);
        params.use_authority_key_identifier_extension = true;
        let cross = params.signed_by(&key, self.issuer())?;
        Ok([key.serialize_pem(), root.pem(), cross.pem()].concat())
    }
}

// === impl Credentials ===

impl Credentials {
    /// The key ids of the roots that the trusted roots have [replaced](Authority::begin_replacement).
    #[must_use]
    pub fn replaced_authority_ids(&self) -> Vec<NodeId> {
        self.authorities().iter().filter_map(predecessor_of).collect()
    }

    /// Whether our certificate comes from a root CA that is being [replaced](Authority::begin_replacement),
    /// so that it should be renewed.
    #[must_use]
    pub fn is_authority_replaced(&self) -> bool {
        let own = self.peer_identity().verified_chain().authority;
        own.is_some() && self.authorities().iter().any(|root| predecessor_of(root) == own)
    }

    /// Whether the mesh may be replacing its root CA, so that its revocation lists are worth
    /// [following](super::Identity::follow_replacement): we trust a root and its successor, or `peer` has a
    /// certificate from a successor that we do not know.
    #[must_use]
    pub fn notices_replacement(&self, peer: &PeerIdentity) -> bool {
        let roots = self.authorities();
        peer.verified_chain().has_cross_certificate
            || roots.iter().filter_map(predecessor_of).any(|old| find_root(roots, old).is_some())
    }

    /// Whether this certificate is better than the `stored` one: only it is valid yet, as after a backward step
    /// of the clock, or it comes from the newer root, or else it expires later.
    pub(super) fn supersedes(&self, stored: &Self) -> bool {
        let now = SystemTime::now();
        let rank = |credentials: &Self| {
            (credentials.begins_at() <= now, !credentials.is_authority_replaced(), credentials.expires_at())
        };
        rank(self) > rank(stored)
    }
}

// === helpers ===

/// Applies the replacement in a verified `list` to the file of trusted roots. Returns whether the file has
/// changed. It takes the lock of the file's directory only if there is something to write.
pub(super) fn follow(path: &Path, list: &RevocationList) -> Result<bool, IdentityError> {
    if updated_roots(path, list)?.is_none() {
        return Ok(false);
    }
    let _lock = files::lock_beside(path)?;
    update_roots(path, list)
}

/// Like [`follow`], for a caller that holds the lock.
fn update_roots(path: &Path, list: &RevocationList) -> Result<bool, IdentityError> {
    let Some(roots) = updated_roots(path, list)? else { return Ok(false) };
    files::write(path, &roots)?;
    Ok(true)
}

fn updated_roots(path: &Path, list: &RevocationList) -> Result<Option<String>, IdentityError> {
    let Some(replacement) = list.replacement() else { return Ok(None) };
    let roots = replacement.apply(&pem::certificates(&files::read_existing(path)?));
    Ok(roots.map(|roots| roots.iter().map(pem::encode).collect()))
}

#[cfg(test)]
mod tests;
