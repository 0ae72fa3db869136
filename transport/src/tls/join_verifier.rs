//! Lets a joining host verify a node of the mesh, using the CA fingerprint in its invitation.

use std::sync::{Arc, OnceLock};

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    sign::SingleCertAndKey,
    version::TLS13,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{JOIN_PROTOCOL, Verdict, chain, only_tls13};
use crate::{Invitation, PrivateKey, crypto::default_provider, handshake::Refusal};

/// The TLS configuration for a joining host's handshake, and its verifier.
pub(crate) struct JoinSetup {
    pub(crate) config: ClientConfig,
    pub(crate) verifier: Arc<JoinVerifier>,
}

/// Builds the TLS configuration and verifier for a host that requests a certificate for `key`.
pub(crate) fn joining(invitation: &Invitation, key: &PrivateKey) -> Result<JoinSetup, Error> {
    let self_signed = key.self_signed().map_err(|error| Error::General(error.to_string()))?;
    let verifier = Arc::new(JoinVerifier {
        invitation: invitation.clone(),
        provider: Arc::new(default_provider()),
        verdict: Verdict::default(),
        authority: OnceLock::new(),
    });
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&verifier.provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<JoinVerifier>::clone(&verifier))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(self_signed)));
    config.alpn_protocols = vec![JOIN_PROTOCOL.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(JoinSetup { config, verifier })
}

/// Verifies that a node belongs to the mesh, using the CA fingerprint in the invitation.
#[derive(Debug)]
pub(crate) struct JoinVerifier {
    invitation: Invitation,
    provider: Arc<CryptoProvider>,
    /// The reason for rejecting the node, if it was rejected.
    verdict: Verdict,
    authority: OnceLock<CertificateDer<'static>>,
}

// === impl JoinVerifier ===

impl JoinVerifier {
    /// The reason for rejecting the node, if it was rejected.
    pub(crate) const fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// The root CA certificate, once a node has proven that it belongs to the mesh.
    pub(crate) fn authority(&self) -> Option<CertificateDer<'static>> {
        self.authority.get().cloned()
    }
}

impl ServerCertVerifier for JoinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.invitation.verify_node(&chain(end_entity, intermediates), now) {
            Ok(authority) => {
                self.authority.get_or_init(|| authority);
                Ok(ServerCertVerified::assertion())
            }
            Err(refused) => {
                let refusal = Refusal::from(refused);
                let error = Error::InvalidCertificate(refusal.as_tls());
                self.verdict.get_or_init(|| Err(refusal));
                Err(error)
            }
        }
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
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
