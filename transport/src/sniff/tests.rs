//! Tests of how a port handles each kind of client.

use qmesh_test_support::golden;
use rustls::{SignatureScheme, client::ResolvesClientCert, sign::CertifiedKey};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
    time::{Duration, Instant, sleep},
};
use tokio_rustls::TlsConnector;

use super::*;
use crate::{
    Address, Authority, Identity, NodeId, WebConfig,
    tls::{PROTOCOL, Tls},
    websocket::Web,
};

/// A port of the node `lobby`, and the mesh that it belongs to.
struct Port {
    acceptor: Acceptor,
    dispatcher: Arc<Dispatcher>,
    mesh: Identity,
}

impl Port {
    fn new() -> Self {
        let mesh = Identity::issued_by(&Authority::ephemeral("test").unwrap());
        let tls = Arc::new(Tls::new(mesh.credentials("lobby").unwrap()));
        let web = Web::new(&WebConfig::default()).unwrap();
        let dispatcher = Arc::new(Dispatcher::new(tls, web));
        Self { acceptor: Acceptor::new(Arc::clone(&dispatcher)), dispatcher, mesh }
    }

    fn connect(&mut self) -> DuplexStream {
        let (peer, own) = duplex(16 << 10);
        let end = |name| Address::memory(name);
        self.acceptor
            .add_connection(Box::new(own), Ends { local: end("lobby"), remote: end("peer"), process: None });
        peer
    }

