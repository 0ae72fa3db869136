//! HTTP proxies: parsing their addresses, and tunnelling through them with `CONNECT`.

use std::{fmt, io, net::IpAddr, str::FromStr};

use bytes::BytesMut;
use data_encoding::BASE64;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    Address,
    sniff::{ByteStream, Rewound},
};

/// Maximum size of a proxy's response, excluding data from the server behind it. A longer response fails the
/// dial.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// An HTTP proxy, written `http://host:port` or `http://user:password@host:port`. The user name and password
/// may be percent-encoded, as in `%40`.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpProxy {
    host: String,
    port: u16,
    /// The user name and password, separated by a colon.
    user: Option<String>,
    /// The entries of a `NO_PROXY` list, in lower case.
    exceptions: Vec<String>,
}

/// An error from parsing the address of an HTTP proxy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not an HTTP proxy: {0}; write for example http://10.0.0.1:3128")]
pub struct ParseProxyError(&'static str);

// === impl HttpProxy ===

impl HttpProxy {
    /// Adds hosts that bypass the proxy, as a list in the format of `NO_PROXY`. Commas or spaces separate the
    /// entries. An entry is a domain, which includes its subdomains, an IP address, a network such as
    /// `10.0.0.0/8`, or `*`. A domain or an address may have a port.
    #[must_use]
    pub fn except(mut self, list: &str) -> Self {
        let entries = list.split([',', ' ']).filter(|entry| !entry.is_empty());
        self.exceptions.extend(entries.map(str::to_ascii_lowercase));
        self
    }

    /// Whether this host name or IP address is neither loopback nor an [exception](Self::except).
    #[must_use]
    pub fn applies_to(&self, host: &str, port: u16) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let ip = host.parse().ok().map(|ip: IpAddr| ip.to_canonical());
        let is_loopback = ip.map_or_else(|| is_in_domain(&host, "localhost"), |ip| ip.is_loopback());
        let covers = |entry: &String| {
            let entry = without_port(entry, port);
            entry == "*" || ip.map_or_else(|| is_in_domain(&host, entry), |ip| is_in_network(ip, entry))
        };
        !is_loopback && !self.exceptions.iter().any(covers)
    }

    pub(crate) fn host_and_port(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    pub(super) fn address(&self) -> Address {
        Address::Tcp { host: self.host.clone(), port: self.port }
    }

    /// Asks the proxy for a connection to `host` and `port`.
    pub(crate) async fn connect<S: ByteStream>(
        &self,
        mut proxy: S,
        host: &str,
        port: u16,
    ) -> io::Result<Rewound<S>> {
        let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let user = self.user.as_ref().map_or_else(String::new, |user| {
            format!("Proxy-Authorization: Basic {}\r\n", BASE64.encode(user.as_bytes()))
        });
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{user}\r\n");
        proxy.write_all(request.as_bytes()).await?;
        proxy.flush().await?;
        let mut response = BytesMut::new();
        let head = loop {
            if let Some(end) = response.windows(4).position(|window| window == b"\r\n\r\n") {
                break response.split_to(end + 4);
            }
            let bytes_left = ANSWER_BYTES_MAX.saturating_sub(response.len());
            if (&mut proxy).take(bytes_left as u64).read_buf(&mut response).await? == 0 {
                return Err(io::Error::other("the proxy sent an invalid response"));
            }
        };
        let status =
            String::from_utf8_lossy(head[..].split(|byte| *byte == b'\r').next().unwrap_or_default());
        let status = status.split_once(' ').map_or("", |(_version, status)| status);
        if status.starts_with('2') {
            return Ok(Rewound::new(response.freeze(), proxy));
        }
        let hint = match (status.starts_with("407"), &self.user) {
            (true, None) => ": write http://user:password@host:port",
            (true, Some(_)) => ": it does not accept this user and password",
            (false, _) => "",
        };
        let status = status.replace(char::is_control, " ");
        Err(io::Error::other(format!("the proxy {self} answered `{status}`{hint}")))
    }
}

impl FromStr for HttpProxy {
    type Err = ParseProxyError;

    fn from_str(text: &str) -> Result<Self, ParseProxyError> {
        let input = text.trim();
        let (scheme, host_port) = input.split_once("://").unwrap_or(("http", input));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err(ParseProxyError("only http:// proxies are supported"));
        }
        let host_port = host_port.strip_suffix('/').unwrap_or(host_port);
        let (user, host_port) =
            host_port.rsplit_once('@').map_or((None, host_port), |(user, host_port)| (Some(user), host_port));
        let (host, port) = host_port.rsplit_once(':').ok_or(ParseProxyError("it has no port"))?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_legal = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%');
        if host.is_empty() || !host.chars().all(is_legal) {
            return Err(ParseProxyError("its host is not an IP address or a DNS name"));
        }
        let port =
            port.parse().map_err(|_no_number| ParseProxyError("its port is not a number up to 65535"))?;
        let user = user.map(percent_decode).transpose()?;
        Ok(Self { host: host.to_owned(), port, user, exceptions: Vec::new() })
    }
}

/// Removes `port` from the end of an entry. An entry with another port then matches no host.
fn without_port(entry: &str, port: u16) -> &str {
    // The last group of a bare IPv6 address is not a port.
    let is_host = |host: &str| host.ends_with(']') || !host.contains(':');
    let parts = entry.rsplit_once(':').filter(|(host, digits)| is_host(host) && digits.parse() == Ok(port));
    parts.map_or(entry, |(host, _port)| host)
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    let subdomain = host.strip_suffix(domain.trim_start_matches('*').trim_matches('.'));
    subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
}

/// Whether `network` is this address, or a network in CIDR notation that contains it.
fn is_in_network(ip: IpAddr, network: &str) -> bool {
    let (first, length) = network.split_once('/').map_or((network, None), |(ip, bits)| (ip, Some(bits)));
    let (difference, bits) = match (ip, first.trim_matches(['[', ']']).parse::<IpAddr>()) {
        (IpAddr::V4(ip), Ok(IpAddr::V4(first))) => (u128::from(ip.to_bits() ^ first.to_bits()), u32::BITS),
        (IpAddr::V6(ip), Ok(IpAddr::V6(first))) => (ip.to_bits() ^ first.to_bits(), u128::BITS),
        _ => return false,
    };
    let host_bits = length.map_or(Some(0), |length| bits.checked_sub(length.parse().ok()?));
    host_bits.is_some_and(|host_bits| difference.checked_shr(host_bits).unwrap_or(0) == 0)
}

/// Decodes percent-encoded characters, such as `%40`.
fn percent_decode(text: &str) -> Result<String, ParseProxyError> {
    let invalid = ParseProxyError("write a percent sign in its user or password as %25");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or_else(|| invalid.clone())?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_no_number| invalid.clone())?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_no_text| invalid)
}

impl fmt::Display for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') {
            write!(f, "http://[{host}]:{port}")
        } else {
            write!(f, "http://{host}:{port}")
        }
    }
}

/// Omits the user name and password.
impl fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
