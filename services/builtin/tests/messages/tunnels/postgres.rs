//! Requests to cancel a query, when two servers share one tunnel name. The test servers implement just enough
//! of PostgreSQL's protocol.

use qmesh::Node;
use qmesh_services::tunnel::{Exposure, Forwarder, Forwarding, Protocol};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

// `Scene` is the test fixture: an in-memory mesh. `in_time` awaits a future, and panics on a timeout.
use super::scene::{Scene, accept, any_port, in_time, listener, socket, wait_for_exposers};

/// The startup message that a client sends first.
const START: &[u8] = b"\0\0\0\x0a\0\x03\0\0x\0";
const TLS_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
/// The messages AuthenticationOk, BackendKeyData and ReadyForQuery. The `N` in the key is a placeholder for
/// the server's index.
const STARTED: &[u8] = b"R\0\0\0\x08\0\0\0\0K\0\0\0\x0c\0\0\0\x07keyNZ\0\0\0\x05I";

struct Servers {
    all: [TcpListener; 2],
    hosts: [Node; 2],
    app: Node,
    port: Forwarder,
}

async fn servers(scene: &Scene) -> Servers {
    let ((one, first), (other, second)) = (listener().await, listener().await);
    let hosts = [
        scene.exposer("host-1", Exposure::of(first)).await,
        scene.exposer("host-2", Exposure::of(second)).await,
    ];
    let app = scene.node("app").start().await.unwrap();
    wait_for_exposers(&app, 2).await;
    let port = Forwarding::to("db").protocol(Protocol::Postgres).listen(&app, &any_port()).await.unwrap();
    Servers { all: [one, other], hosts, app, port }
}

impl Servers {
    /// Connects and sends the bytes `first`. Returns the client's socket, the index of the server that
    /// received the bytes, and that server's socket.
    async fn connect(&self, first: &[u8]) -> (TcpStream, usize, TcpStream) {
        let mut client = TcpStream::connect(socket(self.port.address())).await.unwrap();
        client.write_all(first).await.unwrap();
        let (number, mut stream) = in_time(async {
            tokio::select! {
                stream = accept(&self.all[0]) => (0, stream),
                stream = accept(&self.all[1]) => (1, stream),
            }
        })
        .await;
        expect(&mut stream, first).await;
        (client, number, stream)
    }
}

async fn expect(stream: &mut TcpStream, bytes: &[u8]) {
    let mut read = vec![0; bytes.len()];
    in_time(stream.read_exact(&mut read)).await.unwrap();
    assert_eq!(read, bytes);
}

/// Builds a request to cancel a query. Its key ends with the digit `number`, the index of the server that
/// runs the query.
fn cancel(number: usize) -> Vec<u8> {
    [b"\0\0\0\x10\x04\xd2\x16\x2e\0\0\0\x07key", &[b'0' + u8::try_from(number).unwrap()][..]].concat()
}

#[tokio::test]
async fn a_request_to_cancel_reaches_the_server_that_runs_the_query() {
    let scene = Scene::new();
    let servers = servers(&scene).await;
    let mut sessions = Vec::new();
    for _ in 0..4 {
        let (mut client, number, mut server) = servers.connect(START).await;
        let started = STARTED.iter().map(|byte| if *byte == b'N' { cancel(number)[15] } else { *byte });
        let started: Vec<_> = started.collect();
        server.write_all(&started).await.unwrap();
        expect(&mut client, &started).await;
        sessions.push((client, number, server));
    }
    let server_indices: Vec<_> = sessions.iter().map(|(_, number, _)| *number).collect();
    assert_eq!(
        server_indices.iter().sum::<usize>(),
        2,
        "sessions are spread over both servers: {server_indices:?}"
    );
    for wanted in [0, 1, 1, 0, 0] {
        let (_client, number, _server) = servers.connect(&cancel(wanted)).await;
        assert_eq!(number, wanted);
    }
}

#[tokio::test]
async fn encrypted_sessions_stay_with_one_server() {
    let scene = Scene::new();
    let servers = servers(&scene).await;
    let mut sessions = Vec::new();
    for _ in 0..4 {
        let (mut client, number, mut server) = servers.connect(TLS_REQUEST).await;
        server.write_all(b"S").await.unwrap();
        expect(&mut client, b"S").await;
        client.write_all(b"secret").await.unwrap();
        expect(&mut server, b"secret").await;
        sessions.push((client, number, server));
    }
    let (_client, cancel_server, _server) = servers.connect(&cancel(7)).await;
    let server_indices: Vec<_> = sessions.iter().map(|(_, number, _)| *number).collect();
    assert_eq!(
        server_indices, [cancel_server; 4],
        "an unknown key goes to the server of the encrypted sessions"
    );
}

#[tokio::test]
async fn a_server_without_encryption_gets_the_rest_in_plaintext() {
    let scene = Scene::new();
    let servers = servers(&scene).await;
    let mut sessions = Vec::new();
    for _ in 0..2 {
        let (mut client, number, mut server) = servers.connect(TLS_REQUEST).await;
        server.write_all(b"N").await.unwrap();
        expect(&mut client, b"N").await;
        client.write_all(START).await.unwrap();
        expect(&mut server, START).await;
        sessions.push((number, client, server));
    }
    assert_ne!(sessions[0].0, sessions[1].0, "sessions are spread over both servers");
}

#[tokio::test]
async fn encrypted_sessions_move_when_their_exposer_stops() {
    let scene = Scene::new();
    let servers = servers(&scene).await;
    let encrypt = async || {
        let (mut client, number, mut server) = servers.connect(TLS_REQUEST).await;
        server.write_all(b"S").await.unwrap();
        expect(&mut client, b"S").await;
        number
    };
    let first = encrypt().await;
    in_time(servers.hosts[first].clone().shutdown()).await;
    wait_for_exposers(&servers.app, 1).await;
    assert_ne!(encrypt().await, first);
}
