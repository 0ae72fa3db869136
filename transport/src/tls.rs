//! Mutual TLS 1.3, verified by the mesh's rules instead of the Web PKI. Shared by sessions over QUIC and over
//! byte streams.
//!
//! - `admission`: lets a joining host, which has no certificate yet, prove possession of its key
//! - `join_verifier`: lets the joining host verify a node with its invitation
//! - `server_certificate`: certificates for clients that verify by the Web PKI
//! - `visitor`: optional client certificates, for custom protocols

mod admission;
mod join_verifier;
mod server_certificate;
mod visitor;

use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use rustls::{
    ClientConfig, DEFAULT_VERSIONS, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme, SupportedProtocolVersion,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    server::{
        NoServerSessionStorage, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::SingleCertAndKey,
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::anchor_from_trusted_cert;

use self::visitor::VisitorVerifier;
pub(crate) use self::{
    admission::{Admission, ProvenKey},
    join_verifier::{JoinSetup, joining},
    server_certificate::ServerCertificate,
};
use crate::{
    Credentials, NodeId, PeerIdentity,
    crypto::default_provider,
    handshake::{Refusal, verify_acceptor, verify_dialer},
};

/// The protocol's name and version in the handshake (ALPN).
pub(crate) const PROTOCOL: &[u8] = b"qmesh/1";
/// The ALPN name of the join protocol, with which hosts request a certificate.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"qmesh-join/1";

/// The TLS versions of sessions, and of all protocols that are selected by ALPN.
const MESH_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13];
/// The TLS versions of TCP ports for external clients. With the feature `websocket`, they include TLS 1.2,
/// the newest version that many reverse proxies offer to a backend by default.
static EXTERNAL_VERSIONS: &[&SupportedProtocolVersion] = DEFAULT_VERSIONS;

/// Builds the TLS configuration for each handshake. Every handshake has its own configuration, so that the
/// certificate check results (verdicts) of different handshakes cannot be mixed up.
pub(crate) struct Tls {
    /// Replaced when the certificate is renewed.
    credentials: RwLock<Credentials>,
    provider: Arc<CryptoProvider>,
}

/// The result of our certificate check, with the full reason. TLS itself keeps only an alert.
pub(crate) type Verdict = Arc<OnceLock<Result<PeerIdentity, Refusal>>>;

#[derive(Debug)]
struct MeshVerifier {
    credentials: Credentials,
    provider: Arc<CryptoProvider>,
    /// The id that the peer must have, if the dialer expects a specific node.
    expected: Option<NodeId>,
    verdict: Verdict,
}

/// The configuration for one handshake, and the slot for its verdict.
pub(crate) struct HandshakeSetup<C> {
    pub(crate) config: C,
    pub(crate) verdict: Verdict,
}

// === impl Tls ===

impl Tls {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials: RwLock::new(credentials), provider: Arc::new(default_provider()) }
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.read().clone()
    }

    /// Uses `credentials` for all later handshakes.
    pub(crate) fn renew(&self, credentials: Credentials) {
        *self.credentials.write() = credentials;
    }

    /// Builds the dialer's configuration for one handshake.
    pub(crate) fn dialer(
        &self,
        protocol: &[u8],
        expected: Option<NodeId>,
    ) -> Result<HandshakeSetup<ClientConfig>, Error> {
        let credentials = self.credentials();
        let verifier = self.verifier(&credentials, expected);
        let verdict = Arc::clone(&verifier.verdict);
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(MESH_VERSIONS)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(presented(&credentials));
        config.alpn_protocols = vec![protocol.to_vec()];
        config.enable_sni = false;
        // Disable resumption: a resumed session would skip the certificate check, and could outlive the
        // certificate.
        config.resumption = Resumption::disabled();
        Ok(HandshakeSetup { config, verdict })
    }

    /// Builds the acceptor's configuration for one handshake. With an `admission`, the peer may also be a
    /// joining host.
    pub(crate) fn acceptor(
        &self,
        admission: Option<&Arc<Admission>>,
    ) -> Result<HandshakeSetup<ServerConfig>, Error> {
        let credentials = self.credentials();
        let verifier = self.verifier(&credentials, None);
        let verdict = Arc::clone(&verifier.verdict);
        let mut config = match admission {
            None => self.server(verifier, presented(&credentials), MESH_VERSIONS)?,
            Some(admission) => {
                self.server(admission.verifier(verifier), admission.presented(&credentials), MESH_VERSIONS)?
            }
        };
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.alpn_protocols.extend(admission.map(|_| JOIN_PROTOCOL.to_vec()));
        Ok(HandshakeSetup { config, verdict })
    }

    /// Builds the acceptor's configuration for one connection of a custom protocol. The verdict stays empty
    /// if the client presents no certificate.
    pub(crate) fn visitor_acceptor(&self, protocol: &[u8]) -> Result<HandshakeSetup<ServerConfig>, Error> {
        self.acceptor_with(presented(&self.credentials()), Some(protocol))
    }

    /// Like [`visitor_acceptor`](Self::visitor_acceptor), but this side presents the given certificate.
    pub(crate) fn acceptor_with(
        &self,
        presented: Arc<SingleCertAndKey>,
        protocol: Option<&[u8]>,
    ) -> Result<HandshakeSetup<ServerConfig>, Error> {
        let verifier = self.verifier(&self.credentials(), None);
        let verdict = Arc::clone(&verifier.verdict);
        let versions = if protocol.is_some() { MESH_VERSIONS } else { EXTERNAL_VERSIONS };
        let mut config =
            self.server(Arc::new(VisitorVerifier { verifier, hints: Vec::new() }), presented, versions)?;
        config.alpn_protocols = protocol.map(<[u8]>::to_vec).into_iter().collect();
        Ok(HandshakeSetup { config, verdict })
    }

    /// Builds the acceptor's configuration for one HTTP client. If no certificate is given, this side
    /// presents its mesh certificate.
    pub(crate) fn web_acceptor(
        &self,
        certificate: Option<Arc<SingleCertAndKey>>,
    ) -> Result<HandshakeSetup<ServerConfig>, Error> {
        let credentials = self.credentials();
        let verifier = self.verifier(&credentials, None);
        let verdict = Arc::clone(&verifier.verdict);
        // Send our CAs as hints. Without them, a browser offers its user every certificate that it has,
        // although the mesh would reject those from other CAs.
        let anchors = credentials
            .authorities()
            .iter()
            .filter_map(|certificate| anchor_from_trusted_cert(certificate).ok());
        let hints = anchors.map(|anchor| DistinguishedName::in_sequence(&anchor.subject)).collect();
        let certificate = certificate.unwrap_or_else(|| presented(&credentials));
        let mut config =
            self.server(Arc::new(VisitorVerifier { verifier, hints }), certificate, EXTERNAL_VERSIONS)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(HandshakeSetup { config, verdict })
    }

    fn server(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
        presented: Arc<dyn ResolvesServerCert>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<ServerConfig, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(presented);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    fn verifier(&self, credentials: &Credentials, expected: Option<NodeId>) -> Arc<MeshVerifier> {
        let verdict = Verdict::default();
        let (credentials, provider) = (credentials.clone(), Arc::clone(&self.provider));
        Arc::new(MeshVerifier { credentials, provider, expected, verdict })
    }
}

/// The certificate and key that we present.
fn presented(credentials: &Credentials) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(Arc::clone(credentials.certified())))
}

// === impl MeshVerifier ===

impl MeshVerifier {
    fn record(&self, verdict: Result<PeerIdentity, Refusal>) -> Result<(), Error> {
        let tls_result =
            verdict.as_ref().map(|_peer| ()).map_err(|refusal| Error::InvalidCertificate(refusal.as_tls()));
        // TLS verifies the peer once per handshake, so the first verdict is the one that applied.
        self.verdict.get_or_init(|| verdict);
        tls_result
    }

    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn chain<'a>(
    end_entity: &CertificateDer<'a>,
    intermediates: &[CertificateDer<'a>],
) -> Vec<CertificateDer<'a>> {
    [std::slice::from_ref(end_entity), intermediates].concat()
}

fn only_tls13() -> Error {
    Error::General("only TLS 1.3 is supported".to_owned())
}

impl ServerCertVerifier for MeshVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.record(verify_acceptor(
            &self.credentials,
            &chain(end_entity, intermediates),
            self.expected,
            now,
        ))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

impl ClientCertVerifier for MeshVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.record(verify_dialer(&self.credentials, &chain(end_entity, intermediates), now))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}
