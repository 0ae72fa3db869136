//! Tests with multicast DNS daemons. They use the loopback interface and a private port, so that nothing
//! reaches the network.

use std::time::Duration;

use futures_util::FutureExt as _;
use mdns_sd::IfKind;
use qmesh_test_support::wait::within;

use super::*;

/// Starts a daemon on a port that real multicast DNS does not use. Each test has its own port, below the
/// ephemeral range, so that no socket of another test can get it.
fn node(port: u16, mesh: &str, number: u8) -> Mdns {
    let new_daemon = move || {
        let daemon = ServiceDaemon::new_with_port(port)?;
        daemon.disable_interface(IfKind::All)?;
        daemon.enable_interface(IfKind::LoopbackV4)?;
        Ok(daemon)
    };
    Mdns::with_daemon(
        Box::new(new_daemon),
        &[mesh.to_owned(), "all".to_owned() + mesh],
        NodeId::from_bytes([number; 16]),
    )
    .unwrap()
}

/// Runs in real time, because the daemons are threads with real clocks.
#[tokio::test]
async fn nodes_discover_only_their_own_mesh_and_notice_departures() {
    // `lobby` and `cellar` are nodes of one mesh, and `stranger` belongs to another mesh.
    let (lobby, cellar, stranger) =
        (node(23_531, "test", 1), node(23_531, "test", 2), node(23_531, "other", 3));
    let limit = Duration::from_secs(10);
    let address = |port: u16| Address::quic(([127, 0, 0, 1], port).into());
    for (mdns, port) in [(&lobby, 1001), (&cellar, 1002), (&stranger, 1003)] {
        mdns.announce(&[Address::memory("unseen"), address(port)]).unwrap();
    }
    within(limit, "the lobby finds the cellar", || lobby.found().unwrap() == [address(1002)]).await;
    within(limit, "the cellar finds the lobby", || cellar.found().unwrap() == [address(1001)]).await;
    assert_eq!(stranger.found().unwrap(), []);

    drop(cellar);
    within(limit, "the lobby notices the departure", || lobby.found().unwrap().is_empty()).await;
}

#[tokio::test]
async fn a_dead_thread_is_noticed_and_its_successor_announces_and_discovers() {
    let limit = Duration::from_secs(10);
    let address = |port: u16| Address::quic(([127, 0, 0, 1], port).into());
    let lobby = node(23_533, "test", 1);
    lobby.announce(&[address(1001)]).unwrap();
    let mut running = Box::pin(lobby.run());
    assert!((&mut running).now_or_never().is_none());
    lobby.inner.daemon.lock().shutdown().unwrap();
    tokio::time::timeout(limit, running).await.unwrap().unwrap();

    assert!(lobby.run().now_or_never().is_none());
    let cellar = node(23_533, "test", 2);
    cellar.announce(&[address(1002)]).unwrap();
    within(limit, "the lobby finds the cellar", || lobby.found().unwrap() == [address(1002)]).await;
    within(limit, "the cellar finds the lobby", || cellar.found().unwrap() == [address(1001)]).await;
}

#[test]
fn the_announced_hash_of_a_mesh_is_stable() {
    assert_eq!(hash("test"), "9ec9f7918d7dfc40");
}

#[test]
fn nothing_is_announced_without_a_socket_address() {
    let mdns = node(23_532, "test", 1);
    mdns.announce(&[Address::memory("lobby")]).unwrap();
    assert_eq!(mdns.found().unwrap(), []);
}
