//! Guarantees of TCP and Unix socket sessions beyond the conformance suite.

use std::{
    io::{ErrorKind, Read as _},
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::{Bytes, BytesMut};
use qmesh_transport::{
    Address, Arrival, Authority, BindError, CertificateRequest, CloseCode, Credentials, HandshakeError,
    Identity, IdentityError, IssueOptions, Issuer, Role, Session, SessionClosed, StreamConfig,
    StreamEndpoint,
};
use rustls::{AlertDescription, ClientConnection, Error, StreamOwned};
use tokio::{
    net::{TcpListener, TcpStream},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::insecure_tls;

fn identity() -> Identity {
    Identity::issued_by(&Authority::ephemeral("test").unwrap())
}

fn bind(address: &str, credentials: Credentials) -> StreamEndpoint {
    StreamEndpoint::bind(&address.parse().unwrap(), credentials, StreamConfig::default()).unwrap()
}

fn node(identity: &Identity, name: &str) -> StreamEndpoint {
    bind("tcp://127.0.0.1:0", identity.credentials(name).unwrap())
}

async fn accept(endpoint: &StreamEndpoint) -> Result<Arc<dyn Session>, HandshakeError> {
    endpoint.listener().accept().await.unwrap().handshake().await
}

/// Opens a session from `a` to `b`, which listens on `address`.
async fn connect_pair(
    a: &StreamEndpoint,
    b: &StreamEndpoint,
    address: &Address,
) -> (Arc<dyn Session>, Arc<dyn Session>) {
    let dialer = a.dialer();
    let (dialed, accepted) = tokio::join!(dialer.dial(address, None), accept(b));
    (dialed.unwrap(), accepted.unwrap())
}

// === sessions ===

#[tokio::test]
async fn a_waiting_listener_accepts_at_its_new_address_after_a_rebind() {
    let identity = identity();
    let fixed = node(&identity, "fixed");
    let moving = node(&identity, "moving");
    let before = moving.local_address();
    moving.rebind(fixed.local_address().socket().unwrap()).unwrap_err();
    assert_eq!(moving.local_address(), before, "a failed rebind changes nothing");

    let move_and_dial = async {
        moving.rebind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        fixed.dialer().dial(&moving.local_address(), None).await.unwrap()
    };
    let (accepted, dialed) = tokio::join!(accept(&moving), move_and_dial);
    assert_ne!(dialed.remote_address(), before);
    assert_eq!(accepted.unwrap().local_address(), dialed.remote_address());
}

/// Forwards all bytes until `silence` is cancelled. The connections then stay open.
async fn relay(listener: TcpListener, target: Address, silence: CancellationToken) {
    let (mut near, _) = listener.accept().await.unwrap();
    let mut far = TcpStream::connect(target.socket().unwrap()).await.unwrap();
    let passed = silence.run_until_cancelled(tokio::io::copy_bidirectional(&mut near, &mut far)).await;
    assert!(passed.is_none(), "a connection ended");
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn a_half_open_connection_is_detected_by_the_idle_timeout() {
    let identity = identity();
    let mut config = StreamConfig::local();
    (config.idle_timeout, config.keep_alive) = (Duration::from_secs(3), Duration::from_secs(1));
    let bind = |name| {
        let credentials = identity.credentials(name).unwrap();
        StreamEndpoint::bind(&"tcp://127.0.0.1:0".parse().unwrap(), credentials, config.clone()).unwrap()
    };
    let (a, b) = (bind("a"), bind("b"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (relay_address, silence) = (Address::tcp(listener.local_addr().unwrap()), CancellationToken::new());
    let scenario = async {
        let (dialed, accepted) = connect_pair(&a, &b, &relay_address).await;
        tokio::time::sleep(config.idle_timeout * 2).await;
        silence.cancel();
        let start = Instant::now();
        let close_reasons = tokio::join!(dialed.closed(), accepted.closed());
        assert_eq!(close_reasons, (SessionClosed::Silent, SessionClosed::Silent));
        let took = start.elapsed();
        // The limit leaves slack for a paused machine. Without the idle timeout, the kernel would take
        // minutes to notice.
        assert!(took < config.idle_timeout * 2, "after {took:?}");
    };
    tokio::select! {
        () = relay(listener, b.local_address(), silence.clone()) => {}
        () = scenario => {}
    }
}

#[tokio::test]
async fn a_bulk_transfer_does_not_delay_small_calls_on_another_channel() {
    const ROUNDS: u32 = 200;
    let identity = identity();
    let (a, b) = (node(&identity, "a"), node(&identity, "b"));
    let (dialed, accepted) = connect_pair(&a, &b, &b.local_address()).await;
    let mut bulk = dialed.open().await.unwrap();
    bulk.writer.write_all(Bytes::from_static(b"!")).await.unwrap();
    let mut arriving = accepted.accept().await.unwrap();
    let mut small = dialed.open().await.unwrap();
    small.writer.write_all(Bytes::from_static(b"?")).await.unwrap();
    let mut echo = accepted.accept().await.unwrap();
    let chunk = Bytes::from(vec![7; 1 << 20]);
    let sending = async { while bulk.writer.write_all(chunk.clone()).await.is_ok() {} };
    let receiving = async {
        let mut buffer = BytesMut::new();
        while arriving.reader.read(&mut buffer, 1 << 20).await.is_ok() {
            buffer.clear();
        }
    };
    let echoing = async {
        let mut buffer = BytesMut::new();
        while echo.reader.read(&mut buffer, 100).await.is_ok() {
            if echo.writer.write_all(buffer.split().freeze()).await.is_err() {
                return;
            }
        }
    };
    let calling = async {
        let (mut buffer, start) = (BytesMut::new(), Instant::now());
        for _ in 0..ROUNDS {
            small.reader.read(&mut buffer, 100).await.unwrap();
            small.writer.write_all(buffer.split().freeze()).await.unwrap();
        }
        start.elapsed() / ROUNDS
    };
    let per_call = tokio::select! {
        per_call = calling => per_call,
        ((), (), ()) = async { tokio::join!(sending, receiving, echoing) } => panic!("the session ended"),
    };
    // Waiting behind the bulk channel's whole window would take several times as long.
    assert!(per_call < Duration::from_millis(20), "{per_call:?} for each call");
}

#[tokio::test]
async fn closing_an_endpoint_closes_its_sessions_gracefully() {
    let identity = identity();
    let (a, b) = (node(&identity, "a"), node(&identity, "b"));
    let (dialed, accepted) = connect_pair(&a, &b, &b.local_address()).await;
    b.close();
    let (code, reason) = (CloseCode::SHUTDOWN, "shutting down".to_owned());
    assert_eq!(accepted.closed().await, SessionClosed::Local { code, reason: reason.clone() });
    assert_eq!(dialed.closed().await, SessionClosed::Peer { code, reason });
    b.wait_idle().await;
    assert!(b.listener().accept().await.is_none());
    let again =
        StreamEndpoint::bind(&b.local_address(), identity.credentials("b").unwrap(), StreamConfig::default());
    assert!(again.is_ok(), "the port was released: {again:?}");
}

#[tokio::test]
async fn a_session_reports_path_statistics() {
    let identity = identity();
    let (a, b) = (node(&identity, "a"), node(&identity, "b"));
    let port = b.local_address().socket().unwrap().port();
    let (dialed, accepted) = connect_pair(&a, &b, &format!("tcp://localhost:{port}").parse().unwrap()).await;
    for session in [&dialed, &accepted] {
        let mut channel = session.open().await.unwrap();
        channel.writer.write_all(Bytes::from_static(b"hello")).await.unwrap();
        channel.writer.finish().unwrap();
        channel.writer.delivered().await;
        let stats = session.stats();
        assert!(stats.bytes_sent > 0 && stats.bytes_received > 0 && !stats.round_trip.is_zero(), "{stats:?}");
    }
}

// === certificates ===

#[tokio::test]
async fn an_endpoint_renews_its_certificate_and_keeps_its_sessions() {
    let authority = Authority::ephemeral("test").unwrap();
    let identity = Identity::issued_by(&authority);
    let good = authority.issue("b", Role::Node).unwrap();
    let mut options = IssueOptions::new("b", Role::Node);
    (options.key, options.not_after) = (Some(good.key().clone()), SystemTime::now() - Duration::from_secs(1));
    let expired = authority.issue_with(&options).unwrap().credentials().unwrap();

    let (a, b) = (node(&identity, "a"), bind("tcp://127.0.0.1:0", expired));
    let (dialer, address) = (a.dialer(), b.local_address());
    let (dialed, accepted) = tokio::join!(dialer.dial(&address, None), accept(&b));
    assert!(dialed.is_err() && accepted.is_err());
    b.renew(good.credentials().unwrap()).unwrap();
    let (dialed, _accepted) = connect_pair(&a, &b, &address).await;
    b.renew(good.credentials().unwrap()).unwrap();
    dialed.open().await.unwrap();
    let other = b.renew(identity.credentials("a").unwrap());
    assert!(matches!(other, Err(IdentityError::OtherKey)));
}

/// If UDP is blocked, this is the only way for a host to join.
#[tokio::test]
async fn a_new_host_gets_its_certificate_and_renews_it_over_a_stream() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("authority");
    Authority::init(&home, "home").unwrap();
    let issuer = Issuer::open(&home).unwrap();
    let socket = format!("unix://{}", dir.path().join("cellar.sock").display());
    for address in ["tcp://127.0.0.1:0"].into_iter().chain(cfg!(unix).then_some(socket.as_str())) {
        let cellar = bind(address, Identity::open(dir.path()).unwrap().credentials("cellar").unwrap());
        let attic = tempfile::tempdir().unwrap();
        let token = issuer.invite("attic", Role::Node, vec![cellar.local_address()]).unwrap().token();
        let refused = tokio::join!(Identity::join(&token, attic.path()), accept(&cellar)).0.unwrap_err();
        assert!(refused.to_string().contains("it admits no new hosts"), "{refused}");

        cellar.admit_newcomers(true);
        let answering = async {
            let Arrival::Newcomer(newcomer) = arrival(&cellar).await else {
                panic!("expected a joining host")
            };
            let CertificateRequest::New(request) = newcomer.request() else {
                panic!("expected an invitation")
            };
            let certified = issuer.admit(request).unwrap();
            newcomer.answer(Ok(certified.certificate)).await;
        };
        let (joined, ()) = tokio::join!(Identity::join(&token, attic.path()), answering);
        let joined = joined.unwrap().credentials("attic").unwrap();

        let attic = StreamEndpoint::client(joined, StreamConfig::default()).unwrap();
        let answering = async {
            let Arrival::Newcomer(newcomer) = arrival(&cellar).await else { panic!("expected a renewal") };
            // `Again` is a request to renew a certificate.
            assert!(matches!(newcomer.request(), CertificateRequest::Again(_)));
            newcomer.answer(Err("not today".to_owned())).await;
        };
        let ca_address = cellar.local_address();
        let (answer, ()) = tokio::join!(attic.ask_for_renewal(&ca_address), answering);
        assert_eq!(answer.unwrap(), Err("not today".to_owned()));
        connect_pair(&attic, &cellar, &ca_address).await;
    }
}

async fn arrival(endpoint: &StreamEndpoint) -> Arrival {
    endpoint.listener().accept().await.unwrap().arrival().await.unwrap()
}

// === invalid peers ===

#[tokio::test]
async fn a_peer_without_a_certificate_or_of_another_protocol_is_refused_and_learns_why() {
    let endpoint = node(&identity(), "b");
    let (dialed, accepted) = tokio::join!(dial_anonymously(&endpoint, b"qmesh/1"), accept(&endpoint));
    assert_eq!(dialed, AlertDescription::CertificateRequired);
    let error = accepted.unwrap_err();
    assert!(
        matches!(&error, HandshakeError::Refused { reason, .. } if reason == "it presented no certificate"),
        "{error}"
    );
    let (dialed, accepted) = tokio::join!(dial_anonymously(&endpoint, b"h2"), accept(&endpoint));
    assert_eq!(dialed, AlertDescription::NoApplicationProtocol);
    assert!(matches!(accepted.unwrap_err(), HandshakeError::Transport { .. }));
}

/// Dials `endpoint` without a certificate, and returns the alert that closes the connection.
async fn dial_anonymously(endpoint: &StreamEndpoint, protocol: &[u8]) -> AlertDescription {
    let mut tls = insecure_tls::client().with_no_client_auth();
    tls.alpn_protocols = vec![protocol.to_vec()];
    let target = endpoint.local_address().socket().unwrap();
    let error = tokio::task::spawn_blocking(move || {
        let connection = ClientConnection::new(Arc::new(tls), "stranger".try_into().unwrap()).unwrap();
        let mut stream = StreamOwned::new(connection, std::net::TcpStream::connect(target).unwrap());
        stream.read(&mut [0]).unwrap_err()
    });
    match error.await.unwrap().downcast::<Error>().unwrap() {
        Error::AlertReceived(alert) => alert,
        other => panic!("{other}"),
    }
}

// === binding ===

#[tokio::test]
async fn a_dial_only_endpoint_accepts_no_peer() {
    let client =
        StreamEndpoint::client(identity().credentials("a").unwrap(), StreamConfig::default()).unwrap();
    assert!(client.local_address().is_unspecified());
    client.close();
    assert!(client.listener().accept().await.is_none());
}

#[tokio::test]
async fn a_failed_bind_reports_the_reason() {
    let credentials = identity().credentials("a").unwrap();
    let bind = |address: &str, config: StreamConfig| {
        StreamEndpoint::bind(&address.parse().unwrap(), credentials.clone(), config).unwrap_err()
    };
    let holder = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let taken = Address::tcp(holder.local_addr().unwrap()).to_string();
    let mut invalid = StreamConfig::default();
    invalid.send_window = 0;
    assert!(matches!(bind("memory://a", StreamConfig::default()), BindError::Scheme(_)));
    assert!(matches!(bind("tcp://mesh.example:0", StreamConfig::default()), BindError::HostName(_)));
    assert!(
        matches!(bind("tcp://127.0.0.1:0", invalid), BindError::Config(error) if error.field == "send_window")
    );
    assert!(
        matches!(bind(&taken, StreamConfig::default()), BindError::Socket { source, .. } if source.kind() == ErrorKind::AddrInUse)
    );
}

#[tokio::test]
#[cfg(unix)]
async fn a_unix_socket_belongs_to_one_endpoint_until_it_is_closed() {
    let (dir, identity) = (tempfile::tempdir().unwrap(), identity());
    let path = dir.path().join("a.sock");
    let address = Address::unix(path.to_str().unwrap());
    let bind = || StreamEndpoint::bind(&address, identity.credentials("a").unwrap(), StreamConfig::default());
    let first = bind().unwrap();
    assert!(matches!(bind(), Err(BindError::Taken(taken)) if taken == address));
    first.close();
    assert!(!path.exists());
    bind().unwrap();
}
