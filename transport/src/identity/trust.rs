//! Certificate verification. A node trusts certificates that name its mesh, were issued by its CA, and are
//! currently valid.

use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use super::{
    CertificateRefused, IdentityError, PeerIdentity, RevocationError, RevocationList,
    fields::{CertificateFields, Validity},
    lineage::IssuingHost,
    name,
    peer::{VerifiedChain, is_signed_by},
    replacement::is_cross_certificate,
    succession,
};
use crate::NodeId;

/// The mesh and the CAs that a node trusts.
#[derive(Clone, Debug)]
pub(super) struct Trust {
    mesh: String,
    anchors: Vec<TrustAnchor<'static>>,
    /// The certificates of the CAs in `anchors`, in the same order.
    authorities: Vec<CertificateDer<'static>>,
    /// The key ids of the CAs.
    authority_ids: Vec<NodeId>,
}

// === impl Trust ===

impl Trust {
    pub(super) fn new(mesh: &str, authorities: &[CertificateDer<'_>]) -> Result<Self, IdentityError> {
        let anchor = |certificate| anchor_from_trusted_cert(certificate).map(|anchor| anchor.to_owned());
        let anchors: Result<Vec<_>, _> = authorities.iter().map(anchor).collect();
        let anchors = anchors.map_err(|_bad_der| IdentityError::Pem("authority"))?;
        if anchors.is_empty() {
            return Err(IdentityError::Pem("authority"));
        }
        let authorities: Vec<_> =
            authorities.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let authority_ids = authorities.iter().filter_map(authority_id).collect();
        Ok(Self { mesh: mesh.to_owned(), anchors, authorities, authority_ids })
    }

    /// Parses a revocation list signed by a trusted CA.
    pub(super) fn read_revocations(&self, text: &str) -> Result<RevocationList, RevocationError> {
        RevocationList::verified(text, &self.mesh, &self.authorities)
    }

    /// The key ids of the trusted CAs.
    pub(super) fn authority_ids(&self) -> impl Iterator<Item = NodeId> {
        self.authority_ids.iter().copied()
    }

    /// Returns one string per trusted CA: the name of the mesh, combined with the id of that CA's key. The
    /// strings distinguish meshes that have the same name.
    pub(super) fn realms(&self) -> Vec<String> {
        let realm = |anchor: &TrustAnchor<'_>| {
            format!("{}/{}", self.mesh, NodeId::of_public_key(&anchor.subject_public_key_info))
        };
        self.anchors.iter().map(realm).collect()
    }

    /// Verifies `chain`, which starts with the peer's own certificate, and returns the peer's identity.
    ///
    /// The mesh name is compared before the chain is verified. A certificate from another mesh is rejected
    /// either way, and "another mesh" helps the operator more than "another authority".
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<PeerIdentity, CertificateRefused> {
        let (end_entity, intermediates) = chain.split_first().ok_or(CertificateRefused::Missing)?;
        let fields = CertificateFields::of(end_entity).ok_or(CertificateRefused::Malformed)?;
        let peer = PeerIdentity::claimed_with(end_entity, &fields)?;
        if peer.mesh() != self.mesh {
            return Err(CertificateRefused::OtherMesh {
                theirs: peer.mesh().to_owned(),
                ours: self.mesh.clone(),
            });
        }
        let parsed = EndEntityCert::try_from(end_entity).map_err(|_bad_der| CertificateRefused::Malformed)?;
        let usage = KeyUsage::client_auth();
        let path = parsed
            .verify_for_usage(ALL_VERIFICATION_ALGS, &self.anchors, intermediates, now, usage, None, None)
            .map_err(refusal)?;
        // Reject a member certificate that can sign certificates. SPIFFE forbids this, but webpki does not
        // check it.
        if fields.signs_certificates() {
            return Err(CertificateRefused::Purpose);
        }
        let key = &path.anchor().subject_public_key_info;
        let anchor_index = self.anchors.iter().position(|anchor| anchor.subject_public_key_info == *key);
        let authority = anchor_index.and_then(|at| authority_id(self.authorities.get(at)?));
        // Collect the hosts of all presented intermediates, even those that the chain does not need. That is
        // safe: extra hosts grant nothing, and can only cause a rejection.
        let issuers = intermediates.iter().filter_map(IssuingHost::named_by).collect();
        let mut used_intermediates = path.intermediate_certificates();
        let signing_intermediate = path.intermediate_certificates().next();
        let signer = signing_intermediate
            .map(|intermediate| NodeId::of_public_key(&intermediate.subject_public_key_info()))
            .or(authority);
        let host = signing_intermediate
            .and_then(|intermediate| IssuingHost::named_by(&intermediate.der()))
            .map(|host| host.name);
        let has_unnamed_issuer = used_intermediates.any(|certificate| {
            IssuingHost::named_by(&certificate.der()).is_none() && !is_cross_certificate(&certificate.der())
        });
        let has_cross_certificate =
            path.intermediate_certificates().any(|certificate| is_cross_certificate(&certificate.der()));
        let issuers_not_after = path
            .intermediate_certificates()
            .filter_map(|intermediate| Some(Validity::of(&intermediate.der()).ok()?.not_after))
            .min();
        let id = succession::inherited_id(&peer, intermediates)?.unwrap_or_else(|| peer.id());
        let intermediates =
            intermediates.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let verified = VerifiedChain {
            authority,
            signer,
            host,
            issuers,
            has_unnamed_issuer,
            has_cross_certificate,
            issuers_not_after,
            intermediates,
        };
        Ok(peer.with_id(id).with_verified_chain(verified))
    }

