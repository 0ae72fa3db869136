//! Lenient address parsing, with errors that suggest a correction.

use std::{net::Ipv6Addr, str::FromStr};

use super::{Address, WS_PORT, WSS_PORT};

/// An error from parsing an address. The message describes the problem and suggests the closest valid
/// address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an address: {problem}; write for example {example}")]
pub struct ParseAddressError {
    text: String,
    problem: &'static str,
    pub(super) example: Address,
}

/// The schemes whose addresses start with a host.
#[derive(Clone, Copy)]
enum HostScheme {
    Quic,
    Tcp,
    Ws,
    Wss,
}

const HOST_SCHEMES: [(&str, HostScheme); 4] = [
    ("quic:", HostScheme::Quic),
    ("tcp:", HostScheme::Tcp),
    ("ws:", HostScheme::Ws),
    ("wss:", HostScheme::Wss),
];
/// The port used in a suggested address if the input has none.
const EXAMPLE_PORT: u16 = 4433;
/// The path used in a suggested address if the input has none.
const EXAMPLE_PATH: &str = "/run/qmesh.sock";

/// An address split into its scheme and its location: the host, port and path that follow the scheme.
struct SchemeAndLocation<'a> {
    scheme: HostScheme,
    location: &'a str,
}

/// The problem with a Unix socket path, and a valid address to suggest.
struct BadSocketPath {
    problem: &'static str,
    example: Address,
}

/// A host and its unparsed port.
struct HostAndPort<'a> {
    host: &'a str,
    port: Option<&'a str>,
}

// === impl Address ===

impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Self, ParseAddressError> {
        let input = text.trim_start();
        if let Some(name) = strip_prefix(input, "memory://") {
            let parse_error = || parse_error(text, "it has no name", Self::memory("lobby"));
            return if name.is_empty() { Err(parse_error()) } else { Ok(Self::memory(name)) };
        }
        let input = input.trim_end();
        if let Some(name) = strip_prefix(input, "relay://").filter(|name| crate::is_name(name)) {
            return Ok(Self::Relay(name.to_owned()));
        }
        // If only a port follows, `unix` or `stdio` is a host name and not a scheme, as in `unix:4433`.
        let after_prefix = |scheme| strip_prefix(input, scheme).filter(|rest| rest.parse::<u16>().is_err());
        if let Some(path) = after_prefix("unix:") {
            return unix(path)
                .map_err(|BadSocketPath { problem, example }| parse_error(text, problem, example));
        }
        if let Some(rest) = after_prefix("stdio:") {
            let parse_error = || parse_error(text, "nothing may follow this scheme", Self::Stdio);
            return if rest.trim_matches('/').is_empty() { Ok(Self::Stdio) } else { Err(parse_error()) };
        }
        let Some(SchemeAndLocation { scheme, location }) = HostScheme::split_off(input) else {
            let location = input.split_once("://").map_or(input, |(_, location)| location);
            let problem = "its scheme is not quic, tcp, unix, ws, wss, stdio or memory";
            return Err(parse_error(text, problem, HostScheme::Quic.suggest(location)));
        };
        let end = location.find(['/', '?']).unwrap_or(location.len());
        let (location, path) = location.split_at(end);
        let parsed = scheme.parse_address(location, path);
        parsed.map_err(|problem| parse_error(text, problem, scheme.suggest(location)))
    }
}

// === impl HostScheme ===

