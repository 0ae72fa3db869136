//! Tests of joining hosts: what an invitation grants, and how little a host without a certificate can do.

use std::{
    net::Ipv4Addr,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use qmesh_test_support::files::move_file;
use qmesh_transport::{
    Address, Arrival, Authority, CertificateRequest, Credentials, HandshakeError, Identity, IdentityError,
    IssueOptions, Issuer, JoinError, QuicConfig, QuicEndpoint, Role,
};
use quinn::{Connection, ConnectionError, VarInt, crypto::rustls::QuicClientConfig};
use rustls_pki_types::{PrivateKeyDer, UnixTime};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::insecure_tls;

/// The host that holds the CA of the mesh `home`, with its node `cellar`. In the tests, `attic` is the
/// joining host.
struct CaHost {
    _dir: TempDir,
    issuer: Issuer,
    cellar: QuicEndpoint,
}

fn endpoint(credentials: Credentials) -> QuicEndpoint {
    QuicEndpoint::bind(&"quic://127.0.0.1:0".parse().unwrap(), credentials, QuicConfig::default()).unwrap()
}

impl CaHost {
    fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("authority");
        Authority::init(&home, "home").unwrap();
        let cellar = endpoint(Identity::open(dir.path()).unwrap().credentials("cellar").unwrap());
        cellar.admit_newcomers(true);
        Self { issuer: Issuer::open(&home).unwrap(), cellar, _dir: dir }
    }

    fn invite(&self, name: &str) -> String {
        self.issuer.invite(name, Role::Node, vec![self.cellar.local_address()]).unwrap().token()
    }

    /// Answers one joining host (a `Newcomer`) with the issuer's decision.
    async fn answer_one(&self) {
        let arrived = self.cellar.listener().accept().await.unwrap().arrival().await.unwrap();
        let Arrival::Newcomer(newcomer) = arrived else { panic!("{arrived:?} has a certificate") };
        let CertificateRequest::New(request) = newcomer.request() else { panic!("expected an invitation") };
        let admitted = self.issuer.admit(request);
        let certificate = admitted.map(|certified| certified.certificate).map_err(|error| error.to_string());
        newcomer.answer(certificate).await;
    }

    async fn join(&self, token: &str, dir: &Path) -> Result<Identity, JoinError> {
        let (joined, ()) = tokio::join!(Identity::join(token, dir), self.answer_one());
        joined
    }
}

