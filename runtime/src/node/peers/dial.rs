//! Dials other nodes from this node's sockets.

use std::{
    net::{Ipv6Addr, SocketAddr},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use futures_util::{FutureExt, future::BoxFuture};
use qmesh_discovery::NodeRecord;
#[cfg(all(unix, feature = "stdio"))]
use qmesh_transport::StdioEndpoint;
use qmesh_transport::{
    Address, CloseCode, DialError, NodeId, Session, SessionClosed, VisitorStream, dial_announced,
};

use crate::{
    node::{
        NodeInner,
        peers::{
            attempts::{self, Dialled, MaybeRefusal},
            hello::{self, GreetedSession, HelloError, LocalHello},
        },
    },
    wire::path_kind::PathKind,
};

/// The reason a dial did not yield a session.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialProblem {
    #[error("it is this node's own address")]
    Itself,
    /// The remote node closed the session in favour of another.
    #[error("the two nodes have another session")]
    HasSession,
    /// The remote address did not respond.
    #[error("{0}")]
    Silent(String),
    /// The remote host refused the connection.
    #[error("{0}")]
    NobodyListens(String),
    /// A node responded, and one side refused the other.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Other(String),
}

impl DialProblem {
    /// The problem for a peer that announces no address.
    pub(crate) fn no_address() -> Self {
        Self::Other("it announces no address".to_owned())
    }

    /// Appends the reason why dialling through a relay also failed.
    pub(crate) fn and_relay(mut self, relay_error: Option<Self>) -> Self {
        if let (Self::Silent(why) | Self::NobodyListens(why) | Self::Other(why), Some(more)) =
            (&mut self, relay_error)
        {
            *why = format!("{why}; {more}");
        }
        self
    }
}

impl NodeInner {
    /// Dials the addresses of one node, and exchanges hellos with it. Without `expected`, they are a seed's.
    pub(crate) async fn dial(
        &self,
        addresses: Vec<Address>,
        expected: Option<NodeId>,
    ) -> Dialled<GreetedSession, DialProblem> {
        self.dial_unless(addresses, expected, expected, |_, _| false).await
    }

    /// Whether the peer of `session` already has one on an equal or cheaper path.
    pub(super) fn is_redundant(&self, session: &dyn Session) -> bool {
        let current = self.known_peer(session.peer().id()).and_then(|peer| peer.current());
        current.is_some_and(|link| link.rank().path <= PathKind::of_session(session))
    }

    /// Like [`dial`](Self::dial), but drops an unwanted session before its hello can replace another.
    pub(super) async fn dial_unless(
        &self,
        addresses: Vec<Address>,
        announcer: Option<NodeId>,
        expected: Option<NodeId>,
        is_unwanted: fn(&Self, &dyn Session) -> bool,
    ) -> Dialled<GreetedSession, DialProblem> {
        self.handshakes.wait_while_busy().await;
        let dial = |address| self.dial_address(address, announcer, expected).boxed();
        let greet = |address, session: Arc<dyn Session>| match is_unwanted(self, &*session) {
            true => std::future::ready(Err(DialProblem::HasSession)).boxed(),
            false => self.introduce(address, session).boxed(),
        };
        attempts::dial_first(addresses, dial, greet).await
    }

    /// Whether the node `id` responds at one of the addresses. The session is closed before any hello is
    /// sent.
    pub(crate) async fn answers_at(&self, addresses: Vec<Address>, id: NodeId) -> bool {
        let dial = |address| self.dial_address(address, Some(id), Some(id)).boxed();
        attempts::dial_first(addresses, dial, |_, _| async { Ok(()) }.boxed()).await.session.is_some()
    }

    /// Opens a raw byte stream to a custom `protocol` at a node, using the cheapest address that works. The error
    /// is `None` if the node has no byte-stream address.
    pub(crate) async fn visit(
        &self,
        peer: &NodeRecord,
        protocol: &str,
    ) -> Result<VisitorStream, Option<DialError>> {
        let sockets = self.sockets();
        let streams = sockets.streams().ok_or(None)?;
        let (mut addresses, mut problem) = (Vec::from_iter(&peer.addresses), None);
        addresses.sort_by_key(|address| PathKind::of(address));
        for address in addresses {
            let visit = streams.visit(address, protocol, Some(peer.id)).boxed();
            match self.guarded(Some(peer.id), address, visit).await {
                Ok(visitor) => return Ok(visitor.stream),
                Err(DialError::Scheme(_)) => {}
                Err(error) => problem = Some(error),
            }
        }
        Err(problem)
    }

