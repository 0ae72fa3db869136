//! The outer TLS of `wss`, verified with the Web PKI.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    version::{TLS12, TLS13},
};

use super::WebCertificate;
use crate::{crypto::default_provider, identity::pem_certificates, tls::ServerCertificate};

/// The ALPN protocol inside the outer TLS.
pub(super) const PROTOCOL: &[u8] = b"http/1.1";

/// Builds a client configuration that requests `protocol`. It trusts the PEM `authorities` if given, and the
/// public root certificates otherwise.
pub(crate) fn client(authorities: Option<&str>, protocol: &[u8]) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    match authorities {
        Some(pem) => {
            for certificate in pem_certificates(pem) {
                roots.add(certificate)?;
            }
        }
        None => roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
    }
    client_with_roots(roots, protocol)
}

/// Builds a client configuration that requests `protocol`, and trusts `roots`.
pub(crate) fn client_with_roots(
    roots: RootCertStore,
    protocol: &[u8],
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut tls = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        // Allow TLS 1.2 as well, because some web proxies do not support TLS 1.3.
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = vec![protocol.to_vec()];
    tls.resumption = Resumption::disabled();
    Ok(Arc::new(tls))
}

/// Builds the configuration of a listener that terminates the TLS of `wss` itself.
pub(super) fn server(certificate: &WebCertificate) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut presented = ServerCertificate::from_pem(certificate.chain(), certificate.key())
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    if let Some([chain, key]) = certificate.files().cloned() {
        presented = presented.reloaded_from(chain, key);
    }
    let mut tls = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(presented));
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Arc::new(tls))
}