#[tokio::test]
async fn a_new_host_joins_and_stores_its_key_privately() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let identity = ca_host.join(&ca_host.invite("attic"), attic.path()).await.unwrap();
    assert_eq!((identity.mesh(), identity.owner()), ("home", Some(("attic", Role::Node))));
    let credentials = Identity::open(attic.path()).unwrap().credentials("attic").unwrap();
    let verdict =
        ca_host.verifier_credentials().verify_peer(credentials.certificate_chain(), UnixTime::now());
    assert_eq!(verdict.unwrap().name(), "attic");
    let refused = identity.credentials("hall").unwrap_err();
    assert!(matches!(&refused, IdentityError::NoCertificate { .. }), "{refused}");
    assert!(refused.to_string().contains("qmesh ca invite hall"), "{refused}");
    #[cfg(unix)]
    for file in ["nodes/attic/key.pem", "nodes/attic/certificate.pem", "authority/authority.pem"] {
        use std::os::unix::fs::PermissionsExt as _;
        let mode = std::fs::metadata(attic.path().join(file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    assert!(!attic.path().join("authority/authority.key.pem").exists());
}

#[tokio::test]
async fn one_token_certifies_its_programs_and_revoking_the_host_revokes_their_renewals() {
    let ca_host = CaHost::open();
    let attic = tempfile::tempdir().unwrap();
    let join = async |programs: &[String]| {
        let addresses = vec![ca_host.cellar.local_address()];
        let token = ca_host.issuer.invite_with_programs("attic", programs, addresses).unwrap().token();
        let answering = async {
            for _ in 0..=programs.len() {
                ca_host.answer_one().await;
            }
        };
        tokio::join!(Identity::join(&token, attic.path()), answering).0.unwrap();
        // A second join contacts no node.
        Identity::join(&token, attic.path()).await.unwrap()
    };
    let programs = ["web", "web.2"].map(str::to_owned);
    let identity = join(&programs).await;
    let peer = |name| identity.credentials(name).unwrap().peer_identity();
    assert_eq!(identity.owner(), Some(("attic", Role::Node)));
    assert_eq!(identity.joined_as(Role::Node), ["attic", "web.2.attic", "web.attic"]);
    assert_eq!(std::fs::read(attic.path().join("invited-programs")).unwrap(), b"attic\nweb\nweb.2\n");
    assert_ne!(peer("web.attic").id(), peer("web.2.attic").id());
    identity.credentials("web.3.attic").unwrap_err();
    identity.client_credentials("cli").unwrap_err();

    let list = ca_host.issuer.authority().revoke("web.2.attic", Role::Node).unwrap();
    assert_eq!(
        ["attic", "web.attic", "web.2.attic"].map(|name| list.revokes(&peer(name))),
        [false, false, true]
    );
    let renewed = ca_host.issuer.renew(&peer("web.attic")).unwrap();
    std::fs::write(attic.path().join("nodes/web.attic/certificate.pem"), renewed.certificate).unwrap();
    let list = ca_host.issuer.authority().revoke("attic", Role::Node).unwrap();
    assert!(list.revokes(&peer("web.attic")));

    assert_eq!(join(&programs[..1]).await.programs(), ["web"]);
    assert!(!list.revokes(&peer("web.attic")));
}

#[tokio::test]
async fn a_token_can_be_retried_only_with_the_same_key() {
    let (ca_host, attic, thief) =
        (CaHost::open(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let token = ca_host.invite("attic");
    let lose_answer = async {
        let arrived = ca_host.cellar.listener().accept().await.unwrap().arrival().await.unwrap();
        let Arrival::Newcomer(newcomer) = arrived else { panic!("{arrived:?}") };
        let CertificateRequest::New(request) = newcomer.request() else { panic!("expected an invitation") };
        ca_host.issuer.admit(request).unwrap();
    };
    let (lost, ()) = tokio::join!(Identity::join(&token, attic.path()), lose_answer);
    assert!(matches!(lost, Err(JoinError::Unreachable { .. })), "{lost:?}");

    let refused = ca_host.join(&token, thief.path()).await.unwrap_err();
    let JoinError::Refused(why) = &refused else { panic!("{refused}") };
    assert!(why.contains("another host has used the token") && why.contains("qmesh ca invite"), "{why}");

    let first = ca_host.join(&token, attic.path()).await.unwrap().credentials("attic").unwrap();
    // The host now has its certificate, so it contacts no node.
    let again = Identity::join(&token, attic.path()).await.unwrap().credentials("attic").unwrap();
    assert_eq!(again.certificate_chain(), first.certificate_chain());
}

#[tokio::test]
async fn an_interrupted_join_leaves_usable_credentials() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let joined = ca_host.join(&ca_host.invite("attic"), attic.path()).await.unwrap();
    let id = joined.credentials("attic").unwrap().id();
    // Simulate a disk that filled up after the certificate was written: the key is still in the join
    // request's file.
    let home = attic.path().join("nodes/attic");
    move_file(home.join("key.pem"), home.join("0123.key.pem"));
    let identity = Identity::open(attic.path()).unwrap();
    assert_eq!(identity.credentials("attic").unwrap().id(), id);
    std::fs::write(home.join("key.pem"), "the key of an older certificate").unwrap();
    assert_eq!(identity.credentials("attic").unwrap().id(), id);
}

#[tokio::test]
async fn two_processes_of_one_host_may_use_a_token_at_once() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let token = ca_host.invite("attic");
    let answering = async {
        loop {
            ca_host.answer_one().await;
        }
    };
    let join = || Identity::join(&token, attic.path());
    let joined = tokio::select! {
        joined = async { tokio::join!(join(), join()) } => joined,
        () = answering => unreachable!(),
    };
    let [one, other] = [joined.0, joined.1].map(|joined| joined.unwrap().credentials("attic").unwrap().id());
    assert_eq!(one, other);
}

#[tokio::test]
async fn a_refused_host_tries_the_other_nodes_and_reports_all_refusals() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let second =
        endpoint(ca_host.issuer.authority().issue("loft", Role::Node).unwrap().credentials().unwrap());
    second.admit_newcomers(true);
    let refusing = |why: &'static str| {
        let listener = second.listener();
        async move {
            let arrived = listener.accept().await.unwrap().arrival().await.unwrap();
            let Arrival::Newcomer(newcomer) = arrived else { panic!("{arrived:?}") };
            newcomer.answer(Err(why.to_owned())).await;
        }
    };
    let addresses = vec![second.local_address(), ca_host.cellar.local_address()];
    let token = ca_host.issuer.invite("attic", Role::Node, addresses).unwrap().token();
    let (joined_despite_refusal, ()) =
        tokio::join!(ca_host.join(&token, attic.path()), refusing("I know nothing of it"));
    joined_despite_refusal.unwrap();

    let (used, thief) = (token, tempfile::tempdir().unwrap());
    let (joined, ()) = tokio::join!(ca_host.join(&used, thief.path()), refusing("I know nothing of it"));
    let message = joined.unwrap_err().to_string();
    assert!(
        message.contains("I know nothing of it") && message.contains("another host has used"),
        "{message}"
    );
}

