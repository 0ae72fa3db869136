//! A node's credentials, and verification of the certificates that its peers present.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use rustls::{SignatureScheme, sign::CertifiedKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::{
    Authority, CertificateRefused, IdentityError, PeerIdentity, RETURN_LIFETIME, RevocationError,
    RevocationList, Revocations, Role, fields::Validity, files, peer::SIGNATURE_CONTEXT, pem, revocation,
    trust::Trust,
};
use crate::{
    CertificateRequest, NodeId,
    crypto::{any_supported_type, hmac},
};

/// The signature schemes supported for node keys.
const SCHEMES: [SignatureScheme; 3] = [
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
];

/// A certificate, its private key, and the CAs used to verify peers. Cheap to clone; `Debug` does not show
/// the key.
#[derive(Clone)]
pub struct Credentials {
    inner: Arc<Inner>,
    revocations: Revocations,
}

struct Inner {
    /// Our own identity, as our peers see it.
    peer: PeerIdentity,
    /// Our certificate chain and signing key.
    certified: Arc<CertifiedKey>,
    /// Verifies certificate chains and revocation lists against the trusted CAs.
    trust: Trust,
    validity: Validity,
    /// The latest expiry time among the trusted CAs.
    authority_not_after: SystemTime,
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

    /// Loads credentials from a certificate file, a key file and a CA file.
    pub(super) fn from_files(paths: &[PathBuf; 3]) -> Result<Self, IdentityError> {
        let [certificate, key, authority] = paths.each_ref().map(|path| files::read_existing(path));
        Self::from_pem(&certificate?, &key?, &authority?)
    }

    fn new(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'_>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, IdentityError> {
        let leaf = chain.first().ok_or(IdentityError::Pem("certificate"))?;
        let claimed = PeerIdentity::claimed_by(leaf)?;
        let validity = Validity::of(leaf)?;
        let trust = Trust::new(claimed.mesh(), &authorities)?;
        let peer = trust.verify(&chain, unix(validity.not_after))?;
        let signing = any_supported_type(key).map_err(|_unknown| IdentityError::UnsupportedKey)?;
        signing.choose_scheme(&SCHEMES).ok_or(IdentityError::UnsupportedKey)?;
        let expiry_times = authorities.iter().map(|authority| Ok(Validity::of(authority)?.not_after));
        let expiry_times = expiry_times.collect::<Result<Vec<_>, IdentityError>>()?;
        let authority_not_after = expiry_times.into_iter().max().unwrap_or(validity.not_after);
        let derivation_key = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
        let certified = CertifiedKey::new(chain, signing);
        certified.keys_match().map_err(|_other| IdentityError::KeyMismatch)?;
        let certified = Arc::new(certified);
        let inner = Arc::new(Inner {
            peer,
            certified,
            trust,
            validity,
            authority_not_after,
            authorities,
            derivation_key,
        });
        Ok(Self { inner, revocations: Revocations::default() })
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

    /// Parses a revocation list, and verifies that a trusted CA signed it.
    ///
    /// # Errors
    /// [`RevocationError`] describes what is wrong with the list.
    pub fn read_revocations(&self, text: &str) -> Result<RevocationList, RevocationError> {
        self.inner.trust.read_revocations(text)
    }

    /// Writes a revocation list to `dir`, unless the stored list already covers its revocations. A corrupt
    /// stored list is moved aside. If `dir` is missing, it is created with mode 0700.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn store_revocations(&self, list: &RevocationList, dir: &Path) -> Result<(), IdentityError> {
        list.store(dir, |text| self.read_revocations(text))
    }

    /// Loads the revocation lists of the trusted CAs from `dir`. Each list has its own result, so a corrupt
    /// list does not hide the others.
    pub fn stored_revocations(&self, dir: &Path) -> Vec<Result<RevocationList, IdentityError>> {
        let read = |text: &str| self.read_revocations(text);
        let authorities = self.inner.trust.authority_ids();
        authorities.flat_map(|authority| revocation::read_all(dir, authority, read)).collect()
    }

    /// The id of our key.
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

    /// Our certificate, followed by any intermediate certificates.
    #[must_use]
    pub fn certificate_chain(&self) -> &[CertificateDer<'static>] {
        &self.inner.certified.cert
    }

    /// Whether we trust certificates issued by `authority`.
    #[must_use]
    pub fn trusts(&self, authority: &Authority) -> bool {
        let root = pem::certificates(authority.certificate_pem());
        root.first().is_some_and(|root| self.inner.authorities.contains(root))
    }

    /// The start of our certificate's validity period. Peers reject the certificate before this time.
    #[must_use]
    pub fn begins_at(&self) -> SystemTime {
        self.inner.validity.not_before
    }

    /// The expiry time of our certificate. Peers reject the certificate from then on.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.inner.validity.not_after
    }

    /// The latest expiry time among the trusted CAs. After this time, peers still accept the certificates
    /// that the CA has already issued, but the CA cannot issue certificates that are valid for longer.
    #[must_use]
    pub fn authority_expires_at(&self) -> SystemTime {
        self.inner.authority_not_after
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
            .sign(&[SIGNATURE_CONTEXT, message].concat())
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
        if self.revocations.revoke(&peer) { Err(CertificateRefused::Revoked) } else { Ok(peer) }
    }

    /// Like [`verify_peer`](Self::verify_peer), for a peer that requests a renewal: its certificate may have
    /// expired up to [`RETURN_LIFETIME`] ago. The certificates are DER-encoded.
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
    pub(crate) fn authorities(&self) -> &[CertificateDer<'static>] {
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

fn certificates(text: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let read = pem::certificates(text);
    if read.is_empty() { Err(IdentityError::Pem(what)) } else { Ok(read) }
}

pub(super) fn unix(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}
