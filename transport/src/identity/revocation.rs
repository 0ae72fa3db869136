//! Revocation lists: signed, numbered lists of the certificates that a CA has revoked.
//!
//! ```text
//! qmesh revocations 1
//! mesh prod
//! authority 6mrhyw…                 the id of the authority's key
//! number 1766419200123              the sequence number of this list
//! node lobby 1766419200123          revokes certificates issued to `lobby` under an older list
//! client ops 1766410000000
//! signature mKq0…                   by the authority's key, over all lines above; base64
//! ```
//!
//! Each certificate records the number of the latest list when it was issued. Deciding whether it was issued
//! before or after a revocation therefore needs no clock.
//!
//! The list of a root that has replaced another also has a line for the [replacement](super::replacement),
//! and applies to the certificates of both roots.

mod lists;
pub(super) mod signed;
mod stored;

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::Arc,
};

use parking_lot::RwLock;
use rustls_pki_types::CertificateDer;

pub(super) use self::stored::{back_up_corrupt_list, path, read_all, signers};
use self::{
    lists::Lists,
    signed::{Signer, Verified},
};
use super::{PeerIdentity, Role, lineage::IssuingHost, name, replacement::Replacement};
use crate::NodeId;

/// Maximum number of owners that one CA can revoke. Beyond it, `qmesh ca revoke` fails, and the mesh needs a
/// new CA.
pub(super) const REVOKED_MAX: usize = 10_000;
/// Maximum size of a list in bytes: `REVOKED_MAX` lines with the longest names, plus the header and
/// signature. Larger lists are rejected.
pub const REVOCATIONS_BYTES_MAX: usize = 1024 * 1024;

const TITLE: &str = "qmesh revocations 1";

/// A numbered list of revoked certificates, signed by the CA that revoked them. A list with a higher number
/// supersedes earlier ones. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct RevocationList(Arc<Inner>);

#[derive(Debug, PartialEq, Eq)]
struct Inner {
    text: String,
    authority: NodeId,
    number: u64,
    /// For each owner, the number of the list that revoked its certificates.
    revoked: Revoked,
    replacement: Option<Replacement>,
}

/// Maps each revoked owner to a list number.
pub(super) type Revoked = BTreeMap<OwnerKey, u64>;

/// An owner whose certificates were revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevokedOwner {
    /// Whether the owner is a node or a client.
    pub role: Role,
    /// The name of the owner.
    pub name: String,
    /// The number of the list that revoked the certificates: milliseconds since the Unix epoch, unless the
    /// CA's clock was wrong.
    pub number: u64,
}

/// An error from parsing or extending a revocation list. The previous list stays in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RevocationError {
    /// The input exceeds the maximum list size.
    #[error("the list of revoked certificates is larger than {REVOCATIONS_BYTES_MAX} bytes")]
    TooLarge,
    /// The input is not a revocation list, or is corrupt.
    #[error("the list of revoked certificates is damaged")]
    Malformed,
    /// The list belongs to a CA that we do not trust.
    #[error("the list of revoked certificates comes from another authority")]
    UnknownAuthority,
    /// The CA did not sign this list.
    #[error("the authority has not signed this list of revoked certificates")]
    Signature,
    /// The list is full.
    #[error(
        "the authority has revoked the certificates of {REVOKED_MAX} owners, which is the limit: create a new authority"
    )]
    Full,
}

/// The revocation lists that a node enforces: the latest list of each CA, plus any older lists with
/// revocations that the latest lacks. Cheap to clone; clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Arc<RwLock<BTreeMap<NodeId, Lists>>>);

/// The owner of certificates in a list. The signed text is sorted by role, then by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnerKey {
    pub(crate) role: Role,
    pub(crate) name: String,
}

// === impl RevocationList ===

impl RevocationList {
    /// Builds a new list. `sign` signs with the CA's key.
    pub(super) fn new<E>(
        signer: Signer<'_>,
        number: u64,
        revoked: Revoked,
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let mut content = String::new();
        for (OwnerKey { role, name }, number) in &revoked {
            // Writing to a string cannot fail.
            let _written = writeln!(content, "{role} {name} {number}");
        }
        let text = signer.sign(TITLE, number, &content, sign)?;
        let Signer { authority, replacement, .. } = signer;
        Ok(Self(Arc::new(Inner { text, authority, number, revoked, replacement })))
    }

