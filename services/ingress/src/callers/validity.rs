//! Checks that the credentials of a connected caller are still valid.

use std::{fmt, panic::RefUnwindSafe, sync::Arc, time::SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use qmesh::{Caller, NodeRef, identity::CertificateRefused};

/// The SHA-256 digest of a token, a key or a document.
pub(super) type Fingerprint = [u8; 32];

/// The conditions under which a caller stays authenticated. Cheap to clone. The default never lapses.
#[derive(Clone, Debug, Default)]
pub struct Validity {
    pub(super) until: Option<SystemTime>,
    pub(super) credential: Option<Credential>,
}

/// The token or key that authenticated a caller, and the set from which it can be withdrawn.
#[derive(Clone)]
pub(super) struct Credential {
    pub(super) set: Arc<dyn CredentialSet>,
    pub(super) fingerprint: Fingerprint,
}

/// A set of tokens or keys.
pub(super) trait CredentialSet: RefUnwindSafe + Send + Sync {
    /// Whether the set has this token or key, and it still authenticates `caller`.
    fn admits(&self, fingerprint: &Fingerprint, caller: &Caller) -> bool;
}

/// The reason why a caller's credentials are no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lapsed {
    /// The token has expired.
    #[error("the token has expired")]
    TokenExpired,
    /// The certificate has expired.
    #[error("the certificate has expired")]
    CertificateExpired,
    /// The node has received a revocation of the certificate.
    #[error("the certificate is revoked")]
    Revoked,
    /// The certificate comes from a CA that the node no longer trusts.
    #[error("the authority of the certificate is no longer trusted")]
    Untrusted,
    /// The token has left the token file, or the key that signed it has left the key set.
    #[error("the token or its key is withdrawn")]
    Withdrawn,
    /// The node cannot tell, because it is [locked out](NodeRef::is_locked_out). The caller may try again.
    #[error(
        "this node lacks its policy or revocations: its operator has to restore them, see `qmesh doctor`"
    )]
    LockedOut,
}

impl Validity {
    /// Checks the credentials of `caller`. A listener repeats this check while the caller is connected.
    ///
    /// # Errors
    /// The credentials have expired, or are revoked or withdrawn.
    pub fn check(&self, node: &NodeRef, caller: &Caller) -> Result<(), Lapsed> {
        check_proof(node, caller, self.until)?;
        match &self.credential {
            Some(Credential { set, fingerprint }) if !set.admits(fingerprint, caller) => {
                Err(Lapsed::Withdrawn)
            }
            _ => Ok(()),
        }
    }
}

/// Checks that a caller's credentials have not expired at [`until`](crate::Named::until), by the clock of
/// `node`, and are not revoked. [`Validity::check`] also detects withdrawn tokens and keys.
///
/// # Errors
/// The credentials have expired or are revoked.
pub fn check_proof(node: &NodeRef, caller: &Caller, until: Option<SystemTime>) -> Result<(), Lapsed> {
    let has_expired = until.is_some_and(|until| until <= node.now());
    match caller.identity() {
        _ if node.is_locked_out() => Err(Lapsed::LockedOut),
        None if has_expired => Err(Lapsed::TokenExpired),
        Some(_) if has_expired => Err(Lapsed::CertificateExpired),
        Some(peer) => node.credentials().check_peer(peer, node.now()).map_err(|refused| match refused {
            CertificateRefused::Revoked => Lapsed::Revoked,
            CertificateRefused::Expired { .. } => Lapsed::CertificateExpired,
            _ => Lapsed::Untrusted,
        }),
        None => Ok(()),
    }
}

pub(super) fn fingerprint(bytes: &[u8]) -> Fingerprint {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

// === impl Credential ===

/// Omits the fingerprint, from which a weak token could be guessed.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").finish_non_exhaustive()
    }
}