    /// Drives the port until `future` completes. No peer may request a session in that time.
    async fn serve<T>(&mut self, future: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = future => done,
            request = self.acceptor.next() => panic!("{} wants a session", request.ends.remote),
        }
    }

    /// Sends `bytes`, and returns everything received until the connection closes.
    async fn exchange(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut peer = self.connect();
        self.serve(async {
            peer.write_all(bytes).await.unwrap();
            let mut response = Vec::new();
            peer.read_to_end(&mut response).await.unwrap();
            response
        })
        .await
    }

    fn dialer(&self, name: &str) -> Tls {
        Tls::new(self.mesh.credentials(name).unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_browser_gets_a_notice_with_the_console_url() {
    let mut port = Port::new();
    let request = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let response = String::from_utf8(port.exchange(request).await).unwrap();
    let (head, text) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{head}");
    assert!(head.contains(&format!("Content-Length: {}\r\n", text.len())), "{head}");
    assert_eq!(text, "This port is for nodes of a qmesh mesh, and serves no pages.\n");
    *port.dispatcher.console.write() = Some("http://127.0.0.1:9090/".to_owned());
    let response = String::from_utf8(port.exchange(request).await).unwrap();
    assert!(response.ends_with("\nThe console of this node is at http://127.0.0.1:9090/\n"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn gopher_pipe_gets_a_heartbeat_reply_and_an_error_for_calls() {
    // `golden::vector` loads a frame from the stored test vectors of the protocol.
    let heartbeat = golden::vector("gopher_pipe", "gopher_heartbeat");
    let no_calls = golden::vector("gopher_pipe", "gopher_no_calls");
    let call = golden::vector("gopher_pipe", "gopher_call");
    let close = golden::vector("gopher_pipe", "gopher_close");
    let mut port = Port::new();
    let frames = [&heartbeat[..], &call, &heartbeat, &close, b"never read"].concat();
    assert_eq!(port.exchange(&frames).await, [&heartbeat[..], &no_calls, &heartbeat].concat());
    let too_long = golden::vector("gopher_pipe", "gopher_too_long");
    assert_eq!(port.exchange(&too_long).await, b"");
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_sends_too_little_is_disconnected_after_five_seconds() {
    let mut port = Port::new();
    let send_slowly = |mut peer: DuplexStream, bytes: &'static [u8]| async move {
        let started = Instant::now();
        for byte in bytes {
            sleep(Duration::from_secs(1)).await;
            if peer.write_u8(*byte).await.is_err() {
                break;
            }
        }
        let _end = peer.read_u8().await.unwrap_err();
        started.elapsed()
    };
    for bytes in [&b""[..], b"GET / HTTP/1.1", b"\x16\x03\x01\x01\0\x01\0\0\xfc", b"\x02\0\0\0"] {
        let peer = port.connect();
        let elapsed = port.serve(send_slowly(peer, bytes)).await;
        assert!((5..=6).contains(&elapsed.as_secs()), "{bytes:?}: after {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn exceeding_the_connection_limit_closes_the_oldest() {
    let mut port = Port::new();
    let mut peers: Vec<_> = (0..=UNDECIDED_MAX).map(|_| port.connect()).collect();
    let started = Instant::now();
    let _end = port.serve(peers[0].read_u8()).await.unwrap_err();
    assert_eq!(started.elapsed(), Duration::ZERO);
    port.serve(async {
        for peer in &mut peers[1..] {
            peer.write_all(b"\x02\0\0\0\0").await.unwrap();
            assert_eq!(peer.read_u8().await.unwrap(), 2);
        }
    })
    .await;
}

#[tokio::test]
async fn a_node_connection_becomes_a_session_request_with_all_its_bytes() {
    let mut port = Port::new();
    let config = port.dialer("attic").dialer(PROTOCOL, None).unwrap().config;
    let mut hello = Vec::new();
    let name = "qmesh".try_into().unwrap();
    rustls::ClientConnection::new(Arc::new(config), name).unwrap().write_tls(&mut hello).unwrap();
    let mut peer = port.connect();
    let (first, last) = hello.split_at(hello.len() - 1);
    let sending = async {
        peer.write_all(first).await.unwrap();
        tokio::task::yield_now().await;
        peer.write_all(last).await.unwrap();
    };
    let (mut session_request, ()) = tokio::join!(port.acceptor.next(), sending);
    let mut read = vec![0; hello.len()];
    session_request.stream.read_exact(&mut read).await.unwrap();
    assert_eq!((session_request.ends.remote, read), (Address::memory("peer"), hello));
}

#[tokio::test]
async fn a_node_connection_over_websocket_becomes_a_session_request() {
    let mut port = Port::new();
    let config = port.dialer("attic").dialer(PROTOCOL, None).unwrap().config;
    let (peer, web) = (port.connect(), Web::new(&WebConfig::default()).unwrap());
    let server_address = "ws://lobby/any/path".parse().unwrap();
    let dialing = async {
        let stream = web.dial(peer, &server_address).await.unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        drop(connector.connect("qmesh".try_into().unwrap(), stream).await);
    };
    let accepting = async { drop(port.acceptor.next().await) };
    tokio::join!(dialing, accepting);
}

/// A client without a certificate.
#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[tokio::test]
async fn a_custom_protocol_gets_the_identity_of_an_authenticated_peer() {
    let mut port = Port::new();
    let mut custom_clients = port.dispatcher.protocols.read().add(Protocol::alpn("chat/1")).unwrap();
    for has_certificate in [true, false] {
        let dialer = port.dialer("attic");
        let lobby: NodeId = port.mesh.credentials("lobby").unwrap().id();
        let mut config = dialer.dialer(b"chat/1", Some(lobby)).unwrap().config;
        if !has_certificate {
            config.client_auth_cert_resolver = Arc::new(NoCertificate);
        }
        let peer = port.connect();
        let client_task = async {
            let connector = TlsConnector::from(Arc::new(config));
            let mut stream = connector.connect("qmesh".try_into().unwrap(), peer).await.unwrap();
            stream.write_all(b"hello").await.unwrap();
            let mut visitor = custom_clients.accept().await.unwrap();
            let mut greeting = [0; 5];
            visitor.stream.read_exact(&mut greeting).await.unwrap();
            assert_eq!(&greeting, b"hello");
            visitor.peer
        };
        let peer = port.serve(client_task).await;
        assert_eq!(peer.as_ref().map(crate::PeerIdentity::name), has_certificate.then_some("attic"));
    }
}

#[tokio::test]
async fn a_custom_protocol_gets_matching_connections_until_it_is_removed() {
    let mut port = Port::new();
    let mut custom_clients = port.dispatcher.protocols.read().add(Protocol::first_bytes("SSH-")).unwrap();
    let mut http_clients = port.dispatcher.protocols.read().add(Protocol::http()).unwrap();
    for (handler, sent) in
        [(&mut custom_clients, &b"SSH-2.0-any\r\n"[..]), (&mut http_clients, b"GET / HTTP/1.1\r\n\r\n")]
    {
        let mut peer = port.connect();
        let client_task = async {
            peer.write_all(sent).await.unwrap();
            let mut visitor = handler.accept().await.unwrap();
            let mut read = vec![0; sent.len()];
            visitor.stream.read_exact(&mut read).await.unwrap();
            (visitor.peer, read)
        };
        assert_eq!(port.serve(client_task).await, (None, sent.to_vec()));
    }
    drop(custom_clients);
    assert_eq!(port.exchange(b"SSH-2.0-any\r\n").await, b"", "the protocol was unregistered");
    port.dispatcher.protocols.read().close();
    assert!(http_clients.accept().await.is_none());
}

#[test]
fn a_protocol_that_could_be_mistaken_for_another_is_not_added() {
    let protocols = Protocols::default();
    let _chat = protocols.add(Protocol::alpn("chat/1")).unwrap();
    let _ssh = protocols.add(Protocol::first_bytes("SSH-")).unwrap();
    for (protocol, why) in [
        (Protocol::alpn("chat/1"), "the protocol `chat/1` is already registered"),
        (Protocol::first_bytes("SSH-2"), "shares a prefix with a registered protocol"),
        (Protocol::first_bytes("SS"), "shares a prefix with a registered protocol"),
        (Protocol::first_bytes("GE"), "use `Protocol::http`"),
        (Protocol::first_bytes(b"\x16\x03\x01"), "use `Protocol::alpn`"),
        (Protocol::first_bytes(""), "1 to 64 bytes"),
        (Protocol::alpn("qmesh/2"), "belong to qmesh"),
        (Protocol::alpn(""), "1 to 255 bytes"),
    ] {
        let error = protocols.add(protocol).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}
