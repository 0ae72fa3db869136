//! The address of an HTTP server.

use std::{
    fmt,
    net::{IpAddr, UdpSocket},
    str::FromStr,
};

use http::{Uri, uri::Authority};

/// The address of a server: `http://HOST:PORT` for HTTP/1.1, or `h2c://HOST:PORT` for HTTP/2 with prior knowledge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    pub(crate) authority: Authority,
    pub(crate) is_http2: bool,
}

/// The error for a string that is no [`ServerUrl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseUrlError {
    /// The scheme or the host is missing or unknown.
    #[error("write http://HOST:PORT, or h2c://HOST:PORT for a server that speaks only HTTP/2")]
    Form,
    /// The scheme is `https`.
    #[error(
        "the mesh adds TLS itself: let the server listen on loopback without TLS, or tunnel it as tcp://HOST:PORT"
    )]
    Tls,
    /// The port is invalid.
    #[error("the port must be a number from 1 to 65535")]
    Port,
    /// The URL has a user, a path, a query or a fragment.
    #[error("requests keep their own path and credentials, so write only http://HOST:PORT")]
    Extra,
}

impl ServerUrl {
    /// The host, without the brackets of an IPv6 address.
    #[must_use]
    pub fn host(&self) -> &str {
        self.authority.host().trim_matches(['[', ']'])
    }

    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.authority.port_u16().unwrap_or(80)
    }

    /// Whether the host is `localhost`, or an address that this host can bind.
    pub(crate) fn is_local(&self) -> bool {
        let is_own = |ip: IpAddr| ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok();
        self.host().eq_ignore_ascii_case("localhost") || self.host().parse().is_ok_and(is_own)
    }
}

impl FromStr for ServerUrl {
    type Err = ParseUrlError;

    fn from_str(text: &str) -> Result<Self, ParseUrlError> {
        let uri: Uri = text.to_ascii_lowercase().parse().map_err(|_no_url| ParseUrlError::Form)?;
        let is_http2 = match uri.scheme_str() {
            Some("http") => false,
            Some("h2c") => true,
            Some("https") => return Err(ParseUrlError::Tls),
            _ => return Err(ParseUrlError::Form),
        };
        let authority =
            uri.authority().filter(|it| !it.host().is_empty()).ok_or(ParseUrlError::Form)?.clone();
        if uri.path() != "/" || text.contains(['@', '?', '#']) {
            return Err(ParseUrlError::Extra);
        }
        if authority.as_str() != authority.host() && authority.port_u16().is_none_or(|port| port == 0) {
            return Err(ParseUrlError::Port);
        }
        Ok(Self { authority, is_http2 })
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_http2 { "h2c" } else { "http" }, self.authority)
    }
}
