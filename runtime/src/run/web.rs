//! Settings for `ws` and `wss`: the HTTP proxy and web certificates.

use std::{env, path::PathBuf};

use clap::Args;
use qmesh_transport::{HttpProxy, ParseProxyError, WebCertificate, WebConfig};

use crate::{files, run::parse::paths};

/// A node's WebSocket settings.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "WebSocket")]
pub(super) struct WebArgs {
    /// The HTTP proxy through which this node dials ws:// and wss:// addresses, for example
    /// http://10.0.0.1:3128 (default: wss:// tries HTTPS_PROXY, then a direct connection). Loopback and the
    /// hosts in NO_PROXY bypass only HTTPS_PROXY.
    #[arg(long, value_name = "URL")]
    web_proxy: Option<HttpProxy>,
    /// A PEM file with the CAs to trust for the web servers of wss:// addresses (default: the public CAs).
    #[arg(long, value_name = "FILE", value_parser = parse_pem_file)]
    web_authority: Option<Pem>,
    /// A PEM file with a web server certificate, and optionally its key. With it, the node serves wss on its
    /// listen addresses.
    #[arg(long, value_name = "FILE", value_parser = parse_pem_file)]
    web_cert: Option<Pem>,
    /// A PEM file with the private key of that certificate.
    #[arg(long, value_name = "FILE", value_parser = parse_pem_file, requires = "web_cert")]
    web_key: Option<Pem>,
}

/// The contents and the path of a PEM file.
#[derive(Clone)]
struct Pem(String, PathBuf);

/// Reads a PEM file. This runs while the flags are parsed, so that a read error names the flag.
fn parse_pem_file(typed: &str) -> Result<Pem, String> {
    let path = paths::trimmed(typed.into());
    files::read_text(path.as_ref(), files::BYTES_MAX)
        .map(|text| Pem(text, path.into()))
        .map_err(|error| format!("the file cannot be read: {error}"))
}

/// Returns the proxy in `HTTPS_PROXY`, with the exceptions in `NO_PROXY`.
///
/// # Errors
/// The variable is not the address of an HTTP proxy.
pub fn https_proxy() -> Result<Option<HttpProxy>, ParseProxyError> {
    let with_exceptions = |proxy: HttpProxy| proxy.except(&variable("NO_PROXY").unwrap_or_default());
    variable("HTTPS_PROXY").map(|address| address.parse().map(with_exceptions)).transpose()
}

/// Reads a proxy variable. As in curl, the name in lower case takes precedence.
fn variable(name: &str) -> Option<String> {
    let value = |name: &str| env::var(name).ok().filter(|value| !value.trim().is_empty());
    value(&name.to_ascii_lowercase()).or_else(|| value(name))
}

// === impl WebArgs, Pem ===

impl WebArgs {
    pub(super) fn config(&self) -> WebConfig {
        let mut config = WebConfig::default();
        config.proxy.clone_from(&self.web_proxy);
        // The variable is often meant for other programs, and most nodes never dial `wss`, so do not warn.
        config.preferred_proxy = https_proxy().unwrap_or_else(|error| {
            tracing::debug!(target: "qmesh::run", %error, "HTTPS_PROXY is ignored");
            None
        });
        if let Some(Pem(authorities, path)) = &self.web_authority {
            config.authorities = Some(authorities.clone());
            config.reload_authorities_from(path);
        }
        config.certificate = self.web_cert.as_ref().map(|certificate| {
            let key = self.web_key.as_ref().unwrap_or(certificate);
            WebCertificate::from_pem(&*certificate.0, &*key.0).reloaded_from(&certificate.1, &key.1)
        });
        config
    }
}

/// Omits the contents, which may include a private key.
impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pem({} bytes)", self.0.len())
    }
}
