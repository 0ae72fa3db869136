//! The SOCKS 5 handshake (RFC 1928), in which a client names its destination. Pure.

/// The version of the protocol.
const VERSION: u8 = 5;
/// The command that asks for a connection.
const CONNECT: u8 = 1;
/// The address types of the destination.
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;
/// The code of the method "no authentication", and the code "no acceptable methods". The latter is the reply
/// to a client that does not offer "no authentication".
const NO_AUTHENTICATION: u8 = 0;
const NO_METHOD: u8 = 0xFF;
/// The suffix that distinguishes tunnel names from other hosts.
const DOMAIN: &str = ".mesh";

/// The longest message: a request with a name of 255 bytes.
#[cfg(any(test, feature = "__fuzzing"))]
pub(super) const BYTES_MAX: usize = 4 + 1 + 255 + 2;

/// The result of parsing the bytes received so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Read<T> {
    /// More bytes are needed.
    More,
    /// The parsed value, and the number of bytes consumed.
    Done(T, usize),
    /// Send these bytes to the client, then close.
    Refused(Vec<u8>),
}

/// The reply code for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ReplyCode {
    Connected = 0,
    NotAllowed = 2,
    HostUnreachable = 4,
    ConnectionRefused = 5,
    CommandNotSupported = 7,
    AddressNotSupported = 8,
}

/// The reply to an accepted greeting.
pub(super) const GREETING_REPLY: [u8; 2] = [VERSION, NO_AUTHENTICATION];

/// Parses the greeting, which lists the client's authentication methods.
pub(super) fn greeting(bytes: &[u8]) -> Read<()> {
    match bytes {
        [] | [VERSION] => Read::More,
        [VERSION, count, rest @ ..] => match rest.get(..usize::from(*count)) {
            None => Read::More,
            Some(methods) if methods.contains(&NO_AUTHENTICATION) => Read::Done((), 2 + methods.len()),
            Some(_) => Read::Refused(vec![VERSION, NO_METHOD]),
        },
        // Close without a reply: the client speaks another protocol, and would not understand one.
        _ => Read::Refused(Vec::new()),
    }
}

/// Reads the request. Returns the name of the tunnel: `db` for `db.mesh`, whatever the port.
pub(super) fn request(bytes: &[u8]) -> Read<String> {
    let (command, kind, rest) = match bytes {
        [VERSION, command, _reserved, kind, rest @ ..] => (*command, *kind, rest),
        [] | [VERSION] | [VERSION, _] | [VERSION, _, _] => return Read::More,
        _ => return Read::Refused(Vec::new()),
    };
    let refused = |code: ReplyCode| Read::Refused(code.bytes().to_vec());
    if command != CONNECT {
        return refused(ReplyCode::CommandNotSupported);
    }
    if matches!(kind, IPV4 | IPV6) {
        // Reject an IP address, which means that the client resolved the name itself.
        return refused(ReplyCode::NotAllowed);
    }
    if kind != NAME {
        return refused(ReplyCode::AddressNotSupported);
    }
    let Some((length, rest)) = rest.split_first() else { return Read::More };
    let length = usize::from(*length);
    if rest.len() < length + 2 {
        return Read::More;
    }
    let name = str::from_utf8(&rest[..length]).ok().and_then(tunnel);
    name.map_or_else(|| refused(ReplyCode::NotAllowed), |name| Read::Done(name, 5 + length + 2))
}

/// The tunnel that a host name refers to.
fn tunnel(host: &str) -> Option<String> {
    let host = host.strip_suffix('.').unwrap_or(host);
    let (name, domain) = host.split_at_checked(host.len().checked_sub(DOMAIN.len())?)?;
    (domain.eq_ignore_ascii_case(DOMAIN) && !name.is_empty()).then(|| name.to_owned())
}

// === impl ReplyCode ===

impl ReplyCode {
    /// Encodes the reply. Its bound address is zero, since a tunnel has no such address.
    pub(super) const fn bytes(self) -> [u8; 10] {
        [VERSION, self as u8, 0, IPV4, 0, 0, 0, 0, 0, 0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_for(host: &str) -> Vec<u8> {
        let length = u8::try_from(host.len()).unwrap();
        [&[5, 1, 0, 3, length][..], host.as_bytes(), &[0x15, 0x38]].concat()
    }

    #[test]
    fn a_host_ending_in_mesh_names_a_tunnel_on_any_port() {
        for (host, tunnel) in [("db.mesh", "db"), ("eu.db.mesh.", "eu.db"), ("DB.Mesh", "DB")] {
            let request_bytes = request_for(host);
            assert_eq!(request(&request_bytes), Read::Done(tunnel.to_owned(), request_bytes.len()), "{host}");
            for length in 0..request_bytes.len() {
                assert_eq!(request(&request_bytes[..length]), Read::More);
            }
        }
        for host in ["example.com", "mesh", ".mesh", "", "dbmesh"] {
            assert_eq!(
                request(&request_for(host)),
                Read::Refused(ReplyCode::NotAllowed.bytes().to_vec()),
                "{host}"
            );
        }
    }

    #[test]
    fn only_connect_requests_with_a_host_name_are_accepted() {
        let refused = |code: ReplyCode| Read::Refused(code.bytes().to_vec());
        assert_eq!(request(&[5, 2, 0, 3]), refused(ReplyCode::CommandNotSupported));
        assert_eq!(request(&[5, 1, 0, 1, 127, 0, 0, 1, 0, 80]), refused(ReplyCode::NotAllowed));
        assert_eq!(request(&[5, 1, 0, 9]), refused(ReplyCode::AddressNotSupported));
        assert_eq!(request(b"GET /"), Read::Refused(Vec::new()));
    }

    #[test]
    fn a_greeting_must_offer_the_method_without_authentication() {
        assert_eq!(greeting(&[5, 2, 2]), Read::More);
        assert_eq!(greeting(&[5, 2, 2, 0, 5]), Read::Done((), 4));
        assert_eq!(greeting(&[5, 1, 2]), Read::Refused(vec![5, 0xFF]));
        assert_eq!(greeting(&[4, 1, 0, 80]), Read::Refused(Vec::new()));
    }
}
