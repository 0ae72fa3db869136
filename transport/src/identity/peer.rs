//! The identity of a peer, as proven by its certificate.

use std::{sync::Arc, time::SystemTime};

use rustls::SignatureScheme;
use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

use super::{
    CertificateRefused, Role,
    fields::CertificateFields,
    lineage::{IssuerLineage, IssuingHost},
    name::SpiffeId,
};
use crate::{NodeId, crypto::signatures};

/// The prefix of every message that a node signs outside of TLS, so that a signature cannot be reused for
/// another purpose.
const SIGNATURE_CONTEXT: &[u8] = b"qmesh signed message v1\0";
/// The prefix for a node that has inherited its id. The id follows, so that a signature is invalid if the
/// succession certificate is removed from the chain.
const SUCCESSOR_CONTEXT: &[u8] = b"qmesh successor message v1\0";

/// The signature schemes supported for node keys.
pub(super) const SCHEMES: [SignatureScheme; 3] = [
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
];

/// The identity of a peer, from its verified certificate. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity(Arc<Inner>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Inner {
    id: NodeId,
    key_id: NodeId,
    /// The expiry time of the certificate itself.
    not_after: Option<SystemTime>,
    spiffe: SpiffeId,
    certificate: CertificateDer<'static>,
    /// The number of the latest revocation list when the certificate was issued.
    issued_under: u64,
    /// The hosts whose CAs issued the certificates that this certificate replaced.
    lineage: IssuerLineage,
    verified_chain: VerifiedChain,
}

/// Facts about a certificate's verified chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VerifiedChain {
    /// The id of the root CA's key.
    pub(super) authority: Option<NodeId>,
    /// The id of the key that signed the leaf certificate.
    pub(super) signer: Option<NodeId>,
    /// The host of the CA that signed the leaf certificate, if that CA is an intermediate.
    pub(super) host: Option<String>,
    /// The hosts of the intermediate CAs.
    pub(super) issuers: Vec<IssuingHost>,
    /// Whether an intermediate CA names no host, and therefore cannot be revoked.
    pub(super) has_unnamed_issuer: bool,
    /// Whether the chain passes through a root that replaces the trusted one.
    pub(super) has_cross_certificate: bool,
    /// The earliest expiry time among the intermediate CAs.
    pub(super) issuers_not_after: Option<SystemTime>,
    /// The certificates that followed the leaf, so that the chain can be verified against other CAs.
    pub(super) intermediates: Vec<CertificateDer<'static>>,
}

/// The subject attribute that holds the revocation list number: `dnQualifier` (RFC 5280, section 4.1.2.4),
/// which is meant to distinguish owners with the same name.
pub(super) const DN_QUALIFIER: [u64; 4] = [2, 5, 4, 46];

impl PeerIdentity {
    /// The id of the peer, which is the id of the key with which it started.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// The id of the key in the certificate. It differs from [`id`](Self::id) if the peer has [changed its
    /// key](super::Credentials::followed_by) since it started.
    #[must_use]
    pub fn key_id(&self) -> NodeId {
        self.0.key_id
    }

    /// The mesh of the peer. For a verified peer, this is always our own.
    #[must_use]
    pub fn mesh(&self) -> &str {
        &self.0.spiffe.mesh
    }

    /// The name of the peer in the mesh. It is unique only if the CA issues each name once.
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

    /// The earliest expiry time among the peer's certificate and its intermediate CAs, or `None` if the
    /// certificate's dates cannot be parsed.
    #[must_use]
    pub fn valid_until(&self) -> Option<SystemTime> {
        let own = self.0.not_after?;
        Some(self.0.verified_chain.issuers_not_after.map_or(own, |issuers| issuers.min(own)))
    }

    /// Whether an intermediate CA expires before the certificate does.
    pub(super) fn outlives_issuer(&self) -> bool {
        self.valid_until() < self.0.not_after
    }

    /// The key id of the root CA that the certificate comes from. `None` if the certificate was not verified.
    #[must_use]
    pub fn authority(&self) -> Option<NodeId> {
        self.0.verified_chain.authority
    }

    /// Facts about the certificate's verified chain.
    pub(super) fn verified_chain(&self) -> &VerifiedChain {
        &self.0.verified_chain
    }

    /// The id of the key that signed the certificate, which belongs to the root CA or an [intermediate
    /// CA](super::Authority::delegate). `None` if the certificate was not verified.
    #[must_use]
    pub fn signer(&self) -> Option<NodeId> {
        self.0.verified_chain.signer
    }

    /// The node whose [intermediate CA](super::Authority::delegate) signed the certificate, if any.
    #[must_use]
    pub fn signing_host(&self) -> Option<&str> {
        self.0.verified_chain.host.as_deref()
    }

