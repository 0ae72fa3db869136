//! Sessions over each carrier, and the connections that each carrier rejects.

use std::{io::ErrorKind, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, header::ORIGIN};
use qmesh_transport::outside::{QuicConnection, QuicEnd, WebSocket, WebSocketMessage};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, ReadBuf},
    net::TcpStream,
};

use super::*;
use crate::Session;

async fn listen(address: &str, options: ListenOptions) -> Listener {
    Listener::bind(&address.parse().unwrap(), options).await.unwrap()
}

/// Accepts the next connection, and performs its handshake.
async fn accept_next(listener: &mut Listener) -> io::Result<Visitor> {
    listener.accept().await.unwrap().handshake(None).await
}

/// Returns listener options with a self-signed certificate for 127.0.0.1, and that certificate as PEM.
fn certificate() -> (ListenOptions, String) {
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate =
        PortCertificate::from_pem(&generated.cert.pem(), &generated.signing_key.serialize_pem()).unwrap();
    (ListenOptions { certificate: Some(certificate), ..ListenOptions::default() }, generated.cert.pem())
}

/// Sends more than one window of data from `opener`, and checks that `acceptor` echoes it after a half-close.
async fn echo(opener: &Session, acceptor: &Session) {
    let sent: Vec<u8> = (0..3_000_000_u32).map(|number| number.to_le_bytes()[1]).collect();
    let open = async {
        let mut channel = opener.open().await.unwrap();
        channel.write_all(&sent).await.unwrap();
        channel.shutdown().await.unwrap();
        let mut back = Vec::new();
        channel.read_to_end(&mut back).await.unwrap();
        assert!(back == sent, "{} bytes came back", back.len());
    };
    let accept = async {
        let (mut channel, mut got) = (acceptor.accept().await.unwrap(), Vec::new());
        channel.read_to_end(&mut got).await.unwrap();
        channel.write_all(&got).await.unwrap();
    };
    tokio::join!(open, accept);
}

#[tokio::test]
async fn a_quic_session_is_flushed_once_the_peer_has_acknowledged_its_writes() {
    let (options, pem) = certificate();
    let mut listener = listen("quic://127.0.0.1:0", options).await;
    let (dialer, address) = (Dialer::new().authorities(pem), listener.address().clone());
    let (ours, _theirs) = tokio::join!(dialer.dial(&address), accept_next(&mut listener));
    let ours = ours.unwrap();
    let mut channel = ours.open().await.unwrap();
    channel.write_all(b"buffered").await.unwrap();
    // The peer runs on this thread, so it has acknowledged nothing yet.
    assert!(futures_util::FutureExt::now_or_never(ours.flushed()).is_none());
    ours.flushed().await;
    assert!(!ours.is_closed());
}

