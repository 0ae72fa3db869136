//! The PROXY protocol header, which passes the client's identity to the server, and addresses other than TCP.

use qmesh::{Address, StartError};
use qmesh_services::tunnel::{Exposure, Forwarding};
use tokio::{io::AsyncReadExt as _, net::TcpStream};

// `Scene` is the test fixture: an in-memory mesh. `in_time` awaits a future, and panics on a timeout.
use super::scene::{Scene, any_port, in_time, listener, socket};

#[tokio::test]
async fn the_proxy_header_has_the_clients_address_and_identity() {
    let scene = Scene::new();
    let (server, address) = listener().await;
    let _host = scene.exposer("host", Exposure::of(address).proxy_header(true)).await;
    let (_app, port) = scene.port(1).await;
    let client = TcpStream::connect(socket(port.address())).await.unwrap();
    let mut header = [0; 16];
    let mut stream = in_time(async {
        loop {
            let (mut stream, _) = server.accept().await.unwrap();
            stream.read_exact(&mut header).await.unwrap();
            // Skip health checks. Their header has the command LOCAL instead of PROXY (0x21).
            if header[12] == 0x21 {
                return stream;
            }
        }
    })
    .await;
    let mut rest = vec![0; usize::from(u16::from_be_bytes([header[14], header[15]]))];
    stream.read_exact(&mut rest).await.unwrap();
    assert_eq!(header[..12], *b"\r\n\r\n\0\r\nQUIT\n");
    assert_eq!(rest[..8], [127, 0, 0, 1, 127, 0, 0, 1]);
    assert_eq!(rest[8..10], client.local_addr().unwrap().port().to_be_bytes());
    assert_eq!(rest[12..], [&[0xD0, 0, 22][..], b"spiffe://test/node/app"].concat());
}

#[cfg(unix)]
#[tokio::test]
async fn both_ends_may_be_unix_sockets() {
    use std::io::ErrorKind;

    use tokio::{
        io::AsyncWriteExt as _,
        net::{UnixListener, UnixStream},
    };

    let scene = Scene::new();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let server = UnixListener::bind(path("server")).unwrap();
    let _host = scene.exposer("host", Exposure::of(Address::unix(path("server")))).await;
    let app = scene.node("app").start().await.unwrap();
    super::scene::wait_for_exposers(&app, 1).await;
    // A stale socket file of an exited process does not prevent listening.
    drop(UnixListener::bind(path("port")).unwrap());
    let port = Forwarding::to("db").listen(&app, &Address::unix(path("port"))).await.unwrap();
    let again = Forwarding::to("db").listen(&app, &Address::unix(path("port"))).await;
    assert_eq!(again.unwrap_err().kind(), ErrorKind::AddrInUse);
    let mut client = UnixStream::connect(path("port")).await.unwrap();
    client.write_all(b"hello").await.unwrap();
    client.shutdown().await.unwrap();
    let request = in_time(async {
        loop {
            let (mut stream, _) = server.accept().await.unwrap();
            let mut request = String::new();
            stream.read_to_string(&mut request).await.unwrap();
            if !request.is_empty() {
                return request;
            }
        }
    });
    assert_eq!(request.await, "hello");
    in_time(port.close()).await;
    assert!(!dir.path().join("port").exists());
}

#[tokio::test]
async fn a_quic_address_is_rejected_with_advice() {
    let scene = Scene::new();
    let wrong: Address = "quic://127.0.0.1:1".parse().unwrap();
    let started = scene.node("host").serve(Exposure::of(wrong.clone()).server("db")).start().await;
    let StartError::Service { reason, .. } = started.unwrap_err() else { panic!() };
    assert!(reason.contains("write tcp://HOST:PORT"), "{reason}");
    let app = scene.node("app").start().await.unwrap();
    let refused = Forwarding::to("db").listen(&app, &wrong).await.unwrap_err();
    assert!(refused.to_string().contains("write tcp://HOST:PORT"), "{refused}");
    // A TCP address is accepted.
    drop(Forwarding::to("db").listen(&app, &any_port()).await.unwrap());
}
