//! Certificate lineage: any revocation that applies to a key's first certificate also applies to its
//! renewals.
//!
//! A renewed certificate keeps the revocation list number under which the first certificate was issued. A
//! revocation therefore applies even if the renewing CA had not received it yet.
//!
//! The CAs that signed a certificate are in its chain. If the original CA is gone, a node may renew its
//! certificate with another CA. The new certificate then lists the hosts of the old chain in the
//! `description` attribute of its subject (RFC 4519), for example `from attic 1766419200123`. The number
//! identifies the revocation list under which that host's CA was issued.
//!
//! The certificate of a program that was invited with its host lists that host in the same way.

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

/// Maximum number of hosts listed in a renewed certificate, whose attribute holds up to 1024 characters. A
/// certificate that depends on more hosts is not renewed, and its owner needs an invitation.
const ORIGINS_MAX: usize = 8;
const DESCRIPTION: [u64; 4] = [2, 5, 4, 13];
const FROM: &str = "from ";

/// A node with an intermediate CA, as named in that CA's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IssuingHost {
    pub(super) name: String,
    /// The number of the latest revocation list when the node's CA certificate was issued.
    pub(super) issued_under: u64,
}

/// The lineage of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IssuerLineage {
    /// The revocation list number under which the key's first certificate was issued. `None` for the first
    /// certificate itself.
    pub(super) issued_under: Option<u64>,
    /// The hosts whose CAs the certificate depends on, in addition to those in its chain.
    hosts: Vec<IssuingHost>,
}

// === impl IssuingHost ===

impl IssuingHost {
    /// Returns the host named in an intermediate certificate, if any.
    pub(super) fn named_by(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        let host = parsed.valid_uri_names().find_map(SpiffeId::parse).filter(|id| id.role == Role::Node)?;
        let number = CertificateFields::of(certificate).map_or(0, |fields| issued_under(&fields));
        Some(Self { name: host.name, issued_under: number })
    }
}

// === impl IssuerLineage ===

impl IssuerLineage {
    /// Parses the lineage recorded in a certificate.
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

    /// The lineage of a key whose first certificate was issued under the revocation list `issued_under`.
    pub(super) fn since(issued_under: u64) -> Self {
        Self { issued_under: Some(issued_under), hosts: Vec::new() }
    }

    /// The lineage of a program whose `host` was invited under the revocation list `issued_under`.
    pub(super) fn of_program(host: &str, issued_under: u64) -> Self {
        Self { issued_under: None, hosts: vec![IssuingHost { name: host.to_owned(), issued_under }] }
    }

    /// The lineage for a certificate that replaces this peer's certificate.
    ///
    /// # Errors
    /// [`IdentityError::Origin`] if the new certificate could escape a revocation that applies to the old
    /// one.
    pub(super) fn for_renewal_of(peer: &PeerIdentity) -> Result<Self, IdentityError> {
        let mut hosts = BTreeMap::<&str, u64>::new();
        for IssuingHost { name, issued_under } in peer.issuing_hosts() {
            let oldest = hosts.entry(name).or_insert(*issued_under);
            *oldest = *issued_under.min(oldest);
        }
        if peer.verified_chain().has_unnamed_issuer || hosts.len() > ORIGINS_MAX {
            return Err(IdentityError::Origin { role: peer.role(), name: peer.name().to_owned() });
        }
        let host = |(name, issued_under): (&str, u64)| IssuingHost { name: name.to_owned(), issued_under };
        Ok(Self { issued_under: Some(peer.issued_under()), hosts: hosts.into_iter().map(host).collect() })
    }

    /// Writes the hosts into a certificate, except for `issuer`, which is already in that certificate's
    /// chain.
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
