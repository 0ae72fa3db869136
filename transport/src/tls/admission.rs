//! How hosts that have no certificate yet are admitted: the protocol `qmesh-join/1` on the port of
//! the mesh, here over QUIC.
//!
//! ```text
//! new host                                               node
//!   |--- ClientHello, ALPN qmesh-join/1 alone ------------>|
//!   |<-- the node's certificates, and the authority's -----|
//!   |    compares the authority with the token             |
//!   |--- a certificate that its new key has signed ------->|   proves that it has the key
//!   |<-- one byte on a unidirectional stream --------------|
//!   |--- the request, on one bidirectional stream -------->|
//!   |<-- the answer, and the end of the connection --------|
//! ```
//!
//! A node whose certificate has expired comes here, too. It presents that certificate, and its request
//! is empty.
//!
//! A peer that offers `qmesh/1` is judged as ever, whatever else it offers. A new host gets
//! no session: one request of a few bytes is read, and nothing else.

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

/// One handshake, as far as the peer may be a new host.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    is_newcomer: AtomicBool,
    /// What the host has proven.
    proven: OnceLock<Proven>,
}

/// The key of a host, and the certificates that it presents for the key.
#[derive(Debug)]
pub(crate) struct Proven {
    public_key: Vec<u8>,
    certificates: Vec<Vec<u8>>,
}

/// Presents the authority's certificate, too, to a host that does not have it.
#[derive(Debug)]
struct Presented {
    admission: Arc<Admission>,
    to_members: Arc<CertifiedKey>,
    to_newcomers: Arc<CertifiedKey>,
}

/// Lets a new host prove its key, and leaves every other peer to the usual check.
#[derive(Debug)]
struct AdmissionVerifier<V> {
    admission: Arc<Admission>,
    members: Arc<V>,
}

// === impl Admission ===

impl Admission {
    /// What this side presents in the handshake.
    pub(crate) fn presented(self: &Arc<Self>, credentials: &Credentials) -> Arc<dyn ResolvesServerCert> {
        let member = credentials.certified();
        let chain = [&member.cert[..], credentials.authorities()].concat();
        let to_newcomers = Arc::new(CertifiedKey::new(chain, Arc::clone(&member.key)));
        Arc::new(Presented { admission: Arc::clone(self), to_members: Arc::clone(member), to_newcomers })
    }

    /// Checks new hosts here, and other peers by `members`.
    pub(crate) fn verifier(
        self: &Arc<Self>,
        members: Arc<impl ClientCertVerifier + 'static>,
    ) -> Arc<dyn ClientCertVerifier> {
        Arc::new(AdmissionVerifier { admission: Arc::clone(self), members })
    }

    /// What the new host has proven, if the handshake was that of one: it agreed on `protocol`.
    pub(crate) fn newcomer(&self, protocol: Option<&[u8]>) -> Option<&Proven> {
        self.proven.get().filter(|_| protocol == Some(JOIN_PROTOCOL))
    }
}

// === impl Proven ===

impl Proven {
    /// The request in these bytes, unless it is for a key that the host has not proven.
    pub(crate) fn request(&self, bytes: &[u8]) -> Option<CertificateRequest> {
        if bytes.is_empty() {
            return Some(CertificateRequest::Again(self.certificates.clone()));
        }
        let request = JoinRequest::decode(bytes).filter(|request| request.is_for(&self.public_key));
        request.map(CertificateRequest::New)
    }
}

// === impl Presented, AdmissionVerifier ===

impl ResolvesServerCert for Presented {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offers = |protocol: &[u8]| hello.alpn().into_iter().flatten().any(|offered| offered == protocol);
        // This agrees with the choice of TLS, which prefers `PROTOCOL`. A peer may be asked for a
        // second hello, and then the second one counts.
        let is_newcomer = offers(JOIN_PROTOCOL) && !offers(PROTOCOL);
        self.admission.is_newcomer.store(is_newcomer, Relaxed);
        Some(Arc::clone(if is_newcomer { &self.to_newcomers } else { &self.to_members }))
    }
}

impl<V: ClientCertVerifier> ClientCertVerifier for AdmissionVerifier<V> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.members.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.admission.is_newcomer.load(Relaxed) {
            return self.members.verify_client_cert(end_entity, intermediates, now);
        }
        // The certificates are judged with the request. TLS checks that the peer has the private key.
        let refused =
            |refused: CertificateRefused| Error::InvalidCertificate(Refusal::from(refused).as_tls());
        let public_key = public_key(end_entity).map_err(refused)?;
        let certificates = chain(end_entity, intermediates).iter().map(|der| der.to_vec()).collect();
        self.admission.proven.get_or_init(|| Proven { public_key, certificates });
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.members.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.members.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.members.supported_verify_schemes()
    }
}
