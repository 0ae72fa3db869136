//! The CA's signature on a mesh's traffic policy. The content is opaque here.

use std::{fmt, sync::Arc};

use rustls_pki_types::CertificateDer;

use super::{
    Authority, Credentials, IdentityError, RevocationError,
    revocation::signed::{self, Signer, Verified},
};
use crate::NodeId;

/// Maximum size of a signed policy in bytes, with its history. Larger ones are rejected.
const SIGNED_POLICY_BYTES_MAX: usize = 768 * 1024;
const TITLE: &str = "qmesh policy 1";

/// A numbered traffic policy that a root CA has signed. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedPolicy {
    text: Arc<str>,
    content: Arc<str>,
    authority: NodeId,
    number: u64,
}

/// The reason why a signed policy is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PolicySignatureError {
    /// The input is not a signed policy of this mesh, is corrupt, or is too large.
    #[error("the signed policy is damaged, or belongs to another mesh")]
    Malformed,
    /// The policy belongs to a CA that we do not trust.
    #[error("the policy comes from another authority")]
    UnknownAuthority,
    /// The CA did not sign this policy.
    #[error("the authority has not signed this policy")]
    Signature,
}

impl SignedPolicy {
    fn verified(
        text: &str,
        mesh: &str,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, PolicySignatureError> {
        if text.len() > SIGNED_POLICY_BYTES_MAX {
            return Err(PolicySignatureError::Malformed);
        }
        let Verified { authority, number, mut lines, .. } = signed::verify(TITLE, text, mesh, authorities)
            .map_err(|error| match error {
                RevocationError::UnknownAuthority => PolicySignatureError::UnknownAuthority,
                RevocationError::Signature => PolicySignatureError::Signature,
                _ => PolicySignatureError::Malformed,
            })?;
        let content = lines.next().ok_or(PolicySignatureError::Malformed)?.into();
        Ok(Self { text: text.into(), content, authority, number })
    }

    /// The form in which the policy is stored and sent.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The line that was signed.
    #[must_use]
    pub fn content(&self) -> &str {
        &self.content
    }

    /// The id of the CA's key.
    #[must_use]
    pub const fn authority(&self) -> NodeId {
        self.authority
    }

    /// The sequence number, which increases with each change.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }
}

impl Authority {
    /// Signs a policy. `content` is a single line.
    ///
    /// # Errors
    /// This is an intermediate CA, or a root that has been replaced.
    pub fn sign_policy(&self, number: u64, content: &str) -> Result<SignedPolicy, IdentityError> {
        if self.intermediate().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        self.check_not_replaced()?;
        let authority = self.trusted().id;
        let signer = Signer { mesh: self.mesh(), authority, replacement: self.replacement().cloned() };
        let text = signer.sign(TITLE, number, &format!("{content}\n"), |text| self.sign(text))?;
        Ok(SignedPolicy { text: text.into(), content: content.into(), authority, number })
    }

    /// Verifies that this CA, its successor or the CA that it is replacing has signed a policy.
    ///
    /// # Errors
    /// [`PolicySignatureError`].
    pub fn read_policy(&self, text: &str) -> Result<SignedPolicy, PolicySignatureError> {
        let roots = [self.trusted().certificate].into_iter().chain(self.trusted_predecessor());
        SignedPolicy::verified(text, self.mesh(), &roots.cloned().collect::<Vec<_>>())
    }
}

impl Credentials {
    /// Verifies that a trusted CA or its successor has signed a policy.
    ///
    /// # Errors
    /// [`PolicySignatureError`].
    pub fn read_policy(&self, text: &str) -> Result<SignedPolicy, PolicySignatureError> {
        SignedPolicy::verified(text, self.mesh(), self.authorities())
    }
}

impl fmt::Debug for SignedPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SignedPolicy({} of {})", self.number, self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::{PolicySignatureError::*, *};
    use crate::{Identity, Role};

    #[test]
    fn only_an_unchanged_policy_of_the_own_authority_verifies() {
        let [ours, theirs] = ["mesh", "mesh"].map(|mesh| Authority::ephemeral(mesh).unwrap());
        let node = Identity::issued_by(&ours).credentials("node").unwrap();
        let signed = ours.sign_policy(7, "{\"a\":\"signature x\"}").unwrap();
        assert_eq!(node.read_policy(signed.text()), Ok(signed.clone()));

        for (from, to) in [("number 7", "number 8"), ("\"a\"", "\"b\"")] {
            assert_eq!(node.read_policy(&signed.text().replace(from, to)), Err(Signature));
        }
        let foreign = theirs.sign_policy(8, "{}").unwrap();
        assert_eq!(node.read_policy(foreign.text()), Err(UnknownAuthority));
        let disguised = foreign.text().replace(&theirs.signer().to_string(), &ours.signer().to_string());
        assert_eq!(node.read_policy(&disguised), Err(Signature));

        let list = ours.revoke("other", Role::Node).unwrap();
        assert_eq!(node.read_policy(list.text()), Err(Malformed));
        assert_eq!(node.read_policy(&list.text().replace("revocations", "policy")), Err(Signature));
    }
}
