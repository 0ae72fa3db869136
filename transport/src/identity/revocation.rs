//! Certificates that an authority has taken back, as a signed and numbered list.
//!
//! ```text
//! qmesh revocations 1
//! mesh prod
//! authority 6mrhyw…                 the id of the authority's key
//! number 1766419200123              of this list; grows with each change
//! node lobby 1766419200123          what was issued to the node `lobby` under an older list is revoked
//! client ops 1766410000000
//! signature mKq0…                   by the authority's key, over all lines above; base64
//! ```
//!
//! A certificate names the newest list at the time when it was issued. So no clock decides whether a
//! certificate was issued before a revocation or after it.

mod lists;
mod stored;

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::Arc,
};

use data_encoding::BASE64_NOPAD;
use parking_lot::RwLock;
use rustls_pki_types::CertificateDer;

use self::lists::Lists;
pub(super) use self::stored::{path, read_all, set_aside};
use super::{PeerIdentity, Role, lineage::IssuingHost, name, peer::is_signed_by, trust::authority_id};
use crate::NodeId;

/// The most owners whose certificates one authority can revoke. Beyond it, `qmesh ca revoke` fails, and the
/// mesh needs a new CA.
pub(super) const REVOKED_MAX: usize = 10_000;
/// The largest list in bytes: `REVOKED_MAX` lines of the longest names, and the lines around them. Larger
/// lists are rejected.
pub const REVOCATIONS_BYTES_MAX: usize = 1024 * 1024;

const TITLE: &str = "qmesh revocations 1";
const SIGNATURE: &str = "signature ";

/// The certificates that an authority has revoked: a list with a number, signed by the authority.
/// The list with the highest number counts. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct RevocationList(Arc<Inner>);

#[derive(Debug, PartialEq, Eq)]
struct Inner {
    text: String,
    authority: NodeId,
    number: u64,
    /// For each owner, the number of the list that has revoked its certificates.
    revoked: Revoked,
}

/// The number of a list by owner.
pub(super) type Revoked = BTreeMap<OwnerKey, u64>;

/// An owner whose certificates were revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevokedOwner {
    /// Whether the owner is a node or a client.
    pub role: Role,
    /// The name of the owner.
    pub name: String,
    /// The number of the list that has revoked the certificates: milliseconds since 1970, unless the
    /// authority's clock was wrong.
    pub number: u64,
}

/// Why a text is not a valid list. The list that was known before stays valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RevocationError {
    /// The text is larger than any list.
    #[error("the list of revoked certificates is larger than {REVOCATIONS_BYTES_MAX} bytes")]
    TooLarge,
    /// The text is no list, or is damaged.
    #[error("the list of revoked certificates is damaged")]
    Malformed,
    /// The list belongs to an authority that we do not trust.
    #[error("the list of revoked certificates comes from another authority")]
    UnknownAuthority,
    /// The authority has not signed this list.
    #[error("the authority has not signed this list of revoked certificates")]
    Signature,
    /// There is no room for another owner.
    #[error(
        "the authority has revoked the certificates of {REVOKED_MAX} owners, which is the limit: make a new authority"
    )]
    Full,
}