    /// Parses a list, and verifies its signature against the given CA certificates, or against a root that
    /// one of them has made its successor.
    pub(super) fn verified(
        text: &str,
        mesh: &str,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, RevocationError> {
        if text.len() > REVOCATIONS_BYTES_MAX {
            return Err(RevocationError::TooLarge);
        }
        let Verified { authority, number, replacement, lines } =
            signed::verify(TITLE, text, mesh, authorities)?;
        let entry = |RevokedOwner { role, name, number }| (OwnerKey { role, name }, number);
        let revoked: Revoked = lines.filter_map(parse_owner).take(REVOKED_MAX).map(entry).collect();
        Ok(Self(Arc::new(Inner { text: text.to_owned(), authority, number, revoked, replacement })))
    }

    /// The list in the text form in which it is stored and sent.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The sequence number of the list, which increases with each change.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// The id of the CA's key.
    #[must_use]
    pub fn authority(&self) -> NodeId {
        self.0.authority
    }

    /// The key id of the root CA that this list's CA [replaces](super::Authority::begin_replacement), if any.
    #[must_use]
    pub fn replaces(&self) -> Option<NodeId> {
        self.replacement().map(|replacement| replacement.predecessor)
    }

    /// Whether this list [ends the trust](super::Authority::finish_replacement) in the replaced CA.
    #[must_use]
    pub fn retires(&self) -> bool {
        self.replacement().is_some_and(|replacement| replacement.is_retired)
    }

    pub(super) fn replacement(&self) -> Option<&Replacement> {
        self.0.replacement.as_ref()
    }

    /// The revoked owners: nodes first, then sorted by name.
    pub fn revoked(&self) -> impl ExactSizeIterator<Item = RevokedOwner> {
        let owner = |(OwnerKey { role, name }, number): (&OwnerKey, &u64)| RevokedOwner {
            role: *role,
            name: name.clone(),
            number: *number,
        };
        self.0.revoked.iter().map(owner)
    }

    /// Whether this list revokes the peer's certificate, a host that issued it, or a certificate that it was
    /// renewed from.
    #[must_use]
    pub fn revokes(&self, peer: &PeerIdentity) -> bool {
        let is_revoked = |host: &IssuingHost| self.revokes_since(Role::Node, &host.name, host.issued_under);
        let is_covered = |root| root == self.authority() || Some(root) == self.replaces();
        peer.verified_chain().authority.is_some_and(is_covered)
            && (self.revokes_since(peer.role(), peer.name(), peer.issued_under())
                || peer.issuing_hosts().any(is_revoked))
    }

    /// Whether this list revokes a certificate that was issued to the owner (`role`, `name`) while the latest
    /// list had the number `number`.
    pub(super) fn revokes_since(&self, role: Role, name: &str, number: u64) -> bool {
        self.0.revoked.get(&OwnerKey { role, name: name.to_owned() }).is_some_and(|revoked| number < *revoked)
    }

    pub(super) fn owners(&self) -> &Revoked {
        &self.0.revoked
    }
}

/// Parses a line that names a revoked owner. Returns `None` for other lines, which are reserved for newer
/// versions.
fn parse_owner(line: &str) -> Option<RevokedOwner> {
    let mut words = line.split(' ');
    let (role, owner, number) = (words.next()?, words.next()?, words.next()?);
    let role = [Role::Node, Role::Client].into_iter().find(|known| known.to_string() == role)?;
    let is_complete = words.next().is_none() && name::is_name(owner);
    is_complete.then_some(RevokedOwner { role, name: owner.to_owned(), number: number.parse().ok()? })
}

impl fmt::Debug for RevocationList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { authority, number, revoked, .. } = &*self.0;
        write!(f, "RevocationList({number} of {authority}, {} owners)", revoked.len())
    }
}

// === impl Revocations ===

impl Revocations {
    /// Starts enforcing `list`, if it is newer than the same CA's known lists or has a revocation that they
    /// lack. Returns the newly revoked owners, or `None` if the list was ignored.
    pub fn replace(&self, list: &RevocationList) -> Option<Vec<RevokedOwner>> {
        let mut known = self.0.write();
        let newly_revoked = known.entry(list.authority()).or_default().add(list)?;
        let Some(predecessor) = list.replaces() else { return Some(newly_revoked) };
        let inherited = known.entry(predecessor).or_default();
        let newly_revoked = newly_revoked.into_iter().filter(|owner| !inherited.has_revoked(owner)).collect();
        if list.retires() {
            *inherited = Lists::default();
        }
        Some(newly_revoked)
    }

    /// The key ids of the root CAs whose lists have been enforced, and of the roots that they replaced.
    #[must_use]
    pub fn authority_ids(&self) -> Vec<NodeId> {
        self.0.read().keys().copied().collect()
    }

    /// Whether `list` claims to replace a root that already has another successor.
    pub(super) fn has_rival_of(&self, list: &RevocationList) -> bool {
        let is_rival = |known: &RevocationList| {
            known.replaces() == list.replaces() && known.authority() != list.authority()
        };
        list.replaces().is_some() && self.lists().iter().any(is_rival)
    }

    /// Returns the latest list of each CA, preceded by any older lists of that CA with revocations that the
    /// latest lacks.
    #[must_use]
    pub fn lists(&self) -> Vec<RevocationList> {
        self.0.read().values().flat_map(|lists| lists.all().iter().cloned()).collect()
    }

    /// Returns `true` if a list that a peer announces may contain revocations that are missing here, so it
    /// should be fetched. `is_older` means that the peer also has a newer list, which omits some of the
    /// announced list's revocations.
    #[must_use]
    pub fn lack(&self, authority: NodeId, number: u64, is_older: bool) -> bool {
        self.0
            .read()
            .get(&authority)
            .is_none_or(|known| number > known.newest() || is_older && !known.has_seen(number))
    }

    /// Returns `true` if the peer's certificate was revoked. This only queries the lists; it revokes nothing.
    #[must_use]
    pub fn revoke(&self, peer: &PeerIdentity) -> bool {
        self.0.read().values().flat_map(Lists::all).any(|list| list.revokes(peer))
    }
}

#[cfg(test)]
mod tests;
