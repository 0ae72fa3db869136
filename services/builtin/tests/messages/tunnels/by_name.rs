//! Clients that use SOCKS 5 to choose a tunnel by its name.

use qmesh_services::tunnel::Forwarding;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

// `Scene` is the test fixture: an in-memory mesh. `in_time` awaits a future, and panics on a timeout.
use super::scene::{Scene, accept, any_port, in_time, socket};

/// Builds a SOCKS 5 CONNECT request for port 5432 of `host`.
fn request(host: &str) -> Vec<u8> {
    let length = u8::try_from(host.len()).unwrap();
    [&[5, 1, 0, 3, length][..], host.as_bytes(), &[0x15, 0x38]].concat()
}

#[tokio::test]
async fn a_socks_client_reaches_the_tunnel_that_it_names() {
    let scene = Scene::new();
    let (server, _host, app, _port) = scene.tunnel().await;
    let port = Forwarding::socks().listen(&app, &any_port()).await.unwrap();
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(&[5, 1, 0]).await.unwrap();
    let mut greeting_reply = [0; 2];
    in_time(client.read_exact(&mut greeting_reply)).await.unwrap();
    assert_eq!(greeting_reply, [5, 0]);
    // A client may send data without waiting for the reply.
    client.write_all(&[&request("db.mesh")[..], b"hello"].concat()).await.unwrap();
    let mut reply = [0; 10];
    in_time(client.read_exact(&mut reply)).await.unwrap();
    assert_eq!(reply[..2], [5, 0]);
    let mut stream = accept(&server).await;
    let mut received = [0; 5];
    in_time(stream.read_exact(&mut received)).await.unwrap();
    assert_eq!(&received, b"hello");
}

#[tokio::test]
async fn hosts_outside_the_mesh_are_rejected() {
    let scene = Scene::new();
    let app = scene.node("app").start().await.unwrap();
    let port = Forwarding::socks().listen(&app, &any_port()).await.unwrap();
    let mut client = TcpStream::connect(socket(port.address())).await.unwrap();
    client.write_all(&[&[5, 1, 0][..], &request("example.com")].concat()).await.unwrap();
    let mut reply = Vec::new();
    in_time(client.read_to_end(&mut reply)).await.unwrap();
    assert_eq!(reply[..4], [5, 0, 5, 2]);
}
