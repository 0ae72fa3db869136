//! What a renewed certificate falls with: all that the first certificate of its key falls with.
//!
//! It keeps the number of the list under which the first one was issued. So a revocation ends it also if
//! the authority that has renewed it had not heard of that revocation yet.
//!
//! The authorities that have signed a certificate are in its chain. A node may renew its certificate
//! at another authority when the first one is gone; then the new certificate names the hosts of the old
//! chain in the attribute `description` of its subject (RFC 4519): `from attic 1766419200123`. The
//! number is that of the list of revoked certificates under which the host got its authority.

use std::collections::BTreeMap;

use rcgen::{CertificateParams, DnType, DnValue};
use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

use super::{
    IdentityError, PeerIdentity, Role,
    fields::CertificateFields,
    name::{SpiffeId, is_name},
    peer::issued_under,
};

/// How many hosts a renewed certificate names at most. The attribute has room for 1024 characters. Beyond it,
/// the certificate is not renewed, and the host needs an invitation.
const ORIGINS_MAX: usize = 8;
const DESCRIPTION: [u64; 4] = [2, 5, 4, 13];
const FROM: &str = "from ";

/// A node that issues certificates, as its own certificate for doing so names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IssuingHost {
    pub(super) name: String,
    pub(super) issued_under: u64,
}

/// The origin of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IssuerLineage {
    /// The number of the list under which the first certificate of the key was issued. `None` for that
    /// certificate itself.
    pub(super) issued_under: Option<u64>,
    /// The hosts by whose authorities the certificate exists, beside those in its chain.
    hosts: Vec<IssuingHost>,
}

// === impl IssuingHost ===

impl IssuingHost {
    /// The host that an intermediate certificate names, if it names one.
    pub(super) fn named_by(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        let host = parsed.valid_uri_names().find_map(SpiffeId::parse).filter(|id| id.role == Role::Node)?;
        let number = CertificateFields::of(certificate).map_or(0, |fields| issued_under(&fields));
        Some(Self { name: host.name, issued_under: number })
    }
}

// === impl IssuerLineage ===

impl IssuerLineage {
    /// What a certificate says of its origin.
    pub(super) fn named_by(fields: &CertificateFields<'_>) -> Self {
        let text = fields.attribute(&DESCRIPTION).unwrap_or_default();
        let host = |words: &str| {
            let (name, number) = words.split_once(' ')?;
            let name = Some(name).filter(|name| is_name(name))?.to_owned();
            Some(IssuingHost { name, issued_under: number.parse().ok()? })
        };
        let hosts = text.strip_prefix(FROM).into_iter().flat_map(|hosts| hosts.split(", "));
        Self { issued_under: None, hosts: hosts.filter_map(host).collect() }
    }

    /// The origin of a certificate whose key got its first one under the list of that number.
    pub(super) fn since(issued_under: u64) -> Self {
        Self { issued_under: Some(issued_under), hosts: Vec::new() }
    }

    /// The origin of a certificate that takes the place of this peer's.
    ///
    /// # Errors
    /// [`IdentityError::Origin`] if the certificate would not fall with all that the old one falls
    /// with.
    pub(super) fn of_renewed(peer: &PeerIdentity) -> Result<Self, IdentityError> {
        let mut hosts = BTreeMap::<&str, u64>::new();
        for IssuingHost { name, issued_under } in peer.issuing_hosts() {
            let oldest = hosts.entry(name).or_insert(*issued_under);
            *oldest = *issued_under.min(oldest);
        }
        if peer.proof().is_nameless || hosts.len() > ORIGINS_MAX {
            return Err(IdentityError::Origin { role: peer.role(), name: peer.name().to_owned() });
        }
        let host = |(name, issued_under): (&str, u64)| IssuingHost { name: name.to_owned(), issued_under };
        Ok(Self { issued_under: Some(peer.issued_under()), hosts: hosts.into_iter().map(host).collect() })
    }

    /// Writes the hosts into a certificate. `issuer` is in its chain anyway.
    pub(super) fn write(&self, params: &mut CertificateParams, issuer: Option<&IssuingHost>) {
        let is_in_chain = |host: &IssuingHost| {
            issuer.is_some_and(|issuer| issuer.name == host.name && issuer.issued_under <= host.issued_under)
        };
        let hosts = self.hosts.iter().filter(|host| !is_in_chain(host));
        let hosts: Vec<_> = hosts.map(|host| format!("{} {}", host.name, host.issued_under)).collect();
        if !hosts.is_empty() {
            let text = DnValue::Utf8String(format!("{FROM}{}", hosts.join(", ")));
            params.distinguished_name.push(DnType::CustomDnType(DESCRIPTION.to_vec()), text);
        }
    }

    pub(super) fn hosts(&self) -> &[IssuingHost] {
        &self.hosts
    }
}
