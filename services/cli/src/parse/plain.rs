//! Parses the address of an ordinary server, which listens on TCP or on a Unix socket.

use qmesh::Address;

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
    fn a_parsed_address_round_trips() {
        seeded::run(&"(tcp://|unix://|/)?[a-z0-9.:/\\[\\]%-]{0,20}", |typed| {
            if let Ok(address) = parse(&typed) {
                assert_eq!(parse(&address.to_string()), Ok(address), "{typed}");
            }
        });
    }
}
