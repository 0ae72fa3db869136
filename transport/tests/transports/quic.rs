//! Guarantees of QUIC sessions beyond the conformance suite.

use std::{
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use qmesh_transport::{
    Address, Authority, BindError, CloseCode, Credentials, DialError, HandshakeError, Identity,
    IdentityError, IssueOptions, QuicConfig, QuicEndpoint, Role, Session, SessionClosed,
};
use quinn::{
    ConnectionError, TransportErrorCode, crypto::rustls::QuicClientConfig, rustls::AlertDescription,
};

use crate::insecure_tls;

fn identity() -> Identity {
    Identity::issued_by(&Authority::ephemeral("test").unwrap())
}

fn bind(address: &str, credentials: Credentials) -> QuicEndpoint {
    QuicEndpoint::bind(&address.parse().unwrap(), credentials, QuicConfig::default()).unwrap()
}

fn node(identity: &Identity, name: &str) -> QuicEndpoint {
    bind("quic://127.0.0.1:0", identity.credentials(name).unwrap())
}

async fn accept(endpoint: &QuicEndpoint) -> Result<Arc<dyn Session>, HandshakeError> {
    endpoint.listener().accept().await.unwrap().handshake().await
}

/// Opens a session from `a` to `b`, which listens on `address`.
async fn connect_pair(
    a: &QuicEndpoint,
    b: &QuicEndpoint,
    address: &Address,
) -> (Arc<dyn Session>, Arc<dyn Session>) {
    let dialer = a.dialer();
    let (dialed, accepted) = tokio::join!(dialer.dial(address, None), accept(b));
    (dialed.unwrap(), accepted.unwrap())
}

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

#[tokio::test]
async fn a_missing_certificate_is_reported_on_both_sides() {
    let endpoint = node(&identity(), "b");
    let (dialed, accepted) = tokio::join!(dial_anonymously(&endpoint, b"qmesh/1"), accept(&endpoint));
    assert_eq!(alert(&dialed), Some(AlertDescription::CertificateRequired));
    let error = accepted.unwrap_err();
    assert!(
        matches!(&error, HandshakeError::Refused { reason, .. } if reason == "it presented no certificate"),
        "{error}"
    );
}

#[tokio::test]
async fn a_peer_of_another_protocol_is_refused() {
    let endpoint = node(&identity(), "b");
    let (dialed, accepted) = tokio::join!(dial_anonymously(&endpoint, b"h3"), accept(&endpoint));
    assert_eq!(alert(&dialed), Some(AlertDescription::NoApplicationProtocol));
    assert!(matches!(accepted.unwrap_err(), HandshakeError::Transport { .. }));
}

#[tokio::test]
async fn a_host_name_is_dialled_at_the_address_that_answers() {
    let identity = identity();
    let b = node(&identity, "b");
    let client =
        QuicEndpoint::client(identity.client_credentials("cli").unwrap(), QuicConfig::default()).unwrap();
    let port = b.local_address().socket().unwrap().port();
    let (dialed, accepted) =
        connect_pair(&client, &b, &format!("quic://localhost:{port}").parse().unwrap()).await;
    assert_eq!((dialed.peer().name(), accepted.peer().name()), ("b", "cli"));
}

#[tokio::test]
async fn a_dial_only_endpoint_accepts_no_peer() {
    let client = QuicEndpoint::client(identity().credentials("a").unwrap(), QuicConfig::default()).unwrap();
    assert!(client.local_address().is_unspecified());
    client.close();
    assert!(client.listener().accept().await.is_none());
}

#[tokio::test]
#[ignore = "needs IPv6 on the loopback interface"]
async fn an_unspecified_ipv6_address_serves_both_families_and_shows_real_addresses() {
    let identity = identity();
    let credentials = identity.credentials("b").unwrap();
    let b =
        QuicEndpoint::bind(&"quic://[::]:0".parse().unwrap(), credentials, QuicConfig::default()).unwrap();
    let port = b.local_address().socket().unwrap().port();
    let a = node(&identity, "a");
    let address = Address::quic((Ipv4Addr::LOCALHOST, port).into());
    let (dialed, accepted) = connect_pair(&a, &b, &address).await;
    assert_eq!(accepted.remote_address(), a.local_address());
    assert_eq!(accepted.local_address(), address);
    assert_eq!(dialed.remote_address(), address);
}

#[tokio::test]
async fn closing_an_endpoint_closes_its_sessions_gracefully() {
    let identity = identity();
    let (a, b) = (node(&identity, "a"), node(&identity, "b"));
    let (dialed, accepted) = connect_pair(&a, &b, &b.local_address()).await;
    b.close();
    b.wait_idle().await;
    let (code, reason) = (CloseCode::SHUTDOWN, "shutting down".to_owned());
    assert_eq!(accepted.closed().await, SessionClosed::Local { code, reason: reason.clone() });
    let peer_closed = SessionClosed::Peer { code, reason };
    assert_eq!(dialed.closed().await, peer_closed);
    assert!(b.listener().accept().await.is_none());
}

#[tokio::test]
async fn an_endpoint_renews_its_certificate_and_keeps_its_sessions() {
    let authority = Authority::ephemeral("test").unwrap();
    let identity = Identity::issued_by(&authority);
    let good = authority.issue("b", Role::Node).unwrap();
    let mut options = IssueOptions::new("b", Role::Node);
    (options.key, options.not_after) = (Some(good.key().clone()), SystemTime::now() - Duration::from_secs(1));
    let expired = authority.issue_with(&options).unwrap().credentials().unwrap();

    let (a, b) = (node(&identity, "a"), bind("quic://127.0.0.1:0", expired));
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

#[tokio::test]
async fn a_session_reports_path_statistics() {
    let identity = identity();
    let (a, b) = (node(&identity, "a"), node(&identity, "b"));
    let (dialed, _accepted) = connect_pair(&a, &b, &b.local_address()).await;
    let stats = dialed.stats();
    assert!(stats.bytes_sent >= 1200 && stats.bytes_received > 0 && !stats.round_trip.is_zero(), "{stats:?}");
}

#[tokio::test]
async fn a_failed_bind_reports_the_reason() {
    let credentials = identity().credentials("a").unwrap();
    let bind = |address: &str, config: QuicConfig| {
        QuicEndpoint::bind(&address.parse().unwrap(), credentials.clone(), config).unwrap_err()
    };
    let holder = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let taken = Address::quic(holder.local_addr().unwrap()).to_string();
    let mut invalid = QuicConfig::default();
    invalid.mtu_max = 9000;
    assert!(matches!(bind("memory://a", QuicConfig::default()), BindError::Scheme(_)));
    assert!(matches!(bind("quic://mesh.example:0", QuicConfig::default()), BindError::HostName(_)));
    assert!(
        matches!(bind("quic://127.0.0.1:0", invalid), BindError::Config(error) if error.field == "mtu_max")
    );
    assert!(matches!(bind(&taken, QuicConfig::default()), BindError::Socket { .. }));
}

// === a QUIC client from outside the mesh ===

/// Dials `endpoint` without a certificate, and returns the connection's close reason.
async fn dial_anonymously(endpoint: &QuicEndpoint, protocol: &[u8]) -> ConnectionError {
    let mut tls = insecure_tls::client().with_no_client_auth();
    tls.alpn_protocols = vec![protocol.to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let client = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let target = endpoint.local_address().socket().unwrap();
    match client.connect_with(config, target, "stranger").unwrap().await {
        Ok(connection) => connection.closed().await,
        Err(error) => error,
    }
}

fn alert(error: &ConnectionError) -> Option<AlertDescription> {
    let ConnectionError::ConnectionClosed(close) = error else { return None };
    (0..=u8::MAX)
        .find(|alert| close.error_code == TransportErrorCode::crypto(*alert))
        .map(AlertDescription::from)
}

#[tokio::test]
#[ignore = "needs IPv6 on the loopback interface"]
async fn a_dial_between_ipv4_and_ipv6_fails_at_once() {
    let identity = identity();
    let credentials = identity.credentials("a").unwrap();
    let v6 =
        QuicEndpoint::bind(&"quic://[::1]:0".parse().unwrap(), credentials, QuicConfig::default()).unwrap();
    let v4 = node(&identity, "b");
    for (own, target) in [(&v6, &v4), (&v4, &v6)] {
        let start = tokio::time::Instant::now();
        let refused = own.dialer().dial(&target.local_address(), None).await.unwrap_err();
        assert!(matches!(refused, DialError::NoRoute { .. }), "{refused}");
        assert!(start.elapsed() < QuicConfig::default().handshake_timeout, "{refused}");
    }
}

#[tokio::test]
async fn an_endpoint_listens_on_localhost() {
    let b = bind("localhost:0", identity().credentials("b").unwrap());
    assert!(b.local_address().is_loopback());
}
