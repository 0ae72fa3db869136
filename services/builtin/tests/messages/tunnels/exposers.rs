//! Several servers behind one name: load balancing and failover.

use std::{io::ErrorKind, time::Duration};

use qmesh::{Rules, ServiceClient as _};
use qmesh_services::tunnel::{Exposure, TunnelClient};
use qmesh_test_support::wait::until;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

// `Scene` is the test fixture: an in-memory mesh. `in_time` awaits a future, and panics on a timeout.
use super::scene::{Scene, WAIT_MAX, accept, in_time, listener, socket, wait_for_exposers};

/// An interval long enough that no health check runs.
const NEVER: Duration = Duration::from_secs(3600);

/// Opens a connection, and waits until the server behind it has the first byte.
async fn open(port: &qmesh_services::tunnel::Forwarder, servers: &[&TcpListener]) -> (TcpStream, TcpStream) {
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(b"x").await.unwrap();
    let accepting = servers.iter().map(|server| Box::pin(accept(server)));
    let (mut stream, _, _) = in_time(futures_util::future::select_all(accepting)).await;
    stream.read_exact(&mut [0]).await.unwrap();
    (client, stream)
}

#[tokio::test]
async fn new_connections_go_to_the_least_loaded_exposer() {
    let scene = Scene::new();
    let ((one, first), (other, second)) = (listener().await, listener().await);
    let hosts = [
        scene.exposer("host-1", Exposure::of(first)).await,
        scene.exposer("host-2", Exposure::of(second)).await,
    ];
    let (app, port) = scene.port(2).await;
    let mut connections = Vec::new();
    for _ in 0..6 {
        connections.push(open(&port, &[&one, &other]).await);
    }
    for host in &hosts {
        let tunnel = app.client_named::<TunnelClient>("db").at(host.name());
        let served = tunnel.connections().await.unwrap();
        assert_eq!((served.open.len(), served.open[0].peer.as_str()), (3, "node/app"));
        assert!(served.open[0].client.as_ref().unwrap().starts_with("127.0.0.1:"));
    }
}

#[tokio::test]
async fn a_refusing_server_is_skipped_and_leaves_the_directory_until_it_recovers() {
    let scene = Scene::new();
    let ((server, address), (gone, gone_address)) = (listener().await, listener().await);
    let _hosts = [
        scene.exposer("host-1", Exposure::of(address).check_every(NEVER)).await,
        scene.exposer("host-2", Exposure::of(gone_address.clone()).check_every(NEVER)).await,
    ];
    let (app, port) = scene.port(2).await;
    drop(gone);
    let mut connections = Vec::new();
    for _ in 0..4 {
        connections.push(open(&port, &[&server]).await);
    }
    wait_for_exposers(&app, 1).await;
    let _back = TcpListener::bind(socket(&gone_address)).await.unwrap();
    wait_for_exposers(&app, 2).await;
}

#[tokio::test]
async fn a_tunnel_is_in_the_directory_while_its_server_accepts() {
    let scene = Scene::new();
    let (server, address) = listener().await;
    drop(server);
    let exposure = Exposure::of(address.clone()).check_every(Duration::from_millis(50));
    let _host = scene.exposer("host", exposure).await;
    let app = scene.node("app").start().await.unwrap();
    // `until` polls until the condition holds.
    until(WAIT_MAX, || app.nodes().len() == 2).await;
    assert!(app.directory().snapshot().endpoints("db").is_empty());
    let server = TcpListener::bind(socket(&address)).await.unwrap();
    wait_for_exposers(&app, 1).await;
    drop(server);
    wait_for_exposers(&app, 0).await;
}

#[tokio::test]
async fn a_client_is_reset_if_no_server_can_be_reached() {
    let scene = Scene::new();
    let (server, address) = listener().await;
    let _host = scene.exposer("host", Exposure::of(address).check_every(NEVER)).await;
    let (_app, port) = scene.port(1).await;
    drop(server);
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    assert_eq!(in_time(client.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn the_connections_of_a_dead_exposer_are_reset_and_the_next_client_is_served() {
    let scene = Scene::new();
    let ((one, first), (other, second)) = (listener().await, listener().await);
    let dying = scene.exposer("host-1", Exposure::of(first)).await;
    let (app, port) = scene.port(1).await;
    let (mut client, _stream) = open(&port, &[&one]).await;
    let _living = scene.exposer("host-2", Exposure::of(second)).await;
    wait_for_exposers(&app, 2).await;
    drop(dying);
    assert_eq!(in_time(client.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    open(&port, &[&other]).await;
}

#[tokio::test]
async fn a_connection_may_finish_while_its_exposer_drains() {
    let scene = Scene::new();
    let (server, host, app, port) = scene.tunnel().await;
    let (mut client, mut stream) = open(&port, &[&server]).await;
    let draining = host.clone();
    let drained = tokio::task::JoinSet::from_iter([async move { draining.shutdown().await }]);
    wait_for_exposers(&app, 0).await;
    stream.write_all(b"late").await.unwrap();
    drop(stream);
    let mut reply = Vec::new();
    in_time(client.read_to_end(&mut reply)).await.unwrap();
    assert_eq!(reply, b"late");
    drop(client);
    in_time(drained.join_all()).await;
}

#[tokio::test]
async fn an_exposer_at_its_connection_limit_is_skipped() {
    let scene = Scene::new();
    let ((one, first), (other, second)) = (listener().await, listener().await);
    let _hosts = [
        scene.exposer("host-1", Exposure::of(first).connections_max(1)).await,
        scene.exposer("host-2", Exposure::of(second)).await,
    ];
    let (_app, port) = scene.port(2).await;
    let mut connections = Vec::new();
    for _ in 0..5 {
        connections.push(open(&port, &[&one, &other]).await);
    }
    let at_one =
        connections.iter().filter(|(_, stream)| stream.local_addr().unwrap() == one.local_addr().unwrap());
    assert_eq!(at_one.count(), 1);
}

#[tokio::test]
async fn rules_decide_who_may_connect() {
    let scene = Scene::new();
    let (_server, address) = listener().await;
    let rules = Rules::new().allow(["node/other"], ["db/*"]).unwrap();
    let host = scene.node("host").serve(Exposure::of(address).server("db")).authorize_by(rules);
    let _host = host.start().await.unwrap();
    let (_app, port) = scene.port(1).await;
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    assert_eq!(in_time(client.read(&mut [0])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}
