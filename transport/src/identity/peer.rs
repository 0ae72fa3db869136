//! The identity of a peer, as its certificate proves it.

use std::{sync::Arc, time::SystemTime};

use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

use super::{
    CertificateRefused, Role,
    fields::CertificateFields,
    lineage::{IssuerLineage, IssuingHost},
    name::SpiffeId,
};
use crate::{NodeId, crypto::signatures};

/// Precedes every message that a node signs outside of TLS, so that no signature can be used for
/// two purposes.
pub(super) const SIGNATURE_CONTEXT: &[u8] = b"qmesh signed message v1\0";

/// The identity of a peer, from its verified certificate. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity(Arc<Inner>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Inner {
    id: NodeId,
    spiffe: SpiffeId,
    certificate: CertificateDer<'static>,
    issued_under: u64,
    lineage: IssuerLineage,
    proof: Proof,
}

/// The verified chain behind a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Proof {
    /// The id of the authority's key at the top.
    pub(super) authority: Option<NodeId>,
    /// The id of the key that has signed the certificate itself.
    pub(super) signer: Option<NodeId>,
    /// The host of the authority that has signed the certificate itself, if that authority is an
    /// intermediate one.
    pub(super) host: Option<String>,
    /// The hosts of the intermediate authorities.
    pub(super) issuers: Vec<IssuingHost>,
    /// Whether an intermediate authority names no host, so that nobody can revoke it.
    pub(super) is_nameless: bool,
}

/// The attribute of a certificate's subject that has the number of a list of revoked certificates:
/// `dnQualifier` (RFC 5280, section 4.1.2.4), which tells owners of the same name apart.
pub(super) const DN_QUALIFIER: [u64; 4] = [2, 5, 4, 46];

impl PeerIdentity {
    /// The id of the peer's key.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// The mesh of the peer. For a verified peer, this is always our own.
    #[must_use]
    pub fn mesh(&self) -> &str {
        &self.0.spiffe.mesh
    }

    /// The name of the peer in the mesh. It is unique only if the authority issues each name once.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.spiffe.name
    }

    /// Whether the peer is a node or a client.
    #[must_use]
    pub fn role(&self) -> Role {
        self.0.spiffe.role
    }

    /// The peer's own certificate, without intermediate certificates.
    #[must_use]
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.0.certificate
    }

    /// When the peer's certificate expires. `None` if its dates cannot be read.
    #[must_use]
    pub fn valid_until(&self) -> Option<SystemTime> {
        Some(CertificateFields::of(&self.0.certificate)?.validity()?.not_after)
    }

    /// The verified chain behind the certificate.
    pub(super) fn proof(&self) -> &Proof {
        &self.0.proof
    }

    /// The id of the key that has signed the certificate: that of the mesh's authority, or of one
    /// [below it](super::Authority::delegate). `None` if the certificate was not verified.
    #[must_use]
    pub fn signer(&self) -> Option<NodeId> {
        self.0.proof.signer
    }

    /// The node whose authority has signed the certificate, if that authority is [below the
    /// mesh's](super::Authority::delegate).
    #[must_use]
    pub fn signing_host(&self) -> Option<&str> {
        self.0.proof.host.as_deref()
    }

    /// The nodes by whose authorities the certificate exists: if one of them is revoked, the
    /// certificate is worth nothing any more. None if the mesh's own authority has issued it.
    pub fn depends_on(&self) -> impl Iterator<Item = &str> {
        self.issuing_hosts().map(|host| &*host.name)
    }

    /// The hosts whose authorities are in the chain of the certificate, or of one that it has replaced.
    pub(super) fn issuing_hosts(&self) -> impl Iterator<Item = &IssuingHost> {
        self.0.proof.issuers.iter().chain(self.0.lineage.hosts())
    }

    /// The number of the authority's newest [`RevocationList`](super::RevocationList) when it
    /// issued the certificate; 0 if there was none.
    pub(super) fn issued_under(&self) -> u64 {
        self.0.issued_under
    }

    /// Whether this peer's key signed `message` with
    /// [`Credentials::sign`](super::Credentials::sign).
    #[must_use]
    pub fn verify_signature(&self, message: &[u8], signature: &[u8]) -> bool {
        is_signed_by(&self.0.certificate, &[SIGNATURE_CONTEXT, message].concat(), signature)
    }

    /// The public key, as DER `SubjectPublicKeyInfo`.
    pub(super) fn public_key(&self) -> Result<Vec<u8>, CertificateRefused> {
        public_key(&self.0.certificate)
    }

    /// Reads the identity that a certificate claims. It is proven only after the chain is verified.
    pub(super) fn claimed_by(certificate: &CertificateDer<'_>) -> Result<Self, CertificateRefused> {
        let fields = CertificateFields::of(certificate).ok_or(CertificateRefused::Malformed)?;
        Self::claimed_with(certificate, &fields)
    }

    /// As [`claimed_by`](Self::claimed_by), for a caller that has read the fields of the certificate.
    pub(super) fn claimed_with(
        certificate: &CertificateDer<'_>,
        fields: &CertificateFields<'_>,
    ) -> Result<Self, CertificateRefused> {
        let parsed =
            EndEntityCert::try_from(certificate).map_err(|_bad_der| CertificateRefused::Malformed)?;
        let mut uris = parsed.valid_uri_names();
        let spiffe = uris.next().and_then(SpiffeId::parse).filter(|_| uris.next().is_none());
        Ok(Self(Arc::new(Inner {
            id: NodeId::of_public_key(&parsed.subject_public_key_info()),
            spiffe: spiffe.ok_or(CertificateRefused::Anonymous)?,
            certificate: certificate.clone().into_owned(),
            issued_under: issued_under(fields),
            lineage: IssuerLineage::named_by(fields),
            proof: Proof::default(),
        })))
    }

    /// The same identity, proven by a chain.
    pub(super) fn proven_by(mut self, proof: Proof) -> Self {
        Arc::make_mut(&mut self.0).proof = proof;
        self
    }
}

/// Whether the key of a certificate signed `message`.
pub(super) fn is_signed_by(certificate: &CertificateDer<'_>, message: &[u8], signature: &[u8]) -> bool {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return false };
    // Only one of these algorithms fits the key. The others fail before they compute anything.
    [signatures::ED25519, signatures::ECDSA_P256_SHA256, signatures::ECDSA_P384_SHA384]
        .into_iter()
        .any(|algorithm| certificate.verify_signature(algorithm, message, signature).is_ok())
}

/// The number in the subject of a certificate. A certificate without a readable one counts as the
/// oldest, so that every revocation ends it.
pub(super) fn issued_under(fields: &CertificateFields<'_>) -> u64 {
    fields.attribute(&DN_QUALIFIER).and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// The public key in a certificate, as DER `SubjectPublicKeyInfo`.
pub(crate) fn public_key(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, CertificateRefused> {
    let parsed = EndEntityCert::try_from(certificate).map_err(|_bad_der| CertificateRefused::Malformed)?;
    Ok(parsed.subject_public_key_info().to_vec())
}
