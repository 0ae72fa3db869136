//! The proxies in front of a gateway whose `X-Forwarded-*` headers are believed.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

#[derive(Clone, Debug)]
pub(crate) struct TrustedProxies(Vec<IpNet>);

impl TrustedProxies {
    pub(crate) fn new(addresses: &[String]) -> Result<Self, String> {
        let parse = |text: &String| {
            let network = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
            network.ok_or_else(|| {
                format!("`{text}` is no proxy's address: write 10.0.0.7, or a network such as 10.0.0.0/8")
            })
        };
        addresses.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn contain(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address))
    }

    /// The last address on a request's way that is no trusted proxy. A client can forge all entries before its own.
    pub(crate) fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let name = if headers.contains_key("x-forwarded-for") { "x-forwarded-for" } else { "x-real-ip" };
        let mut entries =
            headers.get_all(name).iter().rev().flat_map(|it| it.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = peer;
        while self.contain(client)
            && let Some(before) = entries.next().and_then(address)
        {
            client = before;
        }
        client
    }
}

/// Some proxies add the port.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let address = text.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|it| it.ip()));
    address.map(|it: IpAddr| it.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_address_that_is_not_trusted() {
        let proxies = TrustedProxies::new(&["10.0.0.0/8".to_owned(), "::1".to_owned()]).unwrap();
        for (peer, forwarded, client) in [
            ("192.0.2.9", "192.0.2.1", "192.0.2.9"),
            ("10.0.0.1", "192.0.2.66, 192.0.2.1, 10.1.1.1", "192.0.2.1"),
            ("::1", "[2001:db8::1]:443", "2001:db8::1"),
            ("10.0.0.1", "192.0.2.66, unknown, 10.1.1.1", "10.1.1.1"),
            ("10.0.0.1", "", "10.0.0.1"),
        ] {
            let headers =
                HeaderMap::from_iter([("x-forwarded-for".parse().unwrap(), forwarded.parse().unwrap())]);
            assert_eq!(proxies.client(peer.parse().unwrap(), &headers).to_string(), client, "{forwarded}");
        }
        assert!(TrustedProxies::new(&["proxy.example".to_owned()]).unwrap_err().contains("10.0.0.0/8"));
    }
}
