//! The settings of the qmesh nodes: the defaults, except for the path between them.

use std::{net::Ipv4Addr, path::Path, time::Duration};

use anyhow::{Context, Result};
use qmesh::{Address, Identity, Node, NodeBuilder};
use tokio::time::sleep;

/// The system whose nodes use Unix sockets, as nodes on one host do by default. The other systems listen only
/// on QUIC.
const UNIX: &str = "qmesh-unix";
/// Interval for polling a node's view of its peers.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) fn builder(name: &str, system: &str, folder: &Path) -> Result<NodeBuilder> {
    let builder = Node::builder(name).identity(Identity::dev(folder.join("qmesh"))?);
    Ok(if system == UNIX { builder } else { builder.listen(address(0)) })
}

/// Like [`builder`], for a node that joins the node at `port`.
pub(crate) fn joining(name: &str, system: &str, folder: &Path, port: u16) -> Result<NodeBuilder> {
    let builder = builder(name, system, folder)?;
    // Over Unix sockets, use no seed and discover peers through the shared data directory: a stream opened on
    // a seed's QUIC session would stay on QUIC.
    Ok(if system == UNIX { builder } else { builder.seed(address(port)) })
}

fn address(port: u16) -> Address {
    Address::quic((Ipv4Addr::LOCALHOST, port).into())
}

pub(crate) fn port(node: &Node) -> Result<u16> {
    node.addresses()
        .iter()
        .find_map(|address| Some(address.host_and_port()?.1))
        .context("the node has no address with a port")
}

/// Waits until `node` knows at least `endpoints` endpoints of `service`, and all its sessions use the
/// transport that `system` is meant to measure.
pub(crate) async fn wait_for(node: &Node, system: &str, service: &str, endpoints: usize) {
    let path = if system == UNIX { "unix" } else { "quic" };
    while node.directory().snapshot().endpoints(service).len() < endpoints
        || node.nodes().into_iter().filter_map(|peer| peer.path).any(|current| current != path)
    {
        sleep(POLL_INTERVAL).await;
    }
}