/// The lists that a node believes: the newest list of each authority, and what it lacks. Cheap to clone; all clones are
/// the same.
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
    /// Writes a new list. `sign` signs with the authority's key.
    pub(super) fn new<E>(
        mesh: &str,
        authority: NodeId,
        number: u64,
        revoked: Revoked,
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Self, E> {
        let mut text = format!("{TITLE}\nmesh {mesh}\nauthority {authority}\nnumber {number}\n");
        for (OwnerKey { role, name }, number) in &revoked {
            // Writing to a string cannot fail.
            let _written = writeln!(text, "{role} {name} {number}");
        }
        let signature = BASE64_NOPAD.encode(&sign(text.as_bytes())?);
        let _written = writeln!(text, "{SIGNATURE}{signature}");
        Ok(Self(Arc::new(Inner { text, authority, number, revoked })))
    }

    /// Reads a list, and verifies it with the certificate of one of these authorities.
    pub(super) fn verified(
        text: &str,
        mesh: &str,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, RevocationError> {
        if text.len() > REVOCATIONS_BYTES_MAX {
            return Err(RevocationError::TooLarge);
        }
        let (signed, signature) = text
            .rfind(SIGNATURE)
            .filter(|at| text[..*at].ends_with('\n'))
            .map(|at| (&text[..at], text[at + SIGNATURE.len()..].trim_end()))
            .ok_or(RevocationError::Malformed)?;
        let mut lines = signed.lines();
        let mut field = |name: &str| {
            let line = lines.next()?;
            line.strip_prefix(name)?.strip_prefix(' ')
        };
        let is_list = field("qmesh revocations") == Some("1") && field("mesh") == Some(mesh);
        let authority: NodeId = field("authority")
            .filter(|_| is_list)
            .and_then(|id| id.parse().ok())
            .ok_or(RevocationError::Malformed)?;
        let trusted = authorities.iter().find(|trusted| authority_id(trusted) == Some(authority));
        let trusted = trusted.ok_or(RevocationError::UnknownAuthority)?;
        let signature =
            BASE64_NOPAD.decode(signature.as_bytes()).map_err(|_no_base64| RevocationError::Malformed)?;
        // Verified before the rest is read: what the authority has signed is no attack.
        if !is_signed_by(trusted, signed.as_bytes(), &signature) {
            return Err(RevocationError::Signature);
        }
        let number = field("number").and_then(|text| text.parse().ok()).ok_or(RevocationError::Malformed)?;
        let entry = |RevokedOwner { role, name, number }| (OwnerKey { role, name }, number);
        let revoked: Revoked = lines.filter_map(owner).take(REVOKED_MAX).map(entry).collect();
        Ok(Self(Arc::new(Inner { text: text.to_owned(), authority, number, revoked })))
    }

    /// The list as text, in the form in which it is stored and sent.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The number of the list, which grows with each change.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.0.number
    }

    /// The id of the authority's key.
    #[must_use]
    pub fn authority(&self) -> NodeId {
        self.0.authority
    }

    /// The owners whose certificates were revoked, nodes first, by name.
    pub fn revoked(&self) -> impl ExactSizeIterator<Item = RevokedOwner> {
        let owner = |(OwnerKey { role, name }, number): (&OwnerKey, &u64)| RevokedOwner {
            role: *role,
            name: name.clone(),
            number: *number,
        };
        self.0.revoked.iter().map(owner)
    }

    /// Whether the authority has revoked the certificate of this peer, or that of a host that has issued
    /// it, or one from which it was renewed.
    #[must_use]
    pub fn revokes(&self, peer: &PeerIdentity) -> bool {
        let is_revoked = |host: &IssuingHost| self.revokes_since(Role::Node, &host.name, host.issued_under);
        peer.proof().authority == Some(self.authority())
            && (self.revokes_since(peer.role(), peer.name(), peer.issued_under())
                || peer.issuing_hosts().any(is_revoked))
    }

    /// Whether certificates of this owner were revoked that were issued under the list `number`.
    pub(super) fn revokes_since(&self, role: Role, name: &str, number: u64) -> bool {
        self.0.revoked.get(&OwnerKey { role, name: name.to_owned() }).is_some_and(|revoked| number < *revoked)
    }

    pub(super) fn owners(&self) -> &Revoked {
        &self.0.revoked
    }
}

/// Reads the line of an owner. Other lines are for newer versions.
fn owner(line: &str) -> Option<RevokedOwner> {
    let mut words = line.split(' ');
    let (role, owner, number) = (words.next()?, words.next()?, words.next()?);
    let role = [Role::Node, Role::Client].into_iter().find(|known| known.to_string() == role)?;
    let is_complete = words.next().is_none() && name::is_name(owner);
    Some(RevokedOwner { role, name: owner.to_owned(), number: number.parse().ok()? }).filter(|_| is_complete)
}

impl fmt::Debug for RevocationList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { authority, number, revoked, .. } = &*self.0;
        write!(f, "RevocationList({number} of {authority}, {} owners)", revoked.len())
    }
}

// === impl Revocations ===

impl Revocations {
    /// Believes `list` from now on, unless it is not newer than the known one of the same authority, and
    /// revokes nothing that the known one does not revoke. Returns the owners that `list` revokes and the
    /// lists before did not, or `None` if it says nothing new.
    pub fn replace(&self, list: &RevocationList) -> Option<Vec<RevokedOwner>> {
        self.0.write().entry(list.authority()).or_default().add(list)
    }

    /// The newest list of each authority. Before it may be older ones of the same authority, which have
    /// revocations that the newest one lacks.
    #[must_use]
    pub fn lists(&self) -> Vec<RevocationList> {
        self.0.read().values().flat_map(|lists| lists.all().iter().cloned()).collect()
    }

    /// Whether a list has to be fetched from somebody who has it, since it may have news. `is_older` says
    /// that he has a newer one as well, which lacks some of its revocations.
    #[must_use]
    pub fn lack(&self, authority: NodeId, number: u64, is_older: bool) -> bool {
        self.0
            .read()
            .get(&authority)
            .is_none_or(|known| number > known.newest() || is_older && !known.has_read(number))
    }

    /// Whether the certificate of this peer was revoked.
    #[must_use]
    pub fn revoke(&self, peer: &PeerIdentity) -> bool {
        let Some(authority) = &peer.proof().authority else { return false };
        self.0.read().get(authority).is_some_and(|known| known.all().iter().any(|list| list.revokes(peer)))
    }
}

#[cfg(test)]
mod tests;