#[tokio::test]
async fn every_carrier_opens_channels_both_ways_and_closes() {
    let dir = tempfile::tempdir().unwrap();
    let unix = format!("unix://{}", dir.path().join("peer").display());
    let with_ports = ["tcp", "tls", "ws", "wss", "quic"].map(|scheme| format!("{scheme}://127.0.0.1:0"));
    for address in with_ports.iter().chain(cfg!(unix).then_some(&unix)) {
        let (options, pem) = certificate();
        let mut listener = listen(address, options).await;
        let (dialer, address) = (Dialer::new().authorities(pem).token("sesame"), listener.address().clone());
        let (ours, theirs) = tokio::join!(dialer.dial(&address), accept_next(&mut listener));
        let (ours, theirs) = (ours.unwrap(), theirs.unwrap());
        assert_eq!(theirs.token.as_deref(), address.scheme().starts_with("ws").then_some("sesame"));
        assert!(!format!("{theirs:?} {dialer:?}").contains("sesame"));
        echo(&ours, &theirs.session).await;
        echo(&theirs.session, &ours).await;

        // The peer notices when a channel is closed. The peer also receives the data that was written just
        // before the session ended.
        let (opened, accepted) = tokio::join!(ours.open(), theirs.session.accept());
        let (_reader, writer) = accepted.unwrap().split();
        drop(opened.unwrap());
        writer.closed().await;
        let (opened, accepted) = tokio::join!(ours.open(), theirs.session.accept());
        let (mut opened, mut last) = (opened.unwrap(), [0; 4]);
        opened.write_all(b"last").await.unwrap();
        drop((opened, ours));
        accepted.unwrap().read_exact(&mut last).await.unwrap();
        assert_eq!(&last, b"last", "{address}");
        theirs.session.closed().await;
    }
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_refused() {
    for scheme in ["tls", "wss", "quic"] {
        let mut listener = listen(&format!("{scheme}://127.0.0.1:0"), certificate().0).await;
        let (dialer, address) = (Dialer::new().authorities(certificate().1), listener.address().clone());
        let (ours, theirs) = tokio::join!(dialer.dial(&address), accept_next(&mut listener));
        assert!(ours.is_err() && theirs.is_err(), "{scheme}");
    }
}

#[tokio::test]
async fn plaintext_is_rejected_outside_loopback() {
    for (address, remedy) in [("tcp://0.0.0.0:0", "tls://"), ("ws://[::]:0", "wss://")] {
        let address = address.parse().unwrap();
        let refusal = Listener::bind(&address, ListenOptions::default()).await.unwrap_err();
        assert!(refusal.to_string().contains(remedy), "{refusal}");
        assert_eq!(Dialer::new().dial(&address).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}

#[tokio::test]
async fn quic_is_wire_compatible_with_qtalk() {
    let mut listener = listen("quic://127.0.0.1:0", ListenOptions::default()).await;
    let socket = listener.address().host_port().unwrap().to_string().parse().unwrap();
    let dial = QuicConnection::dial(socket, "localhost", "qtalk-quic", None, 4);
    let (raw, visitor) = tokio::join!(dial, accept_next(&mut listener));
    let (raw, session) = (raw.unwrap(), visitor.unwrap().session);

    // A stream that lacks its first byte does not block other streams, and the value of that byte is ignored.
    let (_silent, (_reader, mut writer)) = (raw.open().await.unwrap(), raw.open().await.unwrap());
    std::future::poll_fn(|cx| writer.poll_write(cx, b"?hi")).await.unwrap();
    writer.finish();
    let (_first, mut second, mut got) = (session.accept().await, session.accept().await.unwrap(), Vec::new());
    second.read_to_end(&mut got).await.unwrap();
    assert_eq!(got, b"hi");

    let (_opened, (mut reader, _writer)) = (session.open().await.unwrap(), raw.accept().await.unwrap());
    let mut first = [0; 8];
    let mut first = ReadBuf::new(&mut first);
    std::future::poll_fn(|cx| reader.poll_read(cx, &mut first)).await.unwrap();
    assert_eq!(first.filled(), b"!");
    session.close();
    raw.closed().await;
    // `There` means that the other side closed the connection.
    assert!(matches!(raw.end(), Some(QuicEnd::There)));
}

#[tokio::test]
async fn over_quic_a_dropped_reader_blocks_nothing_and_a_truncated_write_is_detected() {
    let mut listener = listen("quic://127.0.0.1:0", ListenOptions::default()).await;
    let (dialer, address) = (Dialer::new(), listener.address().clone());
    let (ours, theirs) = tokio::join!(dialer.dial(&address), accept_next(&mut listener));
    let (ours, theirs, large) = (ours.unwrap(), theirs.unwrap().session, Bytes::from(vec![7; 2 << 20]));

    let mut opened = ours.open().await.unwrap();
    let (reader, _writer) = theirs.accept().await.unwrap().split();
    drop(reader);
    opened.write(large.clone()).await.unwrap();

    let (mut opened, mut accepted) = (ours.open().await.unwrap(), theirs.accept().await.unwrap());
    assert!(futures_util::FutureExt::now_or_never(opened.write(large)).is_none());
    drop(opened);
    accepted.read_to_end(&mut Vec::new()).await.unwrap_err();
}

async fn upgrade(listener: &mut Listener, origin: &str) -> (io::Result<WebSocket>, io::Result<Visitor>) {
    let address = listener.address().clone();
    let connect = async {
        let stream = TcpStream::connect(address.host_port().unwrap().to_string()).await?;
        let headers = HeaderMap::from_iter([(ORIGIN, origin.parse().unwrap())]);
        WebSocket::connect(stream, &address.to_string(), headers, 1 << 20).await
    };
    tokio::join!(connect, accept_next(listener))
}

#[tokio::test]
async fn websocket_upgrades_from_foreign_origins_are_rejected() {
    let mut listener = listen("ws://127.0.0.1:0", ListenOptions::default()).await;
    for (origin, is_accepted) in [
        ("http://localhost:8000", true),
        ("http://127.0.0.1/", true),
        ("http://[::1]:80", true),
        ("https://shop.example", false),
        ("http://localhost.shop.example", false),
        ("null", false),
    ] {
        let (client, server) = upgrade(&mut listener, origin).await;
        assert_eq!((client.is_ok(), server.is_ok()), (is_accepted, is_accepted), "{origin}");
    }
    let check_upgrade: Option<UpgradeCheck> = Some(Arc::new(|_, _| Err("not today".to_owned())));
    let mut listener =
        listen("ws://127.0.0.1:0", ListenOptions { check_upgrade, ..Default::default() }).await;
    assert_eq!(upgrade(&mut listener, "http://localhost").await.1.unwrap_err().to_string(), "not today");
}

#[tokio::test]
async fn each_message_is_one_websocket_message_and_text_ends_the_session() {
    let mut listener = listen("ws://127.0.0.1:0", ListenOptions::default()).await;
    let (client, server) = upgrade(&mut listener, "http://localhost").await;
    let (mut client, session) = (client.unwrap(), server.unwrap().session);
    let open = Bytes::from_static(b"\x64\0\0\0\x07\x40\0\0\0\x01\0\0\0");
    client.send(WebSocketMessage::Binary(open)).await.unwrap();
    session.accept().await.unwrap().write_all(b"hi").await.unwrap();
    for (kind, length) in [(101, 17), (104, 11), (105, 5), (106, 5)] {
        let Some(Ok(WebSocketMessage::Binary(message))) = client.next().await else { panic!("no message") };
        assert_eq!((message[0], message.len()), (kind, length));
    }
    client.send(WebSocketMessage::Text("hello".to_owned())).await.unwrap();
    let end = session.closed().await.to_string();
    assert!(end.contains("binary messages"), "{end}");
}

#[tokio::test]
async fn the_handshake_with_an_unresponsive_peer_times_out() {
    for scheme in ["ws", "tls"] {
        let mut listener = listen(&format!("{scheme}://127.0.0.1:0"), certificate().0).await;
        let _silent = TcpStream::connect(listener.address().host_port().unwrap().to_string()).await.unwrap();
        let arrival = listener.accept().await.unwrap();
        tokio::time::pause();
        let start = tokio::time::Instant::now();
        assert_eq!(arrival.handshake(None).await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert!(start.elapsed() < HANDSHAKE_TIME_MAX + Duration::from_secs(1));
        tokio::time::resume();
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_session_over_the_stdio_of_a_child_lasts_until_the_child_exits() {
    use tokio::process::Command;

    // `cat` sends each message back, so the session is its own peer.
    let session = Dialer::new().spawn(Command::new("cat")).unwrap();
    echo(&session, &session).await;
    Dialer::new().spawn(Command::new("true")).unwrap().closed().await;
}

#[test]
fn addresses_are_parsed_and_formatted() {
    for text in
        ["tcp://127.0.0.1:7", "tls://a.example:7", "ws://[::1]:7", "wss://a.example:443/rpc", "stdio:"]
    {
        assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
    }
    for (text, address, selector) in [
        ("tcp://localhost:7/svc/Upper", "tcp://localhost:7", "svc/Upper"),
        (" QUIC://[::1]:7/svc.Upper ", "quic://[::1]:7", "svc.Upper"),
        ("ws://localhost:7/rpc#/Upper", "ws://localhost:7/rpc", "Upper"),
        ("unix:///run/a.sock#svc/Upper", "unix:///run/a.sock", "svc/Upper"),
    ] {
        let target = Address::parse_with_selector(text).unwrap();
        assert_eq!((target.address.to_string().as_str(), target.selector.as_str()), (address, selector));
    }
    for text in ["tcp://localhost:7", "tcp://localhost:7/", "unix:///run/a.sock"] {
        assert!(matches!(Address::parse_with_selector(text), Err(AddressError::NoSelector(_))), "{text}");
    }
    for text in
        ["", "7000", "localhost:7000", "tcp://localhost", "memory://a", "http://localhost:7", "tcp://é:x"]
    {
        assert!(matches!(text.parse::<Address>(), Err(AddressError::Malformed(_))), "{text}");
    }
}
