//! A node's listening and dialling sockets. The node releases them when it stops, even if its handles or
//! clients still exist, so that another node can reuse the addresses.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use futures_util::future::join_all;
#[cfg(all(unix, feature = "stdio"))]
use qmesh_transport::StdioEndpoint;
use qmesh_transport::{
    Address, BindError, BufferDrops, Credentials, DialError, Dialer, IdentityError, Listener, MemoryEndpoint,
    NodeId, Protocols, QuicEndpoint, Session, StreamEndpoint,
};

use crate::config::Config;

/// The sockets of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sockets {
    pub(crate) listeners: Vec<Arc<dyn Listener>>,
    pub(crate) dialers: Vec<Arc<dyn Dialer>>,
    /// All operating system sockets, for operations that are not specific to one session.
    pub(crate) bound: Vec<Socket>,
    /// The endpoints in an in-memory network.
    pub(crate) memory: Vec<MemoryEndpoint>,
    /// Custom protocols served on the byte-stream sockets.
    pub(crate) protocols: Protocols,
}

/// A socket of the operating system.
#[derive(Clone, Debug)]
pub(crate) enum Socket {
    Quic(QuicEndpoint),
    Stream(StreamEndpoint),
    /// The pipes to the parent of this process.
    #[cfg(all(unix, feature = "stdio"))]
    Parent(StdioEndpoint),
}

impl Sockets {
    /// Adds a listening socket. A QUIC socket also dials; all byte-stream schemes share one separate dialer.
    pub(crate) fn add(&mut self, socket: Socket) {
        self.listeners.push(socket.listener());
        match &socket {
            Socket::Quic(endpoint) => self.dialers.push(endpoint.dialer()),
            // `speak` serves the custom protocols on this socket.
            Socket::Stream(endpoint) => endpoint.speak(&self.protocols),
            #[cfg(all(unix, feature = "stdio"))]
            Socket::Parent(_) => {}
        }
        self.bound.push(socket);
    }

    /// Adds the dialers needed for all schemes except `memory`, so that a node that listens only on TCP can
    /// still dial QUIC.
    pub(crate) fn dial_all_schemes(
        &mut self,
        credentials: &Credentials,
        config: &Config,
    ) -> Result<(), BindError> {
        if !self.bound.iter().any(|socket| matches!(socket, Socket::Quic(_))) {
            let client = QuicEndpoint::client(credentials.clone(), config.quic.clone())?;
            self.dialers.push(client.dialer());
            self.bound.push(Socket::Quic(client));
        }
        let client = StreamEndpoint::client(credentials.clone(), config.streams())?;
        self.dialers.push(client.dialer());
        self.bound.push(Socket::Stream(client));
        Ok(())
    }

    /// Dials an address from each socket in turn, and returns the first session.
    pub(crate) async fn dial(
        &self,
        address: &Address,
        expected: Option<NodeId>,
    ) -> Result<Arc<dyn Session>, DialError> {
        let mut problem = None;
        for dialer in &self.dialers {
            match dialer.dial(address, expected).await {
                Ok(session) => return Ok(session),
                Err(DialError::Scheme(_)) => {}
                // Keep the earlier error. It came from a socket with a route to the address, so it is more
                // informative.
                Err(DialError::NoRoute { .. }) if problem.is_some() => {}
                Err(error) => problem = Some(error),
            }
        }
        Err(problem.unwrap_or_else(|| DialError::Scheme(address.clone())))
    }

    /// Opens the NAT in front of each UDP socket for packets from `peer`.
    pub(crate) fn punch(&self, peer: SocketAddr) {
        for socket in &self.bound {
            if let Socket::Quic(endpoint) = socket
                && let Err(error) = endpoint.punch(peer)
            {
                tracing::debug!(target: "qmesh::runtime", %peer, %error, "a socket cannot punch a hole");
            }
        }
    }

    /// The drops of each UDP socket whose buffer is smaller than requested.
    pub(crate) fn buffer_drops(&self) -> Vec<BufferDrops> {
        let drops = self.bound.iter().filter_map(|socket| match socket {
            Socket::Quic(endpoint) => endpoint.buffer_drops(),
            _ => None,
        });
        drops.collect()
    }

    /// Moves each socket that is bound to a single IP address to `ip`.
    pub(crate) fn move_to(&self, ip: IpAddr) -> io::Result<()> {
        self.bound.iter().try_for_each(|socket| socket.move_to(ip))
    }

    /// A socket that can dial byte streams.
    pub(crate) fn streams(&self) -> Option<&StreamEndpoint> {
        self.bound.iter().find_map(|socket| match socket {
            Socket::Stream(endpoint) => Some(endpoint),
            _ => None,
        })
    }

