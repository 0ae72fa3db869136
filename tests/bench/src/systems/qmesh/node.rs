//! The settings of the nodes in all scenarios.

use std::{hint::black_box, net::Ipv4Addr, time::Duration};

use anyhow::{Context, Result};
use qmesh::{Address, Config, Identity, Node, NodeBuilder, directory::SeedSource};
use qmesh_bench_harness::{certificates::Certificates, scenarios::Scenario, system::Target};
use tokio::time::{interval, sleep, timeout};

use super::placement::Placement;

/// Timeout for a node to discover its servers.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The builder of a node, with defaults except for what the scenario sets. A setting for all nodes
/// of the benchmark belongs here.
pub(super) fn builder<P: Placement>(name: &str, scenario: &Scenario) -> NodeBuilder {
    let mut config = Config::default();
    config.shards = P::SHARDS;
    P::TRACING.configure(&mut config);
    config.quic.mtu_max = scenario.mtu.unwrap_or(config.quic.mtu_max);
    config.limits.message_bytes_max = config.limits.message_bytes_max.max(scenario.message_bytes_max());
    Node::builder(name).config(config).telemetry(P::TRACING.telemetry())
}

/// Like [`builder`], for a node with peers. Nodes on one host prefer Unix sockets, so a node that must use
/// QUIC or TCP listens on nothing else.
pub(super) fn member<P: Placement>(name: &str, scenario: &Scenario) -> NodeBuilder {
    let builder = builder::<P>(name, scenario);
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    match P::PATH {
        "quic" => builder.listen(Address::quic(any_port)),
        "tcp" => builder.listen(Address::tcp(any_port)),
        _ => builder,
    }
}

/// The identity that all nodes of one measurement share.
pub(super) fn identity(certificates: &Certificates) -> Result<Identity> {
    Ok(Identity::dev(certificates.folder().join("qmesh"))?)
}

/// The servers as seeds.
pub(super) fn seeds(target: &Target) -> SeedSource {
    SeedSource::Addresses(target.addresses.iter().copied().map(Address::quic).collect())
}

/// If `is_watched` is set, reads a node's traffic every second until the node stops.
pub(super) fn poll_traffic(node: &Node, is_watched: bool) {
    if !is_watched {
        return;
    }
    let watched = node.clone();
    drop(node.spawn(async move {
        let mut seconds = interval(Duration::from_secs(1));
        loop {
            seconds.tick().await;
            let report = watched.traffic();
            // Serialise the report, as the node does for `qmesh top`.
            drop(black_box(serde_json::to_vec(&report)));
        }
    }));
}

/// Waits until a service has this many endpoints.
pub(super) async fn wait_for(node: &Node, service: &str, endpoints: usize) -> Result<()> {
    let mut watch = node.directory().watch();
    let discovered = async {
        while node.directory().snapshot().endpoints(service).len() < endpoints {
            watch.next().await;
        }
    };
    timeout(DISCOVERY_TIMEOUT, discovered)
        .await
        .with_context(|| format!("timed out waiting for {endpoints} endpoints of {service}"))
}

/// Waits until every session uses `path`.
pub(super) async fn wait_for_path(node: &Node, path: &str) -> Result<()> {
    let moved = async {
        while node.nodes().into_iter().filter_map(|peer| peer.path).any(|current| current != path) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DISCOVERY_TIMEOUT, moved).await.with_context(|| format!("the sessions did not move to {path}"))
}
