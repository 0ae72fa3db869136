//! Grants: the root CA's permission for one client's key to change parts of the traffic policy.
//!
//! ```text
//! qmesh grant 1
//! mesh prod
//! authority 6mrhyw…
//! number 1766419200123        the revocation list under which the certificate was issued
//! certificate MIIB…           the client's certificate; base64
//! expires 1769011200123       Unix time in milliseconds
//! right drain
//! right rollout shop.*
//! signature mKq0…
//! ```

use std::{fmt, sync::Arc, time::SystemTime};

use data_encoding::BASE64_NOPAD;
use rustls_pki_types::CertificateDer;

use super::{
    Authority, IdentityError, PeerIdentity, RevocationError, RevocationList,
    revocation::{
        OwnerKey,
        signed::{self, Signer, Verified},
    },
};
use crate::NodeId;

pub(super) const TITLE: &str = "qmesh grant 1";

/// What an operator may do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Right {
    /// Drain and undrain any node.
    Drain,
    /// Start and control the rollouts of the services that match this name, in which `*` stands for any text.
    Rollout(String),
    /// Apply and undo policy files. This includes all rollouts.
    Policy,
}

/// The rights of one client, signed by the root CA. They end when the grant expires, or when the client is
/// revoked. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant(Arc<Inner>);

#[derive(Debug, PartialEq, Eq)]
struct Inner {
    text: String,
    authority: NodeId,
    holder: PeerIdentity,
    issued_under: u64,
    expires_ms: u64,
    rights: Vec<Right>,
}

impl Authority {
    /// Grants rights to the key of `holder` until `expires`.
    ///
    /// # Errors
    /// This is an intermediate CA, or a root that has been replaced.
    pub fn grant(
        &self,
        holder: &PeerIdentity,
        rights: &[Right],
        expires: SystemTime,
    ) -> Result<Grant, IdentityError> {
        let expires = expires.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let (certificate, expires) = (BASE64_NOPAD.encode(holder.certificate()), expires.as_millis());
        // Escaping keeps a line feed in a service's name from adding a right.
        let rights = rights.iter().map(|right| format!("right {}\n", right.to_string().escape_debug()));
        let content =
            format!("certificate {certificate}\nexpires {expires}\n{}", rights.collect::<Vec<_>>().concat());
        let text = self.sign_as_root(TITLE, holder.issued_under(), &content)?;
        Grant::verified(&text, self.mesh(), self.roots()).map_err(IdentityError::Revoke)
    }

    /// Signs a grant or a policy.
    pub(super) fn sign_as_root(
        &self,
        title: &str,
        number: u64,
        content: &str,
    ) -> Result<String, IdentityError> {
        if self.intermediate().is_some() {
            return Err(IdentityError::NotTheRoot);
        }
        self.check_not_replaced()?;
        let (authority, replacement) = (self.trusted().id, self.replacement().cloned());
        Signer { mesh: self.mesh(), authority, replacement }
            .sign(title, number, content, |text| self.sign(text))
    }
}

impl Grant {
    pub(super) fn verified(
        text: &str,
        mesh: &str,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, RevocationError> {
        let Verified { authority, number, mut lines, .. } = signed::verify(TITLE, text, mesh, authorities)?;
        let mut field = |name| lines.next()?.strip_prefix(name);
        let holder = field("certificate ")
            .and_then(|base64| BASE64_NOPAD.decode(base64.as_bytes()).ok())
            .and_then(|der| PeerIdentity::claimed_by(&der.into()).ok());
        let expires_ms = field("expires ").and_then(|ms| ms.parse().ok());
        let (holder, expires_ms) = holder.zip(expires_ms).ok_or(RevocationError::Malformed)?;
        // The rights of later versions permit nothing here.
        let rights = lines.filter_map(|line| match line.strip_prefix("right ")? {
            "drain" => Some(Right::Drain),
            "policy" => Some(Right::Policy),
            other => other.strip_prefix("rollout ").map(|service| Right::Rollout(service.to_owned())),
        });
        let (text, rights) = (text.to_owned(), rights.collect());
        Ok(Self(Arc::new(Inner { text, authority, holder, issued_under: number, expires_ms, rights })))
    }

    /// The form in which the grant is stored and sent. It is no secret.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The owner of the key that may use the rights.
    #[must_use]
    pub fn holder(&self) -> &PeerIdentity {
        &self.0.holder
    }

    /// What the holder may do.
    #[must_use]
    pub fn rights(&self) -> &[Right] {
        &self.0.rights
    }

    /// Whether the rights had expired at this time, in milliseconds since 1970.
    #[must_use]
    pub fn has_expired(&self, unix_ms: u64) -> bool {
        self.0.expires_ms < unix_ms
    }

    /// When one of the lists revoked the holder, in milliseconds since 1970.
    #[must_use]
    pub fn revoked_at(&self, lists: &[RevocationList]) -> Option<u64> {
        let Inner { authority, holder, issued_under, .. } = &*self.0;
        let owner = OwnerKey { role: holder.role(), name: holder.name().to_owned() };
        let own =
            lists.iter().filter(|list| list.authority() == *authority || list.replaces() == Some(*authority));
        own.filter_map(|list| list.owners().get(&owner).copied()).filter(|at| issued_under < at).min()
    }

    pub(super) fn authority(&self) -> NodeId {
        self.0.authority
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Drain => f.write_str("drain"),
            Self::Rollout(service) => write!(f, "rollout {service}"),
            Self::Policy => f.write_str("policy"),
        }
    }
}
