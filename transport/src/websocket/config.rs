//! The settings of `ws` and `wss`: the proxy, and the certificates of the outer TLS.

use std::{fmt, path::PathBuf};

use crate::{
    ConfigError,
    identity::{pem_certificates, pem_private_key},
    websocket::{HttpProxy, authority_file::AuthorityFile},
};

/// The settings of sessions over WebSocket (`ws` and `wss`).
///
/// The outer TLS of `wss` is ordinary web TLS, which proxies and load balancers expect and may terminate.
/// Inside it, both nodes authenticate with their mesh certificates, as on any other path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WebConfig {
    /// The HTTP proxy through which `ws` and `wss` are dialled (default: none), for every address
    /// including loopback. Its [exceptions](HttpProxy::except) are ignored. No environment variable is
    /// read.
    pub proxy: Option<HttpProxy>,
    /// Without a `proxy`, `wss` is dialled through this one first, and directly if that fails (default:
    /// none). It suits a proxy that is set for the whole host, such as `HTTPS_PROXY`. Loopback and its
    /// exceptions bypass it.
    pub preferred_proxy: Option<HttpProxy>,
    /// The CA certificates, as PEM, used to verify the web servers of `wss` addresses. Default: Mozilla's
    /// public root certificates.
    pub authorities: Option<String>,
    /// The certificate with which a byte stream listener terminates the TLS of `wss` itself. Default: none,
    /// in which case a web server in front of the listener can terminate it.
    pub certificate: Option<WebCertificate>,
    pub(super) authority_file: Option<AuthorityFile>,
}

/// A web server certificate and its key.
#[derive(Clone, PartialEq, Eq)]
pub struct WebCertificate {
    chain: String,
    key: String,
    /// The files from which the chain and the key are reloaded.
    files: Option<[PathBuf; 2]>,
}

// === impl WebConfig, WebCertificate ===

impl WebConfig {
    /// Makes each dial reload [`authorities`](Self::authorities) from this PEM file. While the file is
    /// invalid, a warning is logged once, and the last valid certificates stay in use.
    pub fn reload_authorities_from(&mut self, path: impl Into<PathBuf>) {
        self.authority_file = AuthorityFile::new(path.into());
    }

    /// Checks that the certificates can be parsed.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let are_certificates = |pem: &String| !pem_certificates(pem).is_empty();
        ConfigError::check(
            self.authorities.as_ref().is_none_or(are_certificates),
            "web.authorities",
            "must be certificates as PEM",
        )?;
        let Some(WebCertificate { chain, key, .. }) = &self.certificate else { return Ok(()) };
        ConfigError::check(are_certificates(chain), "web.certificate", "must be certificates as PEM")?;
        let has_key = pem_private_key(key).is_some();
        ConfigError::check(has_key, "web.certificate", "must have a private key as PEM")
    }
}

impl WebCertificate {
    /// Creates a web certificate from a PEM certificate (followed by any intermediate certificates) and its
    /// PEM private key.
    pub fn from_pem(chain: impl Into<String>, key: impl Into<String>) -> Self {
        Self { chain: chain.into(), key: key.into(), files: None }
    }

    /// Makes listeners reload the certificate and its key from these PEM files. A handshake rereads them at
    /// most once per second. While they are invalid, the listener warns and keeps its last certificate.
    #[must_use]
    pub fn reloaded_from(self, chain: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { files: Some([chain.into(), key.into()]), ..self }
    }

    pub(super) const fn files(&self) -> Option<&[PathBuf; 2]> {
        self.files.as_ref()
    }

    pub(super) fn chain(&self) -> &str {
        &self.chain
    }

    pub(super) fn key(&self) -> &str {
        &self.key
    }
}

impl fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebCertificate")
    }
}
