//! Parses the address of an ordinary server, which listens on TCP or on a Unix socket.

use qmesh::Address;
use qmesh_http::ServerUrl;

/// A server to expose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Http(ServerUrl),
    Tunnel(Address),
}

/// Parses the URL of an HTTP server, or else an address as [`parse`] does.
///
/// # Errors
/// The input is invalid. The message says what to write.
pub(crate) fn parse_server(typed: &str) -> Result<Server, String> {
    let scheme = typed.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
    if matches!(scheme.as_deref(), Some("http" | "https" | "h2c" | "h2" | "http+unix" | "h2c+unix")) {
        return typed.trim().parse().map(Server::Http).map_err(|error| error.to_string());
    }
    parse(typed).map(Server::Tunnel).map_err(|advice| format!("{advice}; for HTTP, http://HOST:PORT"))
}

/// Parses `tcp://HOST:PORT` or `unix:///PATH`. A bare port means this host, and a leading slash means a path.
///
/// # Errors
/// The input is invalid. The message lists the accepted formats.
pub(crate) fn parse(typed: &str) -> Result<Address, String> {
    let typed = typed.trim();
    let url = if typed.parse::<u16>().is_ok() {
        format!("tcp://127.0.0.1:{typed}")
    } else if typed.starts_with('/') {
        format!("unix://{typed}")
    } else if typed.contains("://") {
        typed.to_owned()
    } else {
        format!("tcp://{typed}")
    };
    let address =
        url.parse().ok().filter(|address| matches!(address, Address::Tcp { .. } | Address::Unix(_)));
    address.ok_or_else(|| "write a port, tcp://HOST:PORT or unix:///PATH".to_owned())
}

#[cfg(test)]
mod tests {
    use qmesh_test_support::seeded;

    use super::*;

    #[test]
    fn the_defaults_are_loopback_and_tcp() {
        for (typed, expected) in [
            ("5432", "tcp://127.0.0.1:5432"),
            (" tcp://db.example:5432 ", "tcp://db.example:5432"),
            ("db.example:5432", "tcp://db.example:5432"),
            ("[::1]:5432", "tcp://[::1]:5432"),
            ("/run/db.sock", "unix:///run/db.sock"),
            ("unix:///run/db.sock", "unix:///run/db.sock"),
        ] {
            assert_eq!(parse(typed).map(|address| address.to_string()), Ok(expected.to_owned()), "{typed}");
        }
        for wrong in ["", "db", "70000", "http://a:80", "quic://127.0.0.1:1", "memory://db"] {
            assert!(parse(wrong).unwrap_err().contains("write a port"), "{wrong}");
        }
    }

    #[test]
    fn only_a_url_of_http_is_not_a_tunnel() {
        seeded::run(&"(tcp://|HTTP://|h2c://|/)?[a-z0-9.]{0,8}(:[0-9]{0,5})?", |typed| {
            match parse_server(&typed) {
                Ok(Server::Http(url)) => assert_eq!(url.to_string(), typed.to_lowercase()),
                other => assert_eq!(other.ok(), parse(&typed).ok().map(Server::Tunnel), "{typed}"),
            }
        });
    }

    #[test]
    fn a_parsed_address_round_trips() {
        seeded::run(&"(tcp://|unix://|/)?[a-z0-9.:/\\[\\]%-]{0,20}", |typed| {
            if let Ok(address) = parse(&typed) {
                assert_eq!(parse(&address.to_string()), Ok(address), "{typed}");
            }
        });
    }
}
