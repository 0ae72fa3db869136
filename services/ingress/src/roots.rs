//! The root certificates by which a node verifies servers outside the mesh.

use std::io;

use qmesh::outside::WebConnector;

/// Creates a connector that asks for `protocol`, and trusts the PEM certificates in `authorities`, or else the system's.
///
/// # Errors
/// `authorities` has no certificate.
pub fn web_connector(authorities: Option<&str>, protocol: &str) -> io::Result<WebConnector> {
    if authorities.is_none() {
        let system = rustls_native_certs::load_native_certs();
        for error in &system.errors {
            tracing::warn!(target: "qmesh::callers", %error, "a system root certificate cannot be read");
        }
        if !system.certs.is_empty() {
            return WebConnector::with_roots(&system.certs, protocol);
        }
    }
    // Minimal container images have no root certificates. The connector then uses Mozilla's.
    WebConnector::new(authorities, protocol)
}
