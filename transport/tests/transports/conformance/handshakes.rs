//! Tests of which peers are accepted or rejected, and of the errors on both sides.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use qmesh_transport::{Address, Authority, Credentials, DialError, HandshakeError, IssueOptions, Role};
use tokio::sync::oneshot;

use super::{Endpoint, Fixture, assert_delivers, mesh};

const HOUR: Duration = Duration::from_secs(60 * 60);

fn authority() -> Authority {
    Authority::ephemeral("test").unwrap()
}

fn issue(authority: &Authority, name: &str, role: Role) -> Credentials {
    authority.issue(name, role).unwrap().credentials().unwrap()
}

fn issue_for(
    authority: &Authority,
    name: &str,
    not_before: SystemTime,
    not_after: SystemTime,
) -> Credentials {
    let mut options = IssueOptions::new(name, Role::Node);
    (options.not_before, options.not_after) = (not_before, not_after);
    authority.issue_with(&options).unwrap().credentials().unwrap()
}

fn expired(authority: &Authority, name: &str) -> Credentials {
    issue_for(authority, name, SystemTime::now() - 2 * HOUR, SystemTime::now() - HOUR)
}

fn not_yet_valid(authority: &Authority, name: &str) -> Credentials {
    issue_for(authority, name, SystemTime::now() + HOUR, SystemTime::now() + 2 * HOUR)
}

/// Lets `dialer` dial `acceptor`, both new endpoints, and returns the two errors.
async fn refusals(
    fixture: &impl Fixture,
    dialer: Credentials,
    acceptor: Credentials,
) -> (DialError, HandshakeError) {
    let (a, b) = (fixture.bind("a", dialer), fixture.bind("b", acceptor));
    let (dialed, accepted) = b.connect_from(&a, None).await;
    (dialed.unwrap_err(), accepted.unwrap_err())
}

fn dialer_refused_peer(error: &DialError) -> &str {
    let DialError::RefusedPeer { reason, .. } = error else { panic!("{error}") };
    reason
}

fn dialer_was_refused(error: &DialError) -> &str {
    let DialError::RefusedByPeer { reason, .. } = error else { panic!("{error}") };
    reason
}

fn acceptor_refused_peer(error: &HandshakeError) -> &str {
    let HandshakeError::Refused { reason, .. } = error else { panic!("{error}") };
    reason
}

fn acceptor_was_refused(error: &HandshakeError) -> &str {
    let HandshakeError::RefusedByPeer { reason, .. } = error else { panic!("{error}") };
    reason
}

pub(crate) async fn an_unexpected_node_is_refused(fixture: &impl Fixture) {
    let mesh = mesh();
    let [a, b] = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap()));
    let [b_id, expected] = ["b", "c"].map(|name| mesh.credentials(name).unwrap().id());
    let (dialed, accepted) = b.connect_from(&a, Some(expected)).await;
    match dialed.unwrap_err() {
        DialError::UnexpectedPeer { expected: e, found, .. } => assert_eq!((e, found), (expected, b_id)),
        other => panic!("{other}"),
    }
    assert_eq!(acceptor_was_refused(&accepted.unwrap_err()), "it expected another node at this address");
}

pub(crate) async fn the_expected_node_is_not_refused(fixture: &impl Fixture) {
    let mesh = mesh();
    let [a, b] = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap()));
    let (dialed, accepted) = b.connect_from(&a, Some(mesh.credentials("b").unwrap().id())).await;
    assert_delivers(&dialed.unwrap(), &accepted.unwrap(), "hello").await;
}

pub(crate) async fn a_dialer_refuses_another_authority(fixture: &impl Fixture) {
    let (ours, theirs) = (issue(&authority(), "a", Role::Node), issue(&authority(), "b", Role::Node));
    let (dialer, acceptor) = refusals(fixture, ours, theirs).await;
    assert_eq!(dialer_refused_peer(&dialer), "its certificate does not come from our authority");
    assert_eq!(acceptor_was_refused(&acceptor), "it does not trust our authority");
}

pub(crate) async fn an_acceptor_refuses_another_authority(fixture: &impl Fixture) {
    let (ours, theirs) = (authority(), authority());
    let issued = ours.issue("a", Role::Node).unwrap();
    // The dialer trusts the acceptor's CA as well as its own, as during a CA rotation.
    let both = [ours.certificate_pem(), theirs.certificate_pem()].concat();
    let trusting = Credentials::from_pem(issued.certificate_pem(), &issued.key().to_pem(), &both).unwrap();
    let (dialer, acceptor) = refusals(fixture, trusting, issue(&theirs, "b", Role::Node)).await;
    assert_eq!(dialer_was_refused(&dialer), "it does not trust our authority");
    assert_eq!(acceptor_refused_peer(&acceptor), "its certificate does not come from our authority");
}

pub(crate) async fn another_mesh_is_refused(fixture: &impl Fixture) {
    let other = Authority::ephemeral("prod").unwrap();
    let (dialer, acceptor) =
        refusals(fixture, issue(&authority(), "a", Role::Node), issue(&other, "b", Role::Node)).await;
    assert_eq!(dialer_refused_peer(&dialer), "it belongs to mesh `prod`, we belong to `test`");
    assert_eq!(acceptor_was_refused(&acceptor), "it belongs to another mesh");
}