#[tokio::test]
async fn a_host_retries_after_a_temporary_failure() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let deferring = async {
        let arrived = ca_host.cellar.listener().accept().await.unwrap().arrival().await.unwrap();
        let Arrival::Newcomer(newcomer) = arrived else { panic!("{arrived:?}") };
        // `put_off` answers with a temporary failure.
        newcomer.put_off("too many ask at once".to_owned()).await;
        ca_host.answer_one().await;
    };
    let (token, target) = (ca_host.invite("attic"), attic.path());
    let (joined, ()) = tokio::join!(Identity::join(&token, target), deferring);
    joined.unwrap();
}

#[tokio::test]
async fn a_revoked_node_rejoins_with_a_new_token_and_a_new_key() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let (first, unused) = (ca_host.invite("attic"), ca_host.invite("attic"));
    let original = ca_host.join(&first, attic.path()).await.unwrap().credentials("attic").unwrap();
    let list = ca_host.issuer.authority().revoke("attic", Role::Node).unwrap();
    let refused = ca_host.join(&unused, attic.path()).await.unwrap_err().to_string();
    assert!(refused.contains("was revoked after this token was created"), "{refused}");
    let stored = Identity::open(attic.path()).unwrap().credentials("attic").unwrap();
    assert_eq!(stored.id(), original.id(), "a rejected join leaves the stored identity unchanged");

    let identity = ca_host.join(&ca_host.invite("attic"), attic.path()).await.unwrap();
    let renewed = identity.credentials("attic").unwrap();
    assert_ne!(renewed.id(), original.id());
    assert!(list.revokes(&original.peer_identity()) && !list.revokes(&renewed.peer_identity()));
}

#[tokio::test]
async fn a_damaged_token_is_rejected_and_a_wrapped_token_is_accepted() {
    let (ca_host, attic) = (CaHost::open(), tempfile::tempdir().unwrap());
    let token = ca_host.invite("attic");
    let join = async |token: &str| Identity::join(token, attic.path()).await.unwrap_err().to_string();
    assert!(join(&token[..token.len() - 3]).await.contains("copy it as a whole"));
    assert!(join(&token.replace("qmesh_", "qmesh ")).await.contains("this is not a token"));
    assert!(join("").await.contains("qmesh ca invite"));
    let wrapped = format!(" {}\n  {}\n", &token[..40], &token[40..]);
    ca_host.join(&wrapped, attic.path()).await.unwrap();
}

#[tokio::test]
async fn a_host_sends_no_request_to_a_node_of_another_mesh() {
    let (ca_host, other, attic) = (CaHost::open(), CaHost::open(), tempfile::tempdir().unwrap());
    let target = vec![other.cellar.local_address()];
    let token = ca_host.issuer.invite("attic", Role::Node, target).unwrap().token();
    let accepting = async { other.cellar.listener().accept().await.unwrap().arrival().await.unwrap_err() };
    let (joined, accepted) = tokio::join!(Identity::join(&token, attic.path()), accepting);
    let refused = joined.unwrap_err().to_string();
    assert!(refused.contains("its certificate does not come from our authority"), "{refused}");
    assert!(matches!(accepted, HandshakeError::RefusedByPeer { .. }), "{accepted}");
}