    /// Spawns a command that runs a node, and exchanges hellos with that node.
    #[cfg(all(unix, feature = "stdio"))]
    pub(crate) async fn dial_child(
        &self,
        command: tokio::process::Command,
    ) -> Result<GreetedSession, DialProblem> {
        let (credentials, config) = (self.current_credentials(), self.config().streams());
        let child = StdioEndpoint::of_command(command, credentials, config);
        let child = child.map_err(|error| DialProblem::Other(error.to_string()))?;
        let session = child.dialer().dial(&Address::Stdio, None).await?;
        self.introduce(Address::Stdio, session).await
    }

    async fn dial_address(
        &self,
        address: Address,
        announcer: Option<NodeId>,
        expected: Option<NodeId>,
    ) -> Result<Arc<dyn Session>, DialProblem> {
        match (&address, expected) {
            (Address::Relay(relay), Some(peer)) => Box::pin(self.dial_relayed(relay, peer)).await,
            // Never dial this node's own address. A peer behind a different NAT may announce the same private
            // address.
            (_, Some(_)) if address.socket().is_some() && self.addresses().contains(&address) => {
                Err(DialProblem::Other(format!("{address}: this node has the same address")))
            }
            _ if announcer.is_some() => {
                Ok(self.guarded(announcer, &address, self.sockets().dial(&address, expected).boxed()).await?)
            }
            _ => Ok(self.sockets().dial(&address, expected).await?),
        }
    }

    /// Restricts a dial of an address that `peer` has announced.
    pub(crate) fn guarded<'a, T: 'a>(
        &self,
        peer: Option<NodeId>,
        address: &Address,
        dial: BoxFuture<'a, T>,
    ) -> BoxFuture<'a, T> {
        let filter = self.localities.filter(&self.snapshot(), peer, address.clone(), self.addresses());
        Box::pin(dial_announced(Box::new(filter), dial))
    }

    /// Exchanges hellos on a session that this node has dialled.
    async fn introduce(
        &self,
        address: Address,
        session: Arc<dyn Session>,
    ) -> Result<GreetedSession, DialProblem> {
        let id = session.peer().id();
        let incarnation = self.snapshot().node(id).map(|record| record.incarnation);
        let lost = self.known_peer(id).map(|peer| peer.lost_dials(incarnation)).unwrap_or_default();
        let own = LocalHello { dial: self.dials.fetch_add(1, Relaxed) + 1, lost, ..self.local_hello() };
        let session_handle = Arc::clone(&session);
        hello::introduce(own, session).await.map_err(|error| match error {
            HelloError::Itself => DialProblem::Itself,
            HelloError::Refused(_) | HelloError::RefusedByPeer(_) => {
                DialProblem::Refused(format!("{address}: {error}"))
            }
            _ if is_replaced(&*session_handle) => DialProblem::HasSession,
            other => DialProblem::Other(format!("{address}: {other}")),
        })
    }

    /// Whether any of the node's sockets can send to this address. Host names count as reachable, because
    /// they may resolve to any address.
    pub(crate) fn can_reach(&self, address: &Address) -> bool {
        let (PathKind::Quic, Some(there)) = (PathKind::of(address), address.socket()) else { return true };
        let bound = self.sockets().listeners.into_iter().map(|listener| listener.local_address());
        let bound = bound.filter(|address| PathKind::of(address) == PathKind::Quic);
        let bound: Vec<_> = bound.filter_map(|address| address.socket()).collect();
        let reaches =
            |bound: SocketAddr| bound.is_ipv4() == there.is_ipv4() || bound.ip() == Ipv6Addr::UNSPECIFIED;
        bound.is_empty() || bound.into_iter().any(reaches)
    }
}

/// Whether the peer has closed the session in favour of another one.
fn is_replaced(session: &dyn Session) -> bool {
    let closed = session.closed().now_or_never();
    matches!(closed, Some(SessionClosed::Peer { code: CloseCode::REPLACED, .. }))
}

// === impl DialProblem ===

impl From<DialError> for DialProblem {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Unreachable(_) => Self::Silent(error.to_string()),
            DialError::NobodyListens(_) => Self::NobodyListens(error.to_string()),
            _ if error.is_not_accepting() => {
                Self::Other(format!("{error}; it may be shutting down or overloaded"))
            }
            _ if error.is_refusal() => Self::Refused(error.to_string()),
            _ => Self::Other(error.to_string()),
        }
    }
}

// === impl MaybeRefusal ===

impl MaybeRefusal for DialProblem {
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Itself | Self::HasSession | Self::Refused(_))
    }
}

impl MaybeRefusal for DialError {
    fn is_refusal(&self) -> bool {
        matches!(self, Self::RefusedPeer { .. } | Self::RefusedByPeer { .. }) && !self.is_not_accepting()
    }
}
