//! The kinds of path between two nodes, ordered by cost.

use qmesh_transport::{Address, Session};

/// The kinds of paths, the cheapest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PathKind {
    /// The standard streams of a child process. They cannot be redialled, so their session is never replaced.
    Pipes,
    /// Within one host: a Unix socket, or memory.
    Host,
    Quic,
    Tcp,
    WebSocket,
    /// Through another node.
    Relay,
}

impl PathKind {
    pub(crate) fn of(address: &Address) -> Self {
        let scheme = match address {
            // In simulations, `memory://lobby+tcp` is a second path to the node `lobby`.
            Address::Memory(name) => name.rsplit_once('+').map_or("memory", |(_, scheme)| scheme),
            address => address.scheme(),
        };
        match scheme {
            "stdio" => Self::Pipes,
            "quic" => Self::Quic,
            "tcp" => Self::Tcp,
            "ws" | "wss" => Self::WebSocket,
            "relay" => Self::Relay,
            _ => Self::Host,
        }
    }

    /// Returns a session's path. Both sides get the same result, even though the two ends of a WebSocket or
    /// in-memory session have different kinds of address.
    pub(crate) fn of_session(session: &dyn Session) -> Self {
        Self::of(&session.local_address()).max(Self::of(&session.remote_address()))
    }

    /// Returns the display name of a session's path, such as `quic` or `unix`.
    pub(crate) fn name_of(session: &dyn Session) -> &'static str {
        let (kind, address) = (Self::of_session(session), session.local_address());
        match address {
            Address::Memory(_) if kind != Self::Host => kind.name(),
            address => address.scheme(),
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Pipes => "stdio",
            Self::Host => "unix",
            Self::Quic => "quic",
            Self::Tcp => "tcp",
            Self::WebSocket => "ws",
            Self::Relay => "relay",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cheapest_path_comes_first() {
        let kinds = ["memory://a", "quic://a:1", "memory://a+tcp"].map(|address| {
            let address: Address = address.parse().unwrap();
            PathKind::of(&address)
        });
        assert_eq!(kinds, [PathKind::Host, PathKind::Quic, PathKind::Tcp]);
        assert!(kinds.is_sorted());
    }
}
