//! The address of an HTTP server.

use std::{
    fmt,
    net::{IpAddr, UdpSocket},
    path::Path,
    str::FromStr,
};

use http::{Uri, uri::Authority};

/// The address of a server.
///
/// | | HTTP/1.1 | HTTP/2 |
/// |---|---|---|
/// | TCP | `http://HOST:PORT` | `h2c://HOST:PORT` |
/// | TLS | `https://HOST:PORT` | `h2://HOST:PORT` |
/// | A Unix socket | `http+unix:///PATH` | `h2c+unix:///PATH` |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    pub(crate) authority: Authority,
    pub(crate) is_http2: bool,
    pub(crate) transport: Transport,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    Tls,
    /// With the path of the socket.
    Unix(Box<str>),
}

/// The error for a string that is no [`ServerUrl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseUrlError {
    /// The scheme or the host is missing or unknown.
    #[error(
        "write http://HOST:PORT, https://HOST:PORT or http+unix:///PATH; for a server that speaks only HTTP/2, h2c://, \
         h2:// or h2c+unix://"
    )]
    Form,
    /// Not returned any more, since `https` is supported.
    #[error("the scheme https is not supported")]
    Tls,
    /// The port is invalid.
    #[error("the port must be a number from 1 to 65535")]
    Port,
    /// The URL has a user, a path, a query or a fragment.
    #[error("requests keep their own path and credentials, so write only http://HOST:PORT")]
    Extra,
}

impl ServerUrl {
    /// The host, without the brackets of an IPv6 address. For a Unix socket, `localhost`.
    #[must_use]
    pub fn host(&self) -> &str {
        self.authority.host().trim_matches(['[', ']'])
    }

    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.authority.port_u16().unwrap_or(if self.transport == Transport::Tls { 443 } else { 80 })
    }

    /// The path of the Unix socket, if the server has one.
    #[must_use]
    pub fn unix_path(&self) -> Option<&Path> {
        if let Transport::Unix(path) = &self.transport { Some(Path::new(&**path)) } else { None }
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
        let (scheme, rest) = text.split_once("://").ok_or(ParseUrlError::Form)?;
        let (is_http2, transport) = match &*scheme.to_ascii_lowercase() {
            "http" => (false, Transport::Tcp),
            "h2c" => (true, Transport::Tcp),
            "https" => (false, Transport::Tls),
            "h2" => (true, Transport::Tls),
            unix @ ("http+unix" | "h2c+unix") if rest.len() > 1 && rest.starts_with('/') => {
                let (authority, transport) =
                    (Authority::from_static("localhost"), Transport::Unix(rest.into()));
                return Ok(Self { authority, is_http2: unix == "h2c+unix", transport });
            }
            _ => return Err(ParseUrlError::Form),
        };
        let uri: Uri = text.to_ascii_lowercase().parse().map_err(|_no_url| ParseUrlError::Form)?;
        let authority =
            uri.authority().filter(|it| !it.host().is_empty()).ok_or(ParseUrlError::Form)?.clone();
        if uri.path() != "/" || text.contains(['@', '?', '#']) {
            return Err(ParseUrlError::Extra);
        }
        if authority.as_str() != authority.host() && authority.port_u16().is_none_or(|port| port == 0) {
            return Err(ParseUrlError::Port);
        }
        Ok(Self { authority, is_http2, transport })
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { authority, is_http2, transport } = self;
        let plain = if *is_http2 { "h2c" } else { "http" };
        match transport {
            Transport::Tcp => write!(f, "{plain}://{authority}"),
            Transport::Tls => write!(f, "{}://{authority}", if *is_http2 { "h2" } else { "https" }),
            Transport::Unix(path) => write!(f, "{plain}+unix://{path}"),
        }
    }
}
