//! Parses node addresses and HTTP listen addresses.

use std::{fmt::Display, net::SocketAddr, str::FromStr};

use qmesh_discovery::SeedSource;
use qmesh_transport::Address;

/// The values of one argument, separated by commas.
#[derive(Clone, Debug)]
pub struct List<T>(Vec<T>);

/// An address at which this process serves HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpAddress(pub SocketAddr);

/// Parses the addresses of nodes.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_nodes(text: &str) -> Result<List<Address>, String> {
    parse_list(text, str::parse)
}

/// Parses the ids of stores.
pub(crate) fn parse_store_ids(text: &str) -> Result<List<u64>, String> {
    parse_list(text, |id| {
        let id = id.trim();
        let number = u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16);
        number
            .ok_or_else(|| format!("`{id}` is not a store's id; copy its 16 digits from the node's refusal"))
    })
}

/// Parses DNS names with ports.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_dns_names(text: &str) -> Result<List<SeedSource>, String> {
    parse_list(text, |name| match name.parse() {
        Ok(Address::Quic { host, port }) => Ok(SeedSource::Dns { host, port, server: None }),
        Ok(_) => Err(format!("`{name}` is not a DNS name; write for example nodes.example.com:4433")),
        Err(error) => Err(error.to_string().replace("quic://", "")),
    })
}

/// Parses the address for metrics. It may also be the URL of the metrics.
///
/// # Errors
/// Returns a message that shows the expected syntax.
pub fn parse_metrics(text: &str) -> Result<HttpAddress, String> {
    let text = text.trim();
    text.strip_suffix("/metrics").unwrap_or(text).parse()
}

pub(super) fn parse_list<T, E: Display>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<List<T>, String> {
    let items = text.split(',').filter(|item| !item.trim().is_empty());
    items.map(|item| parse(item).map_err(|error| error.to_string())).collect::<Result<_, _>>().map(List)
}

// === impl List ===

impl<'a, T> IntoIterator for &'a List<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

// === impl HttpAddress ===

impl HttpAddress {
    /// The URL of a path at this address.
    pub fn url(self, path: &str) -> String {
        format!("http://{}/{path}", self.0)
    }
}

impl FromStr for HttpAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let scheme = text.get(..7).filter(|scheme| scheme.eq_ignore_ascii_case("http://"));
        let authority = scheme.map_or(text, |scheme| &text[scheme.len()..]);
        let authority = authority.strip_suffix('/').unwrap_or(authority);
        if let Ok(port) = authority.strip_prefix(':').unwrap_or(authority).parse::<u16>() {
            return Ok(Self(([127, 0, 0, 1], port).into()));
        }
        let address = if authority.contains("//") { None } else { authority.parse::<Address>().ok() };
        address.and_then(|address| address.listening_socket()).map(Self).ok_or_else(|| {
            "write a port, for example 9464, or an IP address of this host with a port, for example 0.0.0.0:9464"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_port_means_loopback() {
        let parsed = |text: &str| text.parse::<HttpAddress>().map(|address| address.0.to_string());
        for (typed, read) in [
            ("9464", "127.0.0.1:9464"),
            (":9464", "127.0.0.1:9464"),
            ("localhost:9464", "127.0.0.1:9464"),
            ("http://127.0.0.1:9464/", "127.0.0.1:9464"),
            (" HTTP://LocalHost:9464 ", "127.0.0.1:9464"),
            ("0.0.0.0:9464", "0.0.0.0:9464"),
            ("[::1]:9464", "[::1]:9464"),
        ] {
            assert_eq!(parsed(typed), Ok(read.to_owned()), "{typed}");
        }
        for wrong in
            ["", "x", "localhost", "70000", "https://127.0.0.1:9464", "quic://127.0.0.1:9464", "a.example:1"]
        {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_printed_url_parses_back() {
        let address = HttpAddress(([127, 0, 0, 1], 9464).into());
        assert_eq!(parse_metrics(&address.url("metrics")), Ok(address));
        assert_eq!(address.url("").parse(), Ok(address));
    }

    #[test]
    fn one_argument_may_name_several_nodes() {
        let read = |text: &str| {
            parse_nodes(text)
                .map(|list| list.into_iter().map(Address::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(read("quic://a:1, b:2,"), Ok("quic://a:1 quic://b:2".to_owned()));
        assert_eq!(read(""), Ok(String::new()), "an empty variable");
        let error = read("a:1,b").unwrap_err();
        assert!(error.contains("`b`") && error.contains("quic://b:4433"), "{error}");
    }

    #[test]
    fn a_dns_seed_is_a_host_and_a_port() {
        for typed in ["mesh.example.:4433", "quic://mesh.example.:4433/", " mesh.example.:4433 "] {
            let List(names) = parse_dns_names(typed).unwrap();
            assert!(
                matches!(&names[..], [SeedSource::Dns { host, port: 4433, .. }] if host == "mesh.example."),
                "{names:?}"
            );
        }
        for wrong in ["mesh", "mesh:", "mesh:x", ":1", "mesh:70000", "memory://mesh"] {
            let error = parse_dns_names(wrong).unwrap_err();
            assert!(error.contains(":4433") || error.contains(":1"), "{error}");
        }
    }
}
