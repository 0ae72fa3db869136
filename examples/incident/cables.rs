//! Simulated network cables that can be unplugged. Each is a UDP proxy in front of a node, and other nodes
//! know only the proxy's address.

use std::{
    collections::{HashMap, HashSet},
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::Result;
use tokio::{net::UdpSocket, task::JoinSet};

/// A buffer size that is larger than any datagram.
const DATAGRAM_MAX: usize = 65_536;

/// All cables of a mesh.
#[derive(Debug, Default)]
pub(crate) struct Cables {
    /// The listen addresses of the nodes whose cables are unplugged.
    unplugged: Arc<Mutex<HashSet<SocketAddr>>>,
    proxies: JoinSet<()>,
}

/// The address that a node listens on, and the address that its peers connect to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cable {
    pub(crate) node: SocketAddr,
    pub(crate) advertised: SocketAddr,
}

impl Cables {
    /// Creates a cable for a new node.
    pub(crate) async fn add(&mut self) -> Result<Cable> {
        // Pick a free port for the node. The socket is dropped at once, so that the node can bind the port.
        let node = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?.local_addr()?;
        let outside = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let cable = Cable { node, advertised: outside.local_addr()? };
        self.proxies.spawn(forward_to_node(Arc::new(outside), node, Arc::clone(&self.unplugged)));
        Ok(cable)
    }

    /// Unplugs a node's cable, partitioning it from the mesh.
    pub(crate) fn unplug(&self, cable: Cable) {
        self.unplugged.lock().unwrap_or_else(PoisonError::into_inner).insert(cable.node);
    }

    /// Plugs the cable in again.
    pub(crate) fn plug_in(&self, cable: Cable) {
        self.unplugged.lock().unwrap_or_else(PoisonError::into_inner).remove(&cable.node);
    }
}

/// Forwards datagrams to the node, and its replies back to the sender.
async fn forward_to_node(
    outside: Arc<UdpSocket>,
    node: SocketAddr,
    unplugged: Arc<Mutex<HashSet<SocketAddr>>>,
) {
    let is_unplugged = |peer| {
        let unplugged = unplugged.lock().unwrap_or_else(PoisonError::into_inner);
        unplugged.contains(&peer) || unplugged.contains(&node)
    };
    let mut peers: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
    let (mut return_paths, mut datagram) = (JoinSet::new(), vec![0; DATAGRAM_MAX]);
    // A datagram that cannot be forwarded is lost, as on any network.
    loop {
        let Ok((length, peer)) = outside.recv_from(&mut datagram).await else { continue };
        if is_unplugged(peer) {
            continue;
        }
        let inside = match peers.get(&peer) {
            Some(inside) => Arc::clone(inside),
            None => {
                let Ok(inside) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await else { continue };
                let inside = Arc::new(inside);
                peers.insert(peer, Arc::clone(&inside));
                return_paths.spawn(forward_to_peer(Arc::clone(&inside), (Arc::clone(&outside), peer)));
                inside
            }
        };
        let _lost = inside.send_to(&datagram[..length], node).await;
    }
}

/// Forwards datagrams from the node to one peer. Unplugging does not block this direction, because a node
/// that receives nothing soon stops sending.
async fn forward_to_peer(inside: Arc<UdpSocket>, (outside, peer): (Arc<UdpSocket>, SocketAddr)) {
    let mut datagram = vec![0; DATAGRAM_MAX];
    loop {
        let Ok((length, _node)) = inside.recv_from(&mut datagram).await else { continue };
        let _lost = outside.send_to(&datagram[..length], peer).await;
    }
}