pub(crate) async fn an_expired_acceptor_is_refused(fixture: &impl Fixture) {
    let mesh = authority();
    let (dialer, acceptor) = refusals(fixture, issue(&mesh, "a", Role::Node), expired(&mesh, "b")).await;
    assert!(dialer_refused_peer(&dialer).starts_with("its certificate expired at "), "{dialer}");
    assert_eq!(
        acceptor_was_refused(&acceptor),
        "our certificate is expired or not yet valid there: check both clocks"
    );
}

pub(crate) async fn an_expired_dialer_is_refused(fixture: &impl Fixture) {
    let mesh = authority();
    let (dialer, acceptor) = refusals(fixture, expired(&mesh, "a"), issue(&mesh, "b", Role::Node)).await;
    assert_eq!(
        dialer_was_refused(&dialer),
        "our certificate is expired or not yet valid there: check both clocks"
    );
    assert!(acceptor_refused_peer(&acceptor).starts_with("its certificate expired at "), "{acceptor}");
}

pub(crate) async fn a_not_yet_valid_acceptor_is_refused(fixture: &impl Fixture) {
    let mesh = authority();
    let (dialer, acceptor) =
        refusals(fixture, issue(&mesh, "a", Role::Node), not_yet_valid(&mesh, "b")).await;
    assert!(dialer_refused_peer(&dialer).starts_with("its certificate is not valid yet, "), "{dialer}");
    assert_eq!(
        acceptor_was_refused(&acceptor),
        "our certificate is expired or not yet valid there: check both clocks"
    );
}

pub(crate) async fn a_not_yet_valid_dialer_is_refused(fixture: &impl Fixture) {
    let mesh = authority();
    let (dialer, acceptor) =
        refusals(fixture, not_yet_valid(&mesh, "a"), issue(&mesh, "b", Role::Node)).await;
    assert_eq!(
        dialer_was_refused(&dialer),
        "our certificate is expired or not yet valid there: check both clocks"
    );
    assert!(acceptor_refused_peer(&acceptor).contains("check both clocks"), "{acceptor}");
}

pub(crate) async fn a_client_is_not_dialled(fixture: &impl Fixture) {
    let mesh = authority();
    let (dialer, acceptor) =
        refusals(fixture, issue(&mesh, "a", Role::Node), issue(&mesh, "b", Role::Client)).await;
    assert_eq!(dialer_refused_peer(&dialer), "it is a client, and only a node can be dialled");
    assert!(acceptor_was_refused(&acceptor).ends_with("a client cannot be dialled"), "{acceptor}");
}

pub(crate) async fn a_client_may_dial(fixture: &impl Fixture) {
    let mesh = authority();
    let (a, b) = (issue(&mesh, "a", Role::Client), issue(&mesh, "b", Role::Node));
    let (a, b) = (fixture.bind("a", a), fixture.bind("b", b));
    let (dialed, accepted) = b.connect_from(&a, None).await;
    assert_eq!(accepted.as_ref().unwrap().peer().role(), Role::Client);
    assert_delivers(&dialed.unwrap(), &accepted.unwrap(), "hello").await;
}

pub(crate) async fn dialling_an_unused_address_fails<F: Fixture>(fixture: &F) {
    let a = fixture.bind("a", mesh().credentials("a").unwrap());
    let error = a.dial(&fixture.unused_address(), None).await.unwrap_err();
    assert!(F::is_not_listening(&error), "{error}");
}

pub(crate) async fn another_scheme_is_refused(fixture: &impl Fixture) {
    let a = fixture.bind("a", mesh().credentials("a").unwrap());
    let other = match a.address() {
        Address::Memory(_) => "quic://127.0.0.1:1",
        _ => "memory://b",
    };
    let error = a.dial(&other.parse().unwrap(), None).await.unwrap_err();
    assert!(matches!(error, DialError::Scheme(_)), "{error}");
}

pub(crate) async fn dropping_an_incoming_peer_fails_its_dial(fixture: &impl Fixture) {
    let mesh = mesh();
    let [a, b] = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap()));
    let dialed = a.dial(&b.address(), None);
    drop(b.listener.accept().await.unwrap());
    assert_eq!(dialer_was_refused(&dialed.await.unwrap_err()), "it is not accepting sessions");
}

pub(crate) async fn a_stalled_handshake_times_out_and_blocks_no_other(fixture: &impl Fixture) {
    let mesh = mesh();
    let [a, b]: [Endpoint; 2] = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap()));
    let (listener, (accepted_tx, accepted_rx)) = (Arc::clone(&b.listener), oneshot::channel());
    let stalled_handshake = b.runtime.spawn(async move {
        let stalled_peer = listener.accept().await.unwrap();
        accepted_tx.send(()).unwrap();
        stalled_peer.handshake().await
    });
    fixture.stall_handshake(&b.address()).await;
    // Wait until the stalled peer is accepted, because two concurrent accepts may get their peers in either
    // order.
    accepted_rx.await.unwrap();
    let (dialed, accepted) = b.connect_from(&a, None).await;
    assert_delivers(&dialed.unwrap(), &accepted.unwrap(), "hello").await;
    let error = stalled_handshake.await.unwrap().unwrap_err();
    assert!(matches!(error, HandshakeError::TimedOut { .. }), "{error}");
}