    /// The nodes whose intermediate CAs this certificate depends on, and the host with which a program was
    /// invited. Revoking any of them also revokes the certificate.
    /// Empty if the certificate depends only on the root CA.
    pub fn depends_on(&self) -> impl Iterator<Item = &str> {
        self.issuing_hosts().map(|host| &*host.name)
    }

    /// The hosts whose CAs are in the chain of this certificate, or of a certificate that it replaced.
    pub(super) fn issuing_hosts(&self) -> impl Iterator<Item = &IssuingHost> {
        self.0.verified_chain.issuers.iter().chain(self.0.lineage.hosts())
    }

    /// The number of the CA's latest [`RevocationList`](super::RevocationList) when the CA issued the
    /// certificate; 0 if there was no list.
    pub(super) fn issued_under(&self) -> u64 {
        self.0.issued_under
    }

    /// Whether this peer's key signed `message` with
    /// [`Credentials::sign`](super::Credentials::sign).
    #[must_use]
    pub fn verify_signature(&self, message: &[u8], signature: &[u8]) -> bool {
        is_signed_by(&self.0.certificate, &self.signed_bytes(message), signature)
    }

    /// The bytes that this peer's signature of `message` covers.
    pub(super) fn signed_bytes(&self, message: &[u8]) -> Vec<u8> {
        if self.id() == self.key_id() {
            return [SIGNATURE_CONTEXT, message].concat();
        }
        [SUCCESSOR_CONTEXT, self.id().as_bytes(), message].concat()
    }

    /// The public key, as DER `SubjectPublicKeyInfo`.
    pub(super) fn public_key(&self) -> Result<Vec<u8>, CertificateRefused> {
        public_key(&self.0.certificate)
    }

    /// Parses the identity that a certificate claims. The claim is unproven until the chain is verified.
    pub(super) fn claimed_by(certificate: &CertificateDer<'_>) -> Result<Self, CertificateRefused> {
        let fields = CertificateFields::of(certificate).ok_or(CertificateRefused::Malformed)?;
        Self::claimed_with(certificate, &fields)
    }

    /// Like [`claimed_by`](Self::claimed_by), for a caller that has already parsed the certificate's fields.
    pub(super) fn claimed_with(
        certificate: &CertificateDer<'_>,
        fields: &CertificateFields<'_>,
    ) -> Result<Self, CertificateRefused> {
        let parsed =
            EndEntityCert::try_from(certificate).map_err(|_bad_der| CertificateRefused::Malformed)?;
        let mut uris = parsed.valid_uri_names();
        let spiffe = uris.next().and_then(SpiffeId::parse).filter(|_| uris.next().is_none());
        let id = NodeId::of_public_key(&parsed.subject_public_key_info());
        Ok(Self(Arc::new(Inner {
            id,
            key_id: id,
            not_after: fields.validity().map(|validity| validity.not_after),
            spiffe: spiffe.ok_or(CertificateRefused::Anonymous)?,
            certificate: certificate.clone().into_owned(),
            issued_under: issued_under(fields),
            lineage: IssuerLineage::named_by(fields),
            verified_chain: VerifiedChain::default(),
        })))
    }

    /// Sets the id that the peer has inherited from an earlier key.
    pub(super) fn with_id(mut self, id: NodeId) -> Self {
        Arc::make_mut(&mut self.0).id = id;
        self
    }

    /// Attaches the verified chain to the identity.
    pub(super) fn with_verified_chain(mut self, verified_chain: VerifiedChain) -> Self {
        Arc::make_mut(&mut self.0).verified_chain = verified_chain;
        self
    }
}

/// Whether the key of a certificate signed `message`.
pub(super) fn is_signed_by(certificate: &CertificateDer<'_>, message: &[u8], signature: &[u8]) -> bool {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return false };
    // Only one of these algorithms matches the key. The others fail before doing any computation.
    [signatures::ED25519, signatures::ECDSA_P256_SHA256, signatures::ECDSA_P384_SHA384]
        .into_iter()
        .any(|algorithm| certificate.verify_signature(algorithm, message, signature).is_ok())
}

/// Returns the revocation list number in a certificate's subject. A certificate without a valid number counts
/// as the oldest, so every revocation of its owner applies to it.
pub(super) fn issued_under(fields: &CertificateFields<'_>) -> u64 {
    fields.attribute(&DN_QUALIFIER).and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// The public key in a certificate, as DER `SubjectPublicKeyInfo`.
pub(crate) fn public_key(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, CertificateRefused> {
    let parsed = EndEntityCert::try_from(certificate).map_err(|_bad_der| CertificateRefused::Malformed)?;
    Ok(parsed.subject_public_key_info().to_vec())
}
