//! Admits joining hosts, which have no certificate yet, with the protocol `qmesh-join/1` on the mesh port.
//! Over QUIC, the exchange is:
//!
//! ```text
//! joining host                                           node
//!   |--- ClientHello, ALPN qmesh-join/1 alone ------------>|
//!   |<-- the node's certificates, and the authority's -----|
//!   |    checks the CA against the token                   |
//!   |--- a self-signed certificate for its new key ------->|   proves that it has the key
//!   |<-- one byte on a unidirectional stream --------------|
//!   |--- the request, on one bidirectional stream -------->|
//!   |<-- the answer, and the end of the connection --------|
//! ```
//!
//! A node whose certificate has expired uses this protocol too. It presents the expired certificate, and
//! sends an empty request.
//!
//! A peer that offers `qmesh/1` always gets the normal verification, even if it also offers other protocols.
//! A joining host gets no session: the node reads one small request from it, and nothing else.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::{JOIN_PROTOCOL, PROTOCOL, chain};
use crate::{
    CertificateRefused, Credentials, JoinRequest, handshake::Refusal, identity::public_key,
    join::CertificateRequest,
};

/// The state of one handshake in which the peer may be a joining host.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    is_joining_host: AtomicBool,
    /// The key and certificates that the joining host presented.
    proven_key: OnceLock<ProvenKey>,
}

/// A joining host's key, and the certificates that it presented for that key.
#[derive(Debug)]
pub(crate) struct ProvenKey {
    public_key: Vec<u8>,
    certificates: Vec<Vec<u8>>,
}

/// Adds the CA certificate to the chain presented to a joining host, which does not have it yet.
#[derive(Debug)]
struct AdmissionCertResolver {
    admission: Arc<Admission>,
    member_chain: Arc<CertifiedKey>,
    joining_host_chain: Arc<CertifiedKey>,
}

/// Lets a joining host prove possession of its key, and applies the normal verification to all other peers.
#[derive(Debug)]
struct AdmissionVerifier<V> {
    admission: Arc<Admission>,
    member_verifier: Arc<V>,
}

// === impl Admission ===

impl Admission {
    /// Returns the resolver for the certificates that this side presents.
    pub(crate) fn presented(self: &Arc<Self>, credentials: &Credentials) -> Arc<dyn ResolvesServerCert> {
        let member = credentials.certified();
        let chain = [&member.cert[..], credentials.authorities()].concat();
        let joining_host_chain = Arc::new(CertifiedKey::new(chain, Arc::clone(&member.key)));
        Arc::new(AdmissionCertResolver {
            admission: Arc::clone(self),
            member_chain: Arc::clone(member),
            joining_host_chain,
        })
    }

    /// Returns a verifier that handles joining hosts itself, and delegates other peers to `member_verifier`.
    pub(crate) fn verifier(
        self: &Arc<Self>,
        member_verifier: Arc<impl ClientCertVerifier + 'static>,
    ) -> Arc<dyn ClientCertVerifier> {
        Arc::new(AdmissionVerifier { admission: Arc::clone(self), member_verifier })
    }

    /// Returns the joining host's key and certificates, if the negotiated `protocol` is the join protocol.
    pub(crate) fn newcomer(&self, protocol: Option<&[u8]>) -> Option<&ProvenKey> {
        self.proven_key.get().filter(|_| protocol == Some(JOIN_PROTOCOL))
    }
}

// === impl ProvenKey ===

impl ProvenKey {
    /// Decodes a request. Returns `None` if it is invalid, or is for a key that the host has not proven to
    /// own.
    pub(crate) fn request(&self, bytes: &[u8]) -> Option<CertificateRequest> {
        if bytes.is_empty() {
            // An empty request asks to renew the certificate that the host presented.
            return Some(CertificateRequest::Again(self.certificates.clone()));
        }
        let request = JoinRequest::decode(bytes).filter(|request| request.is_for(&self.public_key));
        request.map(CertificateRequest::New)
    }
}

// === impl AdmissionCertResolver, AdmissionVerifier ===

impl ResolvesServerCert for AdmissionCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offers = |protocol: &[u8]| hello.alpn().into_iter().flatten().any(|offered| offered == protocol);
        // A peer that offers both protocols is not a joining host, because the ALPN negotiation prefers
        // `PROTOCOL`. After a HelloRetryRequest, the second ClientHello decides.
        let is_joining_host = offers(JOIN_PROTOCOL) && !offers(PROTOCOL);
        self.admission.is_joining_host.store(is_joining_host, Relaxed);
        Some(Arc::clone(if is_joining_host { &self.joining_host_chain } else { &self.member_chain }))
    }
}

impl<V: ClientCertVerifier> ClientCertVerifier for AdmissionVerifier<V> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.member_verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.admission.is_joining_host.load(Relaxed) {
            return self.member_verifier.verify_client_cert(end_entity, intermediates, now);
        }
        // Accept any certificates here: they are verified later, with the request. TLS checks that the peer
        // has the private key.
        let refused =
            |refused: CertificateRefused| Error::InvalidCertificate(Refusal::from(refused).as_tls());
        let public_key = public_key(end_entity).map_err(refused)?;
        let certificates = chain(end_entity, intermediates).iter().map(|der| der.to_vec()).collect();
        self.admission.proven_key.get_or_init(|| ProvenKey { public_key, certificates });
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.member_verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.member_verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.member_verifier.supported_verify_schemes()
    }
}