    /// Like [`verify`](Self::verify), at the last time at which the whole chain is valid. `not_after` is the
    /// expiry time of its first certificate.
    pub(super) fn verify_at_end(
        &self,
        chain: &[CertificateDer<'_>],
        not_after: UnixTime,
    ) -> Result<PeerIdentity, CertificateRefused> {
        let mut verdict = self.verify(chain, not_after);
        // Each intermediate CA may expire earlier.
        for _ in chain {
            let Err(CertificateRefused::Expired { not_after, .. }) = verdict else { break };
            verdict = match self.verify(chain, not_after) {
                // The CA expired before the certificate began, so the chain was never valid.
                Err(CertificateRefused::NotYetValid { .. }) => {
                    return Err(CertificateRefused::Expired { not_after, now: UnixTime::now() });
                }
                verdict => verdict,
            };
        }
        verdict
    }
}

/// Returns the key id of a CA certificate.
pub(super) fn authority_id(certificate: &CertificateDer<'static>) -> Option<NodeId> {
    let parsed = EndEntityCert::try_from(certificate).ok()?;
    Some(NodeId::of_public_key(&parsed.subject_public_key_info()))
}

/// Returns the mesh named in a CA certificate.
pub(super) fn mesh_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = EndEntityCert::try_from(certificate).ok()?;
    let mut uris = parsed.valid_uri_names();
    uris.next().and_then(name::mesh_of_uri).filter(|_| uris.next().is_none()).map(str::to_owned)
}

/// Whether `certificate` is a CA certificate signed by `root`.
pub(super) fn is_signed_authority(certificate: &CertificateDer<'_>, root: &CertificateDer<'_>) -> bool {
    CertificateFields::of(certificate)
        .is_some_and(|fields| fields.is_authority() && is_signed_by(root, fields.signed, fields.signature))
}

fn refusal(error: webpki::Error) -> CertificateRefused {
    use webpki::Error;
    match error {
        Error::CertExpired { time, not_after } => CertificateRefused::Expired { not_after, now: time },
        Error::CertNotValidYet { time, not_before } => {
            CertificateRefused::NotYetValid { not_before, now: time }
        }
        Error::RequiredEkuNotFoundContext(_) | Error::CaUsedAsEndEntity => CertificateRefused::Purpose,
        // The CAs of two meshes with the same name have the same subject, so only the signature reveals a
        // foreign CA. An intermediate that our CA did not authorize also counts as foreign.
        Error::UnknownIssuer
        | Error::PathLenConstraintViolated
        | Error::EndEntityUsedAsCa
        | Error::InvalidSignatureForPublicKey
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => CertificateRefused::UnknownAuthority,
        _ => CertificateRefused::Malformed,
    }
}