#[tokio::test]
async fn a_directory_belongs_to_one_mesh() {
    let (ca_host, other, attic) = (CaHost::open(), CaHost::open(), tempfile::tempdir().unwrap());
    ca_host.join(&ca_host.invite("attic"), attic.path()).await.unwrap();
    let refused = Identity::join(&other.invite("attic"), attic.path()).await.unwrap_err();
    assert!(matches!(refused, JoinError::OtherMesh { .. }), "{refused}");
    ca_host.join(&ca_host.invite("loft"), attic.path()).await.unwrap();
    let identity = Identity::open(attic.path()).unwrap();
    assert_eq!((identity.owner(), identity.joined_as(Role::Node).len()), (None, 2));
}

#[tokio::test]
async fn an_intermediate_authority_admits_and_renews_but_cannot_delegate() {
    let (ca_host, dir) = (CaHost::open(), tempfile::tempdir().unwrap());
    let home = dir.path().join("authority");
    let intermediate = ca_host.issuer.authority().delegate("attic", &home).unwrap();
    assert!(
        intermediate.intermediate_expires_at().unwrap() > SystemTime::now() + Duration::from_hours(24 * 364)
    );
    let further = intermediate.delegate("loft", &dir.path().join("loft")).unwrap_err();
    assert!(matches!(further, IdentityError::NotTheRoot), "{further}");

    let issued = intermediate.issue("hall", Role::Node).unwrap().credentials().unwrap();
    let verifier = ca_host.verifier_credentials();
    let peer = verifier.verify_peer(issued.certificate_chain(), UnixTime::now()).unwrap();
    assert_eq!((peer.name(), issued.certificate_chain().len()), ("hall", 2));
    let renewed = Issuer::open(&home).unwrap().renew(&peer).unwrap();
    assert_eq!((renewed.name.as_str(), renewed.role), ("hall", Role::Node));
    assert!(issued.trusts(&intermediate) && verifier.trusts(&intermediate));
}

#[tokio::test]
async fn an_expired_certificate_is_renewed_only_within_the_grace_period() {
    let ca_host = CaHost::open();
    let (now, day) = (SystemTime::now(), Duration::from_hours(24));
    let verifier = ca_host.verifier_credentials();
    for (days_ago, is_renewed) in [(29, true), (31, false)] {
        let mut options = IssueOptions::new("attic", Role::Node);
        (options.not_before, options.not_after) = (now - 120 * day, now - days_ago * day);
        let expired = ca_host.issuer.authority().issue_with(&options).unwrap().credentials().unwrap();
        let (attic, id) = (endpoint(expired.clone()), expired.id());
        let answering = async {
            let arrived = accept(&ca_host.cellar).await.unwrap();
            let Arrival::Newcomer(newcomer) = arrived else { panic!("{arrived:?}") };
            // `Again` is a request to renew an expired certificate.
            let CertificateRequest::Again(chain) = newcomer.request() else { panic!("{newcomer:?}") };
            let verdict = verifier.verify_returning(chain, now).map_err(|refused| refused.to_string());
            newcomer.answer(verdict.map(|peer| ca_host.issuer.renew(&peer).unwrap().certificate)).await;
        };
        let target = ca_host.cellar.local_address();
        let (answer, ()) = tokio::join!(attic.ask_for_renewal(&target), answering);
        let answer = answer.unwrap();
        assert_eq!(answer.is_ok(), is_renewed, "{answer:?}");
        if let Err(why) = answer {
            assert!(why.starts_with("its certificate expired at"), "{why}");
        }
        assert_eq!(id, expired.id());
    }
}

// === a host without a certificate ===

