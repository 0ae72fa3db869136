//! Revoking certificates with a CA, without invalidating those that it issues later.

use std::{path::PathBuf, time::SystemTime};

use parking_lot::Mutex;

use super::{
    Authority, IdentityError, PeerIdentity, RevocationError, RevocationList, Role,
    error::check_name,
    files,
    replacement::Replacement,
    revocation::{self, OwnerKey, Revoked, signed::Signer},
    trust::authority_id,
};

/// The storage of a CA's latest revocation list.
pub(super) enum StoredRevocations {
    /// In the CA directory, where other processes may change it.
    Directory(PathBuf),
    Memory(Mutex<Option<RevocationList>>),
}

impl Authority {
    /// Revokes all certificates issued to this owner so far, and returns the new list. Give the list to any
    /// node of the mesh, which distributes it. Certificates [issued](Self::issue) afterwards are valid, even
    /// for the same owner.
    ///
    /// # Errors
    /// [`IdentityError`]; nothing was revoked.
    pub fn revoke(&self, name: &str, role: Role) -> Result<RevocationList, IdentityError> {
        check_name(name)?;
        // Only the root CA can revoke, and only an intermediate CA has this expiry time.
        if self.intermediate_expires_at().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        self.check_not_replaced()?;
        match self.stored_revocations() {
            StoredRevocations::Directory(dir) => {
                let _lock = files::lock(dir)?;
                let list = self.revoke_after(self.revocations()?, name, role)?;
                files::write_public(&revocation::path(dir, self.trusted().id), list.text())?;
                Ok(list)
            }
            StoredRevocations::Memory(known) => {
                let mut known = known.lock();
                let list = self.revoke_after(known.clone(), name, role)?;
                *known = Some(list.clone());
                Ok(list)
            }
        }
    }

    /// Builds the next list after `known`. It has the revocations in `known`, and also revokes the
    /// certificates of the owner (`role`, `name`).
    fn revoke_after(
        &self,
        known: Option<RevocationList>,
        name: &str,
        role: Role,
    ) -> Result<RevocationList, IdentityError> {
        let mut revoked = known.as_ref().map(|list| list.owners().clone()).unwrap_or_default();
        let number = next_number(known.as_ref());
        revoked.insert(OwnerKey { role, name: name.to_owned() }, number);
        if revoked.len() > revocation::REVOKED_MAX {
            return Err(IdentityError::Revoke(RevocationError::Full));
        }
        self.sign_revocations(number, revoked, known.is_some_and(|list| self.has_retired(&list)))
    }

    /// Builds the next list after `known`, with the same revocations. `retires` ends the trust in this CA's
    /// predecessor.
    pub(super) fn sign_after(
        &self,
        known: Option<&RevocationList>,
        retires: bool,
    ) -> Result<RevocationList, IdentityError> {
        let revoked = known.map(|list| list.owners().clone()).unwrap_or_default();
        let retires = retires || known.is_some_and(|list| self.has_retired(list));
        self.sign_revocations(next_number(known), revoked, retires)
    }

    /// Whether `list` retires this CA's predecessor.
    fn has_retired(&self, list: &RevocationList) -> bool {
        list.authority() == self.trusted().id && list.retires()
    }

    /// Returns the latest revocation list, if there is one.
    ///
    /// # Errors
    /// The file cannot be read, or is corrupt.
    pub fn revocations(&self) -> Result<Option<RevocationList>, IdentityError> {
        self.lists()?.iter().try_fold(None, |known, list| self.merge_lists(known.as_ref(), list).map(Some))
    }

    /// Returns all lists in effect. An intermediate CA may have received more than one, and the lists of a
    /// successor also apply.
    pub(super) fn lists(&self) -> Result<Vec<RevocationList>, IdentityError> {
        match self.stored_revocations() {
            StoredRevocations::Directory(dir) => {
                let read = |text: &str| self.read_revocations(text);
                let signers = [self.trusted().id].into_iter().chain(self.successor().and_then(authority_id));
                signers.flat_map(|signer| revocation::read_all(dir, signer, read)).collect()
            }
            StoredRevocations::Memory(list) => Ok(list.lock().iter().cloned().collect()),
        }
    }

    /// Parses a revocation list, and verifies that this CA, its successor or the CA that it is
    /// replacing signed it.
    ///
    /// # Errors
    /// [`RevocationError`] describes what is wrong with the list.
    pub fn read_revocations(&self, text: &str) -> Result<RevocationList, RevocationError> {
        let roots = [self.trusted().certificate].into_iter().chain(self.trusted_predecessor());
        RevocationList::verified(text, self.mesh(), &roots.cloned().collect::<Vec<_>>())
    }

    /// Stores a list created by another copy of this CA, like [`merge_revocations`](Self::merge_revocations).
    ///
    /// # Errors
    /// See [`merge_revocations`](Self::merge_revocations).
    pub fn take_revocations(&self, list: &RevocationList) -> Result<(), IdentityError> {
        self.merge_revocations(list).map(drop)
    }

