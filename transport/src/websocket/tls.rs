//! The outer TLS of `wss`, verified with the Web PKI.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    version::{TLS12, TLS13},
};

use super::WebCertificate;
use crate::{
    crypto::default_provider,
    identity::{pem_certificates, pem_private_key},
};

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
    let key = pem_private_key(certificate.key())
        .ok_or_else(|| rustls::Error::General("the private key cannot be read".to_owned()))?;
    let mut tls = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_no_client_auth()
        .with_single_cert(pem_certificates(certificate.chain()), key)?;
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Arc::new(tls))
}
