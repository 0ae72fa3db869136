//! A node's credentials, and verification of the certificates that its peers present.

use std::{
    fmt,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::{
    Authority, CLOCK_SKEW, CertificateRefused, IdentityError, PeerIdentity, RETURN_LIFETIME, RevocationError,
    RevocationList, Revocations, Role,
    certificate::began_at_once,
    fields::Validity,
    peer::SCHEMES,
    pem,
    refused::unix,
    revocation,
    succession::{self, Successors},
    trust::Trust,
};
use crate::{
    CertificateRequest, NodeId,
    crypto::{any_supported_type, hmac},
};

/// A certificate, its private key, and the CAs used to verify peers. Cheap to clone; `Debug` does not show
/// the key.
#[derive(Clone)]
pub struct Credentials {
    inner: Arc<Inner>,
    revocations: Revocations,
    successors: Successors,
}

#[derive(Clone)]
struct Inner {
    /// Our own identity, as our peers see it.
    peer: PeerIdentity,
    /// Our certificate chain and signing key.
    certified: Arc<CertifiedKey>,
    /// The key that our id comes from, if `certified` has another one. The chain then ends with a succession
    /// certificate.
    first_key: Option<Arc<CertifiedKey>>,
    /// Verifies certificate chains and revocation lists against the trusted CAs.
    trust: Trust,
    /// The period in which our certificate and its intermediate CAs are valid.
    validity: Validity,
    /// The validity of the trusted CA that expires last.
    authority_validity: Validity,
    /// The trusted CA certificates.
    authorities: Vec<CertificateDer<'static>>,
    /// An HMAC key for deriving further secrets from the private key.
    derivation_key: hmac::Key,
}

impl Credentials {
    /// Parses credentials from PEM strings: a certificate (followed by any intermediate certificates), its
    /// private key, and the CA certificate (or several, during a CA rotation).
    ///
    /// # Errors
    /// The inputs do not match each other. Whether the certificate is valid *now* is not checked here: peers
    /// check that.
    pub fn from_pem(certificate: &str, key: &str, authority: &str) -> Result<Self, IdentityError> {
        let chain = certificates(certificate, "certificate")?;
        let key = pem::private_key(key).ok_or(IdentityError::Pem("private key"))?;
        Self::new(chain, &key, certificates(authority, "authority's certificate")?)
    }

    fn new(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, IdentityError> {
        let leaf = chain.first().ok_or(IdentityError::Pem("certificate"))?;
        let claimed = PeerIdentity::claimed_by(leaf)?;
        let mut validity = Validity::of(leaf)?;
        let trust = Trust::new(claimed.mesh(), &authorities)?;
        let peer = trust.verify_at_end(&chain, unix(validity.not_after))?;
        validity.not_after = peer.valid_until().unwrap_or(validity.not_after);
        let signing = any_supported_type(key).map_err(|_unknown| IdentityError::UnsupportedKey)?;
        signing.choose_scheme(&SCHEMES).ok_or(IdentityError::UnsupportedKey)?;
        let periods = authorities.iter().map(Validity::of).collect::<Result<Vec<_>, _>>()?;
        let authority_validity =
            periods.into_iter().max_by_key(|period| period.not_after).unwrap_or(validity);
        let derivation_key = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
        let certified = CertifiedKey::new(chain, signing);
        certified.keys_match().map_err(|_other| IdentityError::KeyMismatch)?;
        let certified = Arc::new(certified);
        let inner = Arc::new(Inner {
            peer,
            certified,
            first_key: None,
            trust,
            validity,
            authority_validity,
            authorities,
            derivation_key,
        });
        Ok(Self { inner, revocations: Revocations::default(), successors: Successors::default() })
    }

    /// Returns the credentials with which a running node continues: the certificate, key and trusted CAs of
    /// `newer`, with our id and our revocations.
    ///
    /// If `newer` has another key, the chain gets one more certificate, in which the key that our id comes
    /// from names its successor.
    ///
    /// # Errors
    /// `newer` belongs to another owner or mesh, or is a client's certificate with another key.
    pub fn followed_by(&self, newer: &Self) -> Result<Self, IdentityError> {
        if newer.mesh() != self.mesh() {
            let (theirs, ours) = (newer.mesh().to_owned(), self.mesh().to_owned());
            return Err(CertificateRefused::OtherMesh { theirs, ours }.into());
        }
        let mut inner = Inner::clone(&check_owner(newer.clone(), self.role(), self.name())?.inner);
        if newer.id() != self.id() {
            let first_key = self.inner.first_key.as_ref().unwrap_or(&self.inner.certified);
            let chain =
                [newer.issued_chain(), &[succession::certify(first_key, &inner.certified, self.name())?]]
                    .concat();
            inner.peer = inner.trust.verify(&chain, unix(inner.validity.not_after))?;
            inner.certified = Arc::new(CertifiedKey::new(chain, Arc::clone(&inner.certified.key)));
            inner.first_key = Some(Arc::clone(first_key));
        }
        if inner.peer.id() != self.id() {
            return Err(IdentityError::OtherKey);
        }
        Ok(Self { inner: Arc::new(inner), ..self.clone() })
    }

    /// Returns our certificate and key with the trusted CAs of `other`.
    ///
    /// # Errors
    /// Our certificate does not come from any of those CAs.
    pub fn with_authorities_of(&self, other: &Self) -> Result<Self, IdentityError> {
        let inner = Inner {
            peer: other.inner.trust.verify(self.certificate_chain(), unix(self.expires_at()))?,
            trust: other.inner.trust.clone(),
            authority_validity: other.inner.authority_validity,
            authorities: other.inner.authorities.clone(),
            ..Inner::clone(&self.inner)
        };
        Ok(Self { inner: Arc::new(inner), ..self.clone() })
    }

    /// Whether `other` has the same certificate and intermediate CAs.
    #[must_use]
    pub fn has_same_chain(&self, other: &Self) -> bool {
        self.issued_chain() == other.issued_chain()
    }

    /// Whether `other` has the same certificate, intermediate CAs and trusted CAs.
    #[must_use]
    pub fn has_same_certificates(&self, other: &Self) -> bool {
        self.has_same_chain(other) && self.authorities() == other.authorities()
    }

    /// Our chain without the succession certificate.
    fn issued_chain(&self) -> &[CertificateDer<'static>] {
        let chain = self.certificate_chain();
        &chain[..chain.len() - usize::from(self.inner.first_key.is_some())]
    }

    /// Makes these credentials reject peers whose certificates are revoked in `revocations`. Later changes to
    /// `revocations` apply too.
    #[must_use]
    pub fn with_revocations(mut self, revocations: &Revocations) -> Self {
        self.revocations = revocations.clone();
        self
    }

    /// The revocations that these credentials enforce.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// The key ids of the trusted CAs.
    #[must_use]
    pub fn authority_ids(&self) -> Vec<NodeId> {
        self.inner.trust.authority_ids().collect()
    }

    /// Parses a revocation list, and verifies that a trusted CA or its
    /// [successor](Authority::begin_replacement) signed it.
    ///
    /// # Errors
    /// [`RevocationError`] describes what is wrong with the list.
    pub fn read_revocations(&self, text: &str) -> Result<RevocationList, RevocationError> {
        let list = self.inner.trust.read_revocations(text)?;
        if self.revocations.has_rival_of(&list) { Err(RevocationError::UnknownAuthority) } else { Ok(list) }
    }

    /// Writes a revocation list to `dir`, unless the stored list already covers its revocations. A corrupt
    /// stored list is moved aside. If `dir` is missing, it is created with mode 0700.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn store_revocations(&self, list: &RevocationList, dir: &Path) -> Result<(), IdentityError> {
        list.store(dir, |text| self.read_revocations(text))
    }

    /// Loads the revocation lists of the trusted CAs and their successors from `dir`. Each list has its own
    /// result, so a corrupt list does not hide the others.
    pub fn stored_revocations(&self, dir: &Path) -> Vec<Result<RevocationList, IdentityError>> {
        let read = |text: &str| self.read_revocations(text);
        let lists_of = |authority: NodeId| revocation::read_all(dir, authority, read);
        let trusted = self.authority_ids();
        // Read-only roots lack the successor. Lists of other CAs, such as retired roots, do not verify.
        let others = revocation::signers(dir).into_iter().filter(|signer| !trusted.contains(signer));
        let of_successors = others.flat_map(lists_of).filter(Result::is_ok);
        trusted.iter().copied().flat_map(lists_of).chain(of_successors).collect()
    }

    /// Our id, which is the id of our key unless that key has [replaced](Self::followed_by) another.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.peer.id()
    }

    /// Our mesh.
    #[must_use]
    pub fn mesh(&self) -> &str {
        self.inner.peer.mesh()
    }

    /// Our name in the mesh.
    #[must_use]
    pub fn name(&self) -> &str {
        self.inner.peer.name()
    }

    /// Whether we are a node or a client.
    #[must_use]
    pub fn role(&self) -> Role {
        self.inner.peer.role()
    }

    /// Our identity, as our peers see it.
    #[must_use]
    pub fn peer_identity(&self) -> PeerIdentity {
        self.inner.peer.clone()
    }

    /// Returns strings that distinguish our mesh from other meshes with the same name: the name combined with
    /// the id of each trusted CA. Nodes of one mesh have at least one of these strings in common.
    #[must_use]
    pub fn realms(&self) -> Vec<String> {
        self.inner.trust.realms()
    }

    /// Our certificate, followed by any intermediate certificates and any [succession](Self::followed_by)
    /// certificate.
    #[must_use]
    pub fn certificate_chain(&self) -> &[CertificateDer<'static>] {
        &self.inner.certified.cert
    }

    /// Whether we trust certificates issued by `authority`.
    #[must_use]
    pub fn trusts(&self, authority: &Authority) -> bool {
        let mut roots = [authority.trusted().certificate].into_iter().chain(authority.trusted_predecessor());
        roots.any(|root| self.inner.authorities.contains(root))
    }

    /// The start of our certificate's validity period. Peers reject the certificate before this time.
    #[must_use]
    pub fn begins_at(&self) -> SystemTime {
        self.inner.validity.not_before
    }

    /// The expiry time of our certificate, or of its intermediate CA if that is earlier. Peers reject the
    /// certificate from then on.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.inner.validity.not_after
    }

    /// The time from [`begins_at`](Self::begins_at) to [`expires_at`](Self::expires_at).
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        self.expires_at().duration_since(self.begins_at()).unwrap_or_default()
    }

    /// Whether an intermediate CA expires before the date in our certificate.
    #[must_use]
    pub fn outlives_issuer(&self) -> bool {
        self.inner.peer.outlives_issuer()
    }

    /// The start of the validity period of the trusted CA that expires last.
    #[must_use]
    pub fn authority_begins_at(&self) -> SystemTime {
        self.inner.authority_validity.not_before
    }

    /// The latest expiry time among the trusted CAs. After this time, peers still accept the certificates
    /// that the CA has already issued, but the CA cannot issue certificates that are valid for longer.
    #[must_use]
    pub fn authority_expires_at(&self) -> SystemTime {
        self.inner.authority_validity.not_after
    }

    /// Signs a message with our key, for [`PeerIdentity::verify_signature`].
    ///
    /// The signature also covers a fixed context, so it cannot be used for any other purpose.
    ///
    /// # Panics
    /// If the OS provides no random numbers, which ECDSA signing needs.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        let signer =
            self.inner.certified.key.choose_scheme(&SCHEMES).expect("the key was checked when it was read");
        signer
            .sign(&self.inner.peer.signed_bytes(message))
            .expect("signing fails only without random numbers")
    }

    /// Verifies a peer's certificate `chain` at the time `now`. The chain starts with the peer's own
    /// certificate.
    ///
    /// # Errors
    /// [`CertificateRefused`] gives the reason for rejecting the peer.
    pub fn verify_peer(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<PeerIdentity, CertificateRefused> {
        let peer = self.inner.trust.verify(chain, now)?;
        // Despite its name, `revoke` only checks whether the peer is revoked.
        if self.revocations.revoke(&peer) {
            return Err(CertificateRefused::Revoked);
        }
        self.successors.admit(&peer).map(|()| peer)
    }

    /// Like [`verify_peer`](Self::verify_peer), for DER-encoded certificates.
    ///
    /// # Errors
    /// See [`verify_peer`](Self::verify_peer).
    pub fn verify_chain(
        &self,
        certificates: &[Vec<u8>],
        now: SystemTime,
    ) -> Result<PeerIdentity, CertificateRefused> {
        let chain: Vec<_> = certificates.iter().map(|der| CertificateDer::from(&der[..])).collect();
        self.verify_peer(&chain, unix(now))
    }

    /// Verifies the chain of a peer again. If the trusted CAs have changed, it may lead to another root.
    ///
    /// # Errors
    /// See [`verify_peer`](Self::verify_peer).
    pub fn reverify(&self, peer: &PeerIdentity, now: SystemTime) -> Result<PeerIdentity, CertificateRefused> {
        let chain = [std::slice::from_ref(peer.certificate()), &peer.verified_chain().intermediates].concat();
        self.verify_peer(&chain, unix(now))
    }

    /// Checks that a peer that was verified earlier would still be accepted at the time `now`. This is cheap
    /// enough for every call, because it verifies signatures only if the peer's root CA has been removed.
    ///
    /// # Errors
    /// The certificate was revoked, its root CA is no longer trusted, or a certificate in its chain has
    /// expired.
    pub fn check_peer(&self, peer: &PeerIdentity, now: SystemTime) -> Result<(), CertificateRefused> {
        if self.revocations.revoke(peer) {
            return Err(CertificateRefused::Revoked);
        }
        if peer
            .authority()
            .is_some_and(|root| self.inner.trust.authority_ids().all(|trusted| trusted != root))
        {
            return self.reverify(peer, now).map(drop);
        }
        match (peer.valid_until().map(unix), unix(now)) {
            (Some(not_after), now) if now > not_after => Err(CertificateRefused::Expired { not_after, now }),
            _ => Ok(()),
        }
    }

    /// Like [`verify_peer`](Self::verify_peer), for a peer that requests a renewal: its certificate may have
    /// expired up to [`RETURN_LIFETIME`] ago, or have been issued while the CA's clock was ahead. The
    /// certificates are DER-encoded.
    ///
    /// # Errors
    /// See [`verify_peer`](Self::verify_peer).
    pub fn verify_returning(
        &self,
        certificates: &[Vec<u8>],
        now: SystemTime,
    ) -> Result<PeerIdentity, CertificateRefused> {
        let chain: Vec<_> = certificates.iter().map(|der| CertificateDer::from(&der[..])).collect();
        let (chain, now) = (&chain[..], unix(now));
        match self.verify_peer(chain, now) {
            Err(CertificateRefused::Expired { not_after, .. })
                if now.as_secs() - not_after.as_secs() <= RETURN_LIFETIME.as_secs() =>
            {
                self.verify_peer(chain, not_after)
            }
            Err(refused @ CertificateRefused::NotYetValid { .. }) => {
                // A certificate that was postdated on purpose grants nothing before its date.
                let began = chain.first().and_then(|own| began_at_once(own));
                let began = began.filter(|began| unix(*began) > now).ok_or(refused)?;
                self.verify_peer(chain, unix(began + CLOCK_SKEW))
            }
            verdict => verdict,
        }
    }

    /// Checks a newly issued certificate: it must be for the key in the request, and valid now.
    ///
    /// # Errors
    /// The requester would not be able to use the certificate.
    pub fn check_issued(
        &self,
        certificate: &str,
        request: &CertificateRequest,
        now: SystemTime,
    ) -> Result<(), IdentityError> {
        let requested_id = match request {
            CertificateRequest::New(request) => NodeId::of_public_key(&request.public_key),
            // A renewal, which contains the requester's current certificate chain.
            CertificateRequest::Again(chain) => {
                let own = chain.first().ok_or(CertificateRefused::Missing)?;
                PeerIdentity::claimed_by(&CertificateDer::from(&own[..]))?.id()
            }
        };
        let issued = self.verify_peer(&pem::certificates(certificate), unix(now))?;
        if issued.id() == requested_id { Ok(()) } else { Err(IdentityError::OtherKey) }
    }

    /// Builds the renewal request of our node, which requests a new certificate for the same key.
    #[must_use]
    pub fn renewal_request(&self) -> CertificateRequest {
        CertificateRequest::Again(self.certificate_chain().iter().map(|der| der.to_vec()).collect())
    }

    /// Whether at most a third of the certificate's lifetime is left. From then on, any CA of the mesh
    /// [renews](super::Issuer::renews) the certificate.
    #[must_use]
    pub fn is_near_end(&self, now: SystemTime) -> bool {
        self.inner.validity.is_near_end(now)
    }

    /// The certificate and key in the form that TLS needs.
    pub(crate) fn certified(&self) -> &Arc<CertifiedKey> {
        &self.inner.certified
    }

    /// The trusted CA certificates.
    #[must_use]
    pub fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.inner.authorities
    }

    /// Derives a secret for one purpose from the private key. The secret is stable across restarts, and
    /// cannot be computed without the key.
    pub(crate) fn secret(&self, purpose: &str) -> [u8; 32] {
        let mut secret = [0; 32];
        secret.copy_from_slice(hmac::sign(&self.inner.derivation_key, purpose.as_bytes()).as_ref());
        secret
    }

    /// Whether half of the certificate's lifetime has passed, so that it should be renewed.
    #[must_use]
    pub fn is_due_for_renewal(&self, now: SystemTime) -> bool {
        self.inner.validity.is_half_over(now)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { peer, .. } = &*self.inner;
        write!(f, "Credentials(spiffe://{}/{}/{} {})", peer.mesh(), peer.role(), peer.name(), peer.id())
    }
}

// === helpers ===

/// Returns the credentials if they belong to the expected owner.
pub(super) fn check_owner(
    credentials: Credentials,
    role: Role,
    name: &str,
) -> Result<Credentials, IdentityError> {
    if credentials.name() == name && credentials.role() == role {
        return Ok(credentials);
    }
    Err(IdentityError::OtherName {
        expected: name.to_owned(),
        expected_role: role,
        found: credentials.name().to_owned(),
        found_role: credentials.role(),
    })
}

fn certificates(text: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let read = pem::certificates(text);
    if read.is_empty() { Err(IdentityError::Pem(what)) } else { Ok(read) }
}