    /// Merges a list from another copy of this CA, or from the CA that it is replacing, with the latest local
    /// list. Returns the list now in effect:
    /// one of the two if it contains the other, or else a new list with their union. A corrupt local list is
    /// moved aside.
    ///
    /// # Errors
    /// A file cannot be read or written, the list belongs to another CA, or the union is too long.
    pub fn merge_revocations(&self, list: &RevocationList) -> Result<RevocationList, IdentityError> {
        if list.replaces() == Some(self.trusted().id) {
            return Err(IdentityError::Replaced);
        }
        let is_inherited = self.replacement().is_some_and(|own| own.predecessor == list.authority());
        if list.authority() != self.trusted().id && !is_inherited {
            return Err(IdentityError::Revoke(RevocationError::UnknownAuthority));
        }
        match self.stored_revocations() {
            StoredRevocations::Directory(dir) => {
                let _lock = files::lock(dir)?;
                let path = revocation::path(dir, self.trusted().id);
                let known = loop {
                    match self.revocations() {
                        Err(IdentityError::Revocations { path, .. }) => {
                            revocation::back_up_corrupt_list(&path)?
                        }
                        known => break known?,
                    }
                };
                let merged = match &known {
                    None if is_inherited => self.sign_after(Some(list), false)?,
                    known => self.merge_lists(known.as_ref(), list)?,
                };
                if known.as_ref() != Some(&merged) {
                    files::write_public(&path, merged.text())?;
                }
                Ok(merged)
            }
            StoredRevocations::Memory(known) => {
                let mut known = known.lock();
                let merged = self.merge_lists(known.as_ref(), list)?;
                *known = Some(merged.clone());
                Ok(merged)
            }
        }
    }

    /// Returns a list with the union of both lists' revocations.
    fn merge_lists(
        &self,
        known: Option<&RevocationList>,
        list: &RevocationList,
    ) -> Result<RevocationList, IdentityError> {
        let Some(known) = known else { return Ok(list.clone()) };
        let (older, newer) = if known.number() < list.number() { (known, list) } else { (list, known) };
        // Keep the newer list if it covers the older one, or if this is an intermediate or replaced CA, which
        // cannot sign the union.
        let is_own = newer.authority() == self.trusted().id;
        if is_own && newer.contains(older) || self.intermediate().is_some() || self.is_replaced() {
            return Ok(newer.clone());
        }
        let revoked = newer.union_with(older);
        if revoked.len() > revocation::REVOKED_MAX {
            return Err(IdentityError::Revoke(RevocationError::Full));
        }
        // Derive the number from the inputs, so that two copies that merge concurrently produce the same
        // list.
        let retires = self.has_retired(newer) || self.has_retired(older);
        self.sign_revocations(newer.number().saturating_add(1), revoked, retires)
    }

    /// Whether this CA has revoked the peer's certificate.
    ///
    /// # Errors
    /// The list cannot be read, so the revocation status is unknown.
    pub(super) fn has_revoked(&self, peer: &PeerIdentity) -> Result<bool, IdentityError> {
        Ok(self.lists()?.iter().any(|list| list.revokes(peer)))
    }

    /// Whether the certificates of the owner (`role`, `name`) were revoked by a list newer than the list
    /// numbered `number`.
    ///
    /// # Errors
    /// See [`has_revoked`](Self::has_revoked).
    pub(super) fn has_revoked_since(
        &self,
        role: Role,
        name: &str,
        number: u64,
    ) -> Result<bool, IdentityError> {
        Ok(self.lists()?.iter().any(|list| list.revokes_since(role, name, number)))
    }

    /// Returns the number of the latest list, to record in new certificates. If the list cannot be read,
    /// returns the current time in milliseconds. Lists are numbered by time, so no revocation made so far
    /// applies to a certificate with that number. That cannot readmit a revoked key, because the certificate is
    /// for a new key.
    pub(super) fn number_for_certificates(&self) -> u64 {
        match self.revocations() {
            Ok(list) => list.map_or(0, |list| list.number()),
            Err(error) => {
                tracing::warn!(target: "qmesh::transport", %error, "cannot read the list of revoked certificates");
                unix_ms()
            }
        }
    }

    /// Returns the list number for a renewed certificate. A renewal keeps `first`, the number in the key's
    /// first certificate. If `first` is `None`, the number of the latest list is used. A number in the future
    /// is clamped, because this CA cannot have issued that number, and a certificate with it would escape
    /// every revocation.
    pub(super) fn number_for_renewal(&self, first: Option<u64>) -> u64 {
        let newest = self.number_for_certificates();
        first.map_or(newest, |first| first.min(newest.max(unix_ms())))
    }

    pub(crate) fn sign_revocations(
        &self,
        number: u64,
        revoked: Revoked,
        retires: bool,
    ) -> Result<RevocationList, IdentityError> {
        let replacement = self.replacement().map(|own| Replacement { is_retired: retires, ..own.clone() });
        let signer = Signer { mesh: self.mesh(), authority: self.trusted().id, replacement };
        RevocationList::new(signer, number, revoked, |text| self.sign(text))
    }
}

/// Returns the number of the list after `known`. Lists are numbered by time, so that the later list wins even
/// if copies of a CA do not see each other's lists.
fn next_number(known: Option<&RevocationList>) -> u64 {
    known.map_or(0, RevocationList::number).saturating_add(1).max(unix_ms())
}

/// The time in milliseconds since the Unix epoch.
pub(super) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

// === impl StoredRevocations ===

impl Default for StoredRevocations {
    /// In memory, with no list yet.
    fn default() -> Self {
        Self::Memory(Mutex::default())
    }
}