impl HostScheme {
    /// Splits off the scheme, which defaults to QUIC. Returns `None` if the scheme is unknown.
    fn split_off(input: &str) -> Option<SchemeAndLocation<'_>> {
        for (name, scheme) in HOST_SCHEMES {
            let Some(rest) = strip_prefix(input, name) else { continue };
            if let Some(location) = rest.strip_prefix("//") {
                return Some(SchemeAndLocation { scheme, location });
            }
            // Accept a scheme without its slashes, as in `quic:127.0.0.1:4433`. In `quic:4433`, however,
            // `quic` is the host.
            if rest.contains(':') {
                return Some(SchemeAndLocation { scheme, location: rest });
            }
        }
        if input.contains("://") {
            None
        } else {
            Some(SchemeAndLocation { scheme: Self::Quic, location: input })
        }
    }

    fn parse_address(self, location: &str, path: &str) -> Result<Address, &'static str> {
        let HostAndPort { host, port } = host_and_port(location)?;
        let port = port.filter(|port| !port.is_empty());
        let port = port.map(|port| port.parse().map_err(|_no_number| "its port is not a number up to 65535"));
        let missing = if location.parse::<u16>().is_ok() { "it has no host" } else { "it has no port" };
        let port = port.transpose()?.or_else(|| self.default_port()).ok_or(missing)?;
        let path = match self {
            Self::Quic | Self::Tcp if !["", "/"].contains(&path) => return Err("it has a path"),
            Self::Ws | Self::Wss if !is_url_path(path) => {
                return Err("its path has characters that a URL cannot have: write them as %20");
            }
            _ => path,
        };
        Ok(self.address(host, port, path))
    }

    /// The default port of this scheme, if it has one.
    const fn default_port(self) -> Option<u16> {
        match self {
            Self::Quic | Self::Tcp => None,
            Self::Ws => Some(WS_PORT),
            Self::Wss => Some(WSS_PORT),
        }
    }

    fn address(self, host: &str, port: u16, path: &str) -> Address {
        let host = host.to_owned();
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        match self {
            Self::Quic => Address::Quic { host, port },
            Self::Tcp => Address::Tcp { host, port },
            Self::Ws => Address::Ws { host, port, path },
            Self::Wss => Address::Wss { host, port, path },
        }
    }

    /// The closest valid address to `location`, for error messages.
    fn suggest(self, location: &str) -> Address {
        let location = location.split('/').next().unwrap_or_default().replace(['[', ']'], "");
        let is_v6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match location.rsplit_once(':') {
            Some((host, port)) if is_v6(host) => (host, port),
            _ if is_v6(&location) => (location.as_str(), ""),
            _ => location.split_once(':').unwrap_or((&location, "")),
        };
        let (host, port) = match host.parse::<u16>() {
            Ok(_) if port.is_empty() => ("127.0.0.1", host),
            _ if host.is_empty() => ("127.0.0.1", port),
            _ if is_host(host) => (host, port),
            _ => ("10.0.0.5", ""),
        };
        let port = port.parse().ok().or_else(|| self.default_port()).unwrap_or(EXAMPLE_PORT);
        self.address(host, port, "/")
    }
}

// === reading ===

fn parse_error(text: &str, problem: &'static str, example: Address) -> ParseAddressError {
    ParseAddressError { text: text.to_owned(), problem, example }
}

/// Returns the text after `prefix`, which is matched case-insensitively (ASCII only).
fn strip_prefix<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (head, rest) = text.split_at_checked(prefix.len())?;
    head.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Parses the text after `unix:`. The two slashes before the path are optional.
fn unix(rest: &str) -> Result<Address, BadSocketPath> {
    let path = rest.strip_prefix("//").unwrap_or(rest);
    let path = path.trim_end_matches(|c: char| c == '/' || c.is_whitespace());
    if path.is_empty() {
        return Err(BadSocketPath { problem: "it has no path", example: Address::unix(EXAMPLE_PATH) });
    }
    if path.contains(char::is_control) {
        return Err(BadSocketPath {
            problem: "its path has a control character",
            example: Address::unix(EXAMPLE_PATH),
        });
    }
    if !path.starts_with('/') {
        let absolute = format!("/{}", path.trim_start_matches("./"));
        return Err(BadSocketPath { problem: "its path is not absolute", example: Address::unix(absolute) });
    }
    Ok(Address::unix(path))
}

/// Splits a host from its port, if there is one.
fn host_and_port(location: &str) -> Result<HostAndPort<'_>, &'static str> {
    let (host, port) = match location.strip_prefix('[') {
        Some(inner) => {
            let (host, after_bracket) = inner.split_once(']').ok_or("its bracket is not closed")?;
            (host, after_bracket.strip_prefix(':'))
        }
        None if location.matches(':').count() > 1 => return Err("an IPv6 address needs brackets"),
        None => location.split_once(':').map_or((location, None), |(host, port)| (host, Some(port))),
    };
    if host.is_empty() {
        return Err("it has no host");
    }
    if !is_host(host) {
        return Err("its host is not an IP address or a DNS name");
    }
    Ok(HostAndPort { host, port })
}

fn is_host(text: &str) -> bool {
    let is_legal = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%');
    !text.is_empty() && text.chars().all(is_legal)
}

fn is_url_path(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_graphic() && c != '#')
}
