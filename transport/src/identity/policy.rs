//! The signatures on a mesh's traffic policy: the root CA's, or an operator's. The content is opaque here.
//!
//! An operator's text is the [grant](super::grant), followed by:
//!
//! ```text
//! qmesh change 1
//! number 1766419200123        the time of the change
//! …                           the content
//! signature mKq0…             by the operator's key, over all lines above, with the grant
//! ```

use std::{fmt, sync::Arc};

use data_encoding::BASE64_NOPAD;
use rustls_pki_types::CertificateDer;

use super::{
    Authority, Credentials, IdentityError, RevocationError, RevocationList,
    grant::{self, Grant},
    revocation::signed::{self, Verified},
};
use crate::{NodeId, files};

/// Maximum size of a signed policy in bytes, with its history. Larger ones are rejected.
const SIGNED_POLICY_BYTES_MAX: usize = 768 * 1024;
const TITLE: &str = "qmesh policy 1";
const CHANGE_TITLE: &str = "qmesh change 1\n";

/// A numbered traffic policy that a root CA has signed, or a change that an [`Operator`] has signed. Cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedPolicy {
    text: Arc<str>,
    content: Arc<str>,
    authority: NodeId,
    number: u64,
    grant: Option<Grant>,
}

/// A client with a [`Grant`], who changes the policy without the root key. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Operator {
    credentials: Credentials,
    grant: Grant,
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
    /// The grant names another key than the one that signs.
    #[error("the grant belongs to another key")]
    OtherKey,
    /// The operator's grant had expired.
    #[error("the operator's grant has expired: ask for a new one, from `qmesh ca grant`")]
    Expired,
    /// The operator had been revoked.
    #[error("the operator has been revoked")]
    Revoked,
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
        let Verified { authority, number, mut lines, replacement } =
            signed::verify(TITLE, text, mesh, authorities).map_err(PolicySignatureError::of)?;
        if replacement.is_some() {
            lines.next_back();
        }
        let content = lines.collect::<Vec<_>>().join("\n");
        Ok(Self { text: text.into(), content: content.into(), authority, number, grant: None })
    }

    /// Also accepts an operator's text.
    fn verified_change(
        text: &str,
        mesh: &str,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, PolicySignatureError> {
        if !text.starts_with(grant::TITLE) || text.len() > SIGNED_POLICY_BYTES_MAX {
            return Self::verified(text, mesh, authorities);
        }
        let parts = || {
            let signed = &text[..=text.rfind("\nsignature ")?];
            let signature = text[signed.len()..].strip_prefix("signature ")?.strip_suffix('\n')?;
            let (grant, change) = signed.rsplit_once(CHANGE_TITLE)?;
            let (number, content) = change.strip_prefix("number ")?.trim_end().split_once('\n')?;
            Some((
                signed,
                BASE64_NOPAD.decode(signature.as_bytes()).ok()?,
                grant,
                number.parse().ok()?,
                content,
            ))
        };
        let (signed, signature, grant, number, content) = parts().ok_or(PolicySignatureError::Malformed)?;
        let grant = Grant::verified(grant, mesh, authorities).map_err(PolicySignatureError::of)?;
        if !grant.holder().verify_signature(signed.as_bytes(), &signature) {
            return Err(PolicySignatureError::OtherKey);
        }
        if grant.has_expired(number) {
            return Err(PolicySignatureError::Expired);
        }
        let authority = grant.authority();
        Ok(Self { text: text.into(), content: content.into(), authority, number, grant: Some(grant) })
    }

    /// The grant of the operator who has signed this. `None` if the root CA has.
    #[must_use]
    pub const fn grant(&self) -> Option<&Grant> {
        self.grant.as_ref()
    }

    /// Whether an operator has signed this after being revoked. Earlier changes remain valid.
    #[must_use]
    pub fn follows_revocation(&self, lists: &[RevocationList]) -> bool {
        self.grant().and_then(|grant| grant.revoked_at(lists)).is_some_and(|at| at <= self.number)
    }

    /// The form in which the policy is stored and sent.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The first line that was signed.
    #[must_use]
    pub fn content(&self) -> &str {
        self.content.lines().next().unwrap_or_default()
    }

    /// The second line, if there is one. Earlier versions of qmesh ignore it.
    #[must_use]
    pub fn extension(&self) -> Option<&str> {
        self.content.lines().nth(1)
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
    /// Signs a policy. `content` is a single line, or two with an [extension](SignedPolicy::extension).
    ///
    /// # Errors
    /// This is an intermediate CA, or a root that has been replaced.
    pub fn sign_policy(&self, number: u64, content: &str) -> Result<SignedPolicy, IdentityError> {
        let text = self.sign_as_root(TITLE, number, &format!("{content}\n"))?.into();
        Ok(SignedPolicy { text, content: content.into(), authority: self.trusted().id, number, grant: None })
    }

    /// Verifies that this CA, its successor or the CA that it is replacing has signed a policy.
    ///
    /// # Errors
    /// [`PolicySignatureError`].
    pub fn read_policy(&self, text: &str) -> Result<SignedPolicy, PolicySignatureError> {
        SignedPolicy::verified(text, self.mesh(), &self.policy_roots())
    }

    /// Like [`Credentials::read_change`].
    ///
    /// # Errors
    /// [`PolicySignatureError`].
    pub fn read_change(&self, text: &str) -> Result<SignedPolicy, PolicySignatureError> {
        SignedPolicy::verified_change(text, self.mesh(), &self.policy_roots())
    }

    fn policy_roots(&self) -> Vec<CertificateDer<'static>> {
        [self.trusted().certificate].into_iter().chain(self.trusted_predecessor()).cloned().collect()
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

    /// Like [`read_policy`](Self::read_policy), but also accepts what an [`Operator`] has signed. The caller has to
    /// check the [rights](SignedPolicy::grant) and the [revocations](SignedPolicy::follows_revocation).
    ///
    /// # Errors
    /// [`PolicySignatureError`].
    pub fn read_change(&self, text: &str) -> Result<SignedPolicy, PolicySignatureError> {
        SignedPolicy::verified_change(text, self.mesh(), self.authorities())
    }
}

impl Operator {
    /// Combines a client's credentials with the [text](Grant::text) of its grant. Line ends and indentation may
    /// have changed, as they do in the secret stores of pipelines.
    ///
    /// # Errors
    /// The grant is damaged, or belongs to another key or CA.
    pub fn new(credentials: Credentials, grant: &str) -> Result<Self, PolicySignatureError> {
        let lines = files::lines(grant).map(str::trim);
        let grant: String = lines.filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect();
        let grant = Grant::verified(&grant, credentials.mesh(), credentials.authorities())
            .map_err(PolicySignatureError::of)?;
        if grant.holder().id() != credentials.id() {
            return Err(PolicySignatureError::OtherKey);
        }
        Ok(Self { credentials, grant })
    }

    /// The operator's certificate and key.
    #[must_use]
    pub const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Signs a change, and returns its text. `number` is the time in milliseconds, and `content` a single line.
    #[must_use]
    pub fn sign_change(&self, number: u64, content: &str) -> String {
        let text = format!("{}{CHANGE_TITLE}number {number}\n{content}\n", self.grant.text());
        format!("{text}signature {}\n", BASE64_NOPAD.encode(&self.credentials.sign(text.as_bytes())))
    }

    /// The operator's grant.
    #[must_use]
    pub const fn grant(&self) -> &Grant {
        &self.grant
    }
}

impl PolicySignatureError {
    const fn of(error: RevocationError) -> Self {
        match error {
            RevocationError::UnknownAuthority => Self::UnknownAuthority,
            RevocationError::Signature => Self::Signature,
            _ => Self::Malformed,
        }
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