    /// Sets the console URL shown to browsers that connect to these sockets.
    #[cfg(feature = "console")]
    pub(crate) fn show_console(&self, url: Option<&str>) {
        for socket in &self.bound {
            if let Socket::Stream(endpoint) = socket {
                endpoint.show_console(url.map(str::to_owned));
            }
        }
    }

    /// Uses renewed credentials from the next handshake on.
    pub(crate) fn renew(&self, credentials: &Credentials) -> Result<(), IdentityError> {
        self.bound.iter().try_for_each(|socket| socket.renew(credentials.clone()))?;
        self.memory.iter().try_for_each(|endpoint| endpoint.renew(credentials.clone()))
    }

    /// Closes all sessions of these sockets.
    pub(crate) fn close(&self) {
        for socket in &self.bound {
            match socket {
                Socket::Quic(endpoint) => endpoint.close(),
                Socket::Stream(endpoint) => endpoint.close(),
                #[cfg(all(unix, feature = "stdio"))]
                Socket::Parent(endpoint) => endpoint.close(),
            }
        }
    }

    /// Waits until the peers have seen that the sessions are closed.
    pub(crate) async fn wait_idle(&self) {
        join_all(self.bound.iter().map(Socket::wait_idle)).await;
    }
}

impl Socket {
    /// Listens on an address of any scheme except `memory`.
    pub(crate) fn bind(
        address: &Address,
        credentials: Credentials,
        config: &Config,
    ) -> Result<Self, BindError> {
        let socket = match address {
            Address::Quic { .. } => {
                Self::Quic(QuicEndpoint::bind(address, credentials, config.quic.clone())?)
            }
            #[cfg(all(unix, feature = "stdio"))]
            Address::Stdio => Self::Parent(StdioEndpoint::of_parent(credentials, config.streams())?),
            _ => Self::Stream(StreamEndpoint::bind(address, credentials, config.streams())?),
        };
        // Set whether joining hosts ("newcomers") may request a certificate on this socket.
        match &socket {
            Self::Quic(endpoint) => endpoint.admit_newcomers(config.invitations),
            Self::Stream(endpoint) => endpoint.admit_newcomers(config.invitations),
            // The parent process always has a certificate, so it never sends a join request.
            #[cfg(all(unix, feature = "stdio"))]
            Self::Parent(_) => {}
        }
        Ok(socket)
    }

    fn listener(&self) -> Arc<dyn Listener> {
        match self {
            Self::Quic(endpoint) => endpoint.listener(),
            Self::Stream(endpoint) => endpoint.listener(),
            #[cfg(all(unix, feature = "stdio"))]
            Self::Parent(endpoint) => endpoint.listener(),
        }
    }

    /// Keeps the port if it is free at the new address.
    fn move_to(&self, ip: IpAddr) -> io::Result<()> {
        let rebind = |port: u16| match self {
            Self::Quic(endpoint) => endpoint.rebind((ip, port).into()),
            Self::Stream(endpoint) => endpoint.rebind((ip, port).into()),
            #[cfg(all(unix, feature = "stdio"))]
            Self::Parent(_) => Ok(()),
        };
        match self.listener().local_address().socket() {
            Some(old) if old.ip() != ip && !old.ip().is_unspecified() => {
                rebind(old.port()).or_else(|_taken| rebind(0))
            }
            _ => Ok(()),
        }
    }

    fn renew(&self, credentials: Credentials) -> Result<(), IdentityError> {
        match self {
            Self::Quic(endpoint) => endpoint.renew(credentials),
            Self::Stream(endpoint) => endpoint.renew(credentials),
            #[cfg(all(unix, feature = "stdio"))]
            Self::Parent(endpoint) => endpoint.renew(credentials),
        }
    }

    /// Asks the node at `address` to replace this node's expired certificate.
    pub(crate) async fn ask_for_renewal(
        &self,
        address: &Address,
    ) -> Result<Result<String, String>, DialError> {
        match self {
            Self::Quic(endpoint) => endpoint.ask_for_renewal(address).await,
            Self::Stream(endpoint) => endpoint.ask_for_renewal(address).await,
            #[cfg(all(unix, feature = "stdio"))]
            Self::Parent(_) => Err(DialError::Scheme(address.clone())),
        }
    }

    async fn wait_idle(&self) {
        match self {
            Self::Quic(endpoint) => endpoint.wait_idle().await,
            Self::Stream(endpoint) => endpoint.wait_idle().await,
            #[cfg(all(unix, feature = "stdio"))]
            Self::Parent(endpoint) => endpoint.wait_idle().await,
        }
    }
}