#[tokio::test]
async fn without_a_certificate_there_is_no_session_whatever_protocol_is_offered() {
    let ca_host = CaHost::open();
    for protocols in [&["qmesh/1"][..], &["qmesh/1", "qmesh-join/1"], &["qmesh-join/1", "qmesh/1"]] {
        let (dialled, arrived) =
            tokio::join!(dial_self_signed(&ca_host.cellar, protocols), accept(&ca_host.cellar));
        assert!(matches!(arrived, Err(HandshakeError::Refused { .. })), "{protocols:?}: {arrived:?}");
        assert!(is_closed_by_node(dialled).await, "{protocols:?}");
    }
}

#[tokio::test]
async fn joining_is_disabled_unless_a_node_enables_it() {
    let ca_host = CaHost::open();
    ca_host.cellar.admit_newcomers(false);
    let (dialled, arrived) =
        tokio::join!(dial_self_signed(&ca_host.cellar, &["qmesh-join/1"]), accept(&ca_host.cellar));
    assert!(dialled.is_err() && matches!(arrived, Err(HandshakeError::Transport { .. })), "{arrived:?}");
    let attic = tempfile::tempdir().unwrap();
    let token = ca_host.invite("attic");
    let (joined, _refused) = tokio::join!(Identity::join(&token, attic.path()), accept(&ca_host.cellar));
    assert!(joined.unwrap_err().to_string().contains("it admits no new hosts"));
}

#[tokio::test]
async fn a_joining_host_can_send_one_small_request_and_nothing_else() {
    let ca_host = CaHost::open();
    for request in [&b"?"[..], b"give me everything", &[7; 10_000]] {
        let requesting = async {
            let connection = dial_self_signed(&ca_host.cellar, &["qmesh-join/1"]).await.unwrap();
            let (mut send, _recv) = connection.open_bi().await.unwrap();
            // The node may close the connection before everything is written.
            let _ended = send.write_all(request).await;
            let _ended = send.finish();
            assert!(is_closed_by_node(Ok(connection)).await, "{} bytes", request.len());
        };
        let ((), arrived) = tokio::join!(requesting, accept(&ca_host.cellar));
        assert!(arrived.is_err(), "{arrived:?}");
    }
}

#[tokio::test]
async fn a_node_buffers_little_from_an_unauthenticated_peer() {
    let ca_host = CaHost::open();
    let filling = async {
        let connection = dial_self_signed(&ca_host.cellar, &["qmesh-join/1"]).await.unwrap();
        // The first stream stays open, so that the node keeps waiting for the request.
        let _request = connection.open_bi().await.unwrap();
        let (mut send, _recv) = connection.open_bi().await.unwrap();
        let written = timeout(Duration::from_secs(1), send.write_all(&[0; 4 << 20])).await;
        assert!(!matches!(written, Ok(Ok(()))), "the node buffered the whole write");
        let sent = connection.stats().udp_tx.bytes;
        connection.close(VarInt::from_u32(0), b"");
        sent
    };
    let (sent, arrived) = tokio::join!(filling, accept(&ca_host.cellar));
    assert!(arrived.is_err() && sent < 128 << 10, "{sent} bytes");
}

impl CaHost {
    /// Issues credentials for a node of the mesh, with which a test verifies other certificates.
    fn verifier_credentials(&self) -> Credentials {
        self.issuer.authority().issue("judge", Role::Node).unwrap().credentials().unwrap()
    }
}

async fn accept(endpoint: &QuicEndpoint) -> Result<Arrival, HandshakeError> {
    endpoint.listener().accept().await.unwrap().arrival().await
}

/// Dials with a self-signed certificate.
async fn dial_self_signed(
    endpoint: &QuicEndpoint,
    protocols: &[&str],
) -> Result<Connection, ConnectionError> {
    let key = rcgen::KeyPair::generate().unwrap();
    let own = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let mut tls = insecure_tls::client().with_client_auth_cert(vec![own.der().clone()], key).unwrap();
    tls.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let client = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let Address::Quic { port, .. } = endpoint.local_address() else { unreachable!() };
    client.connect_with(config, (Ipv4Addr::LOCALHOST, port).into(), "stranger").unwrap().await
}

/// Whether the node closes or has refused the connection.
async fn is_closed_by_node(dialled: Result<Connection, ConnectionError>) -> bool {
    let Ok(connection) = dialled else { return true };
    timeout(Duration::from_secs(10), connection.closed()).await.is_ok()
}
