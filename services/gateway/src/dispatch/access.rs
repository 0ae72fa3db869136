//! The inputs of an access check: the gateway's rules, the remote end of a connection, and a request's
//! credentials.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use http::HeaderValue;
use qmesh::{Rules, identity::PeerIdentity};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The caller name given to loopback callers without credentials.
pub(crate) const ANONYMOUS: &str = "anonymous";
/// Interval at which streams and WebSockets are authorized again. If a token or certificate has expired or
/// was revoked, or the rules no longer allow the call, they fail with `PERMISSION_DENIED`.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Query parameters that clients commonly use for tokens.
const TOKEN_PARAMETERS: [&str; 3] = ["access_token", "authorization", "token"];
/// The first byte of a TLS handshake. No HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// Idle time after which a connection with open requests is pinged. The connection is closed if the ping gets
/// no response.
pub(crate) const PING_EVERY: Duration = Duration::from_secs(60);
/// Age after which a connection with a client certificate accepts no further requests. If the certificate
/// expires earlier, the connection stops accepting requests then.
pub(crate) const CERTIFIED_AGE_MAX: Duration = Duration::from_hours(1);

/// The access rules that are configured on the gateway. The gateway's node has separate rules.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    /// Sets of rules, all of which must allow a call. Without any, only the node's rules apply.
    pub(crate) rules: Vec<Rules>,
    /// Rules for publishing services. They match on the service name only.
    pub(crate) publishing: Rules,
    /// Whether loopback callers without credentials are admitted, and need no gateway rule.
    pub(crate) trusts_loopback: bool,
}

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Whether both ends have a loopback address.
    pub(crate) is_on_loopback: bool,
    /// The peer's verified mesh certificate.
    pub(crate) certificate: Option<PeerIdentity>,
    pub(crate) is_plaintext: bool,
}

/// A request's credentials. Does not implement `Debug`, because it contains a token.
#[derive(Clone)]
pub(crate) struct RequestAuth {
    pub(crate) peer: Arc<Peer>,
    pub(crate) authorization: Option<HeaderValue>,
}

impl Peer {
    /// Configures the socket, and peeks at the first byte to distinguish TLS from plaintext. Returns `None`
    /// for a port probe that sends nothing. Cancel safe.
    pub(crate) async fn detect(stream: &TcpStream, remote: SocketAddr) -> io::Result<Option<Self>> {
        stream.set_nodelay(true)?;
        SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(PING_EVERY))?;
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        let is_on_loopback = Self::is_on_loopback(stream, remote)?;
        Ok(Some(Self { is_on_loopback, certificate: None, is_plaintext: first != [TLS_HANDSHAKE] }))
    }

    /// Whether the connection crosses a network without TLS. It may then only check the gateway's health.
    pub(crate) const fn is_exposed(&self) -> bool {
        self.is_plaintext && !self.is_on_loopback
    }

    pub(crate) fn is_on_loopback(stream: &TcpStream, remote: SocketAddr) -> io::Result<bool> {
        Ok(is_loopback(remote) && is_loopback(stream.local_addr()?))
    }
}

/// Canonicalizes the address first, because a socket bound to `[::]` sees IPv4 peers as IPv4-mapped
/// addresses.
const fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Returns the bearer token of `Authorization`. Ignores other schemes, which are meant for a proxy or a server.
pub(crate) fn bearer(authorization: &HeaderValue) -> Option<&str> {
    let (scheme, token) = authorization.as_bytes().split_at_checked("bearer".len())?;
    scheme.eq_ignore_ascii_case(b"bearer").then(|| str::from_utf8(token).unwrap_or_default().trim())
}

pub(crate) fn is_token_parameter(name: &str) -> bool {
    TOKEN_PARAMETERS.iter().any(|token| name.eq_ignore_ascii_case(token))
}
