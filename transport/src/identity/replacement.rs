//! The statement by which a new root CA replaces the root of a running mesh.
//!
//! The new root names its predecessor in its subject, as `OU=replaces ID`. The predecessor signs a second
//! certificate for the same subject and key, the *cross certificate*, which ends every chain that the new
//! root issues. Such a chain is valid under either root, so members can move to the new root in any order.
//!
//! The new root's revocation list carries both certificates, and spreads them through the mesh:
//!
//! ```text
//! replaces ID trusted ROOT CROSS    members trust both roots, and renew their certificates
//! replaces ID retired ROOT CROSS    members stop trusting the root ID
//! ```

use std::{fmt, time::SystemTime};

use data_encoding::BASE64_NOPAD;
use rustls_pki_types::CertificateDer;

use super::{
    fields::{CertificateFields, Validity},
    pem,
    trust::{authority_id, is_signed_authority, mesh_of},
};
use crate::NodeId;

const ORGANIZATIONAL_UNIT: [u64; 4] = [2, 5, 4, 11];
pub(super) const REPLACES: &str = "replaces ";
/// The path length of a cross certificate, which allows for the new root's intermediate CAs.
pub(super) const CROSS_PATH_LENGTH: u8 = 1;

/// The statement that one root CA replaces another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    /// The key id of the replaced root.
    pub(super) predecessor: NodeId,
    /// Whether members have to stop trusting the replaced root.
    pub(super) is_retired: bool,
    /// The new root's self-signed certificate.
    pub(super) root: CertificateDer<'static>,
    /// The certificate that the replaced root signed for the new root's key.
    pub(super) cross: CertificateDer<'static>,
}

// === impl Replacement ===

impl Replacement {
    /// Reads the replacement from the certificates in the key file of `root`.
    pub(super) fn in_key_file(root: &CertificateDer<'static>, key_file: &str) -> Option<Self> {
        let cross = pem::certificates(key_file).into_iter().find(|found| found != root)?;
        Self::of(root.clone(), cross, false)
    }

    /// Parses a line of a revocation list. Returns `None` for other lines.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix(REPLACES)?.split(' ');
        let predecessor: NodeId = words.next()?.parse().ok()?;
        let is_retired = match words.next()? {
            "trusted" => false,
            "retired" => true,
            _ => return None,
        };
        let mut certificate = || BASE64_NOPAD.decode(words.next()?.as_bytes()).ok().map(CertificateDer::from);
        Self::of(certificate()?, certificate()?, is_retired).filter(|found| found.predecessor == predecessor)
    }

    /// Returns `None` unless both certificates are for the same key, and name the same predecessor.
    fn of(root: CertificateDer<'static>, cross: CertificateDer<'static>, is_retired: bool) -> Option<Self> {
        let (predecessor, id) = (predecessor_of(&cross)?, authority_id(&cross)?);
        let is_pair = authority_id(&root) == Some(id) && predecessor_of(&root) == Some(predecessor);
        (is_pair && id != predecessor).then_some(Self { predecessor, is_retired, root, cross })
    }

    /// Whether `predecessor` has made this root its successor in `mesh`, for as long as the root claims.
    pub(super) fn is_endorsed_by(&self, predecessor: &CertificateDer<'_>, mesh: &str) -> bool {
        let [root, cross] = [&self.root, &self.cross].map(|it| Validity::of(it).ok());
        is_signed_authority(&self.cross, predecessor)
            && is_cross_certificate(&self.cross)
            && [&self.root, &self.cross].iter().all(|it| mesh_of(it).as_deref() == Some(mesh))
            && root.zip(cross).is_some_and(|(root, cross)| root.not_after <= cross.not_after)
    }

    /// Whether the cross certificate is valid at `now`.
    pub(super) fn is_current(&self, now: SystemTime) -> bool {
        Validity::of(&self.cross).is_ok_and(|cross| (cross.not_before..=cross.not_after).contains(&now))
    }

    /// Returns the roots to trust instead of `roots`, or `None` if they stay the same.
    pub(super) fn apply(&self, roots: &[CertificateDer<'static>]) -> Option<Vec<CertificateDer<'static>>> {
        find_root(roots, self.predecessor)?;
        let successor = authority_id(&self.root);
        let is_kept = |root: &&CertificateDer<'static>| {
            let id = authority_id(root);
            id != successor && !(self.is_retired && id == Some(self.predecessor))
        };
        let updated: Vec<_> = [&self.root].into_iter().chain(roots.iter().filter(is_kept)).cloned().collect();
        (updated != roots).then_some(updated)
    }
}

impl fmt::Display for Replacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_retired { "retired" } else { "trusted" };
        let [root, cross] = [&self.root, &self.cross].map(|certificate| BASE64_NOPAD.encode(certificate));
        write!(f, "{REPLACES}{} {state} {root} {cross}", self.predecessor)
    }
}

// === helpers ===

/// The key id of the root that a root or cross certificate names as its predecessor.
pub(super) fn predecessor_of(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    CertificateFields::of(certificate)?.attribute(&ORGANIZATIONAL_UNIT)?.strip_prefix(REPLACES)?.parse().ok()
}

/// Whether a certificate has the exact form of a cross certificate. A subordinate of an external CA may choose
/// its subject, but must not shed the limits that its issuer has set by becoming a root.
pub(super) fn is_cross_certificate(certificate: &CertificateDer<'_>) -> bool {
    predecessor_of(certificate).is_some()
        && CertificateFields::of(certificate).is_some_and(|fields| {
            fields.path_length() == Some(CROSS_PATH_LENGTH)
                && fields.signs_certificates()
                && !fields.is_constrained()
        })
}

pub(super) fn find_root<'a>(
    roots: &'a [CertificateDer<'static>],
    id: NodeId,
) -> Option<&'a CertificateDer<'static>> {
    roots.iter().find(|root| authority_id(root) == Some(id))
}
