//! Nodes whose certificates, keys and roots are replaced on disk by another tool.

use std::{
    fs,
    future::ready,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use qmesh::{
    Address, Authority, Identity, Node, NodeBuilder, NodeRef, Receiver, Sender,
    diagnostics::MeshEvent,
    identity::{IssueOptions, NodeId, PrivateKey, Role},
    stream,
};
use qmesh_test_support::wait::poll;
use qmesh_tests::{
    TestMesh, millis, secs,
    stranger::{Stranger, frame, kind},
    watch,
};
use qmesh_transport::{CloseCode, Credentials, Issued, SessionClosed};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

#[qmesh::service(name = "tests.Mirror")]
trait Mirror {
    async fn mirror(&self, numbers: Receiver<u64>) -> Receiver<u64>;
}

#[derive(Default)]
struct MirrorService;

impl Mirror for MirrorService {
    async fn mirror(&self, numbers: Receiver<u64>) -> Receiver<u64> {
        numbers
    }
}

/// A call with a stream in each direction, which breaks if its session is closed.
struct OpenStream(Sender<u64>, Receiver<u64>);

impl OpenStream {
    async fn from(caller: &Node) -> Self {
        watch::endpoints(caller, "tests.Mirror", 1).await;
        let (sender, numbers) = stream(1);
        Self(sender, caller.client::<MirrorClient>().mirror(numbers).await.unwrap())
    }

    async fn works(&mut self) -> bool {
        self.0.send(7).await.is_ok() && matches!(self.1.recv().await, Ok(Some(7)))
    }

    async fn wait_until_broken(&mut self) {
        timeout(secs(60), self.1.recv()).await.unwrap().unwrap_err();
    }
}

/// A directory with the file names of a cert-manager secret.
struct Secret(TempDir);

impl Secret {
    fn new(issued: &Issued, roots: &[&Authority]) -> Self {
        let secret = Self(tempfile::tempdir().unwrap());
        secret.renew(issued);
        secret.trust(roots);
        secret
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn renew(&self, issued: &Issued) {
        fs::write(self.path("tls.crt"), issued.certificate_pem()).unwrap();
        fs::write(self.path("tls.key"), issued.key().to_pem()).unwrap();
    }

    fn trust(&self, roots: &[&Authority]) {
        fs::write(self.path("ca.crt"), roots.iter().map(|root| root.certificate_pem()).collect::<String>())
            .unwrap();
    }

    async fn start(&self, node: NodeBuilder) -> Node {
        let identity = Identity::pem_files(self.path("tls.crt"), self.path("tls.key"), self.path("ca.crt"));
        node.identity(identity.unwrap()).start().await.unwrap()
    }
}

fn issue(authority: &Authority, name: &str) -> Issued {
    authority.issue(name, Role::Node).unwrap()
}

fn issue_for(authority: &Authority, name: &str, lifetime: Duration, key: Option<&PrivateKey>) -> Issued {
    let mut options = IssueOptions::new(name, Role::Node);
    (options.not_after, options.key) = (SystemTime::now() + lifetime, key.cloned());
    authority.issue_with(&options).unwrap()
}

fn serving(node: NodeBuilder) -> NodeBuilder {
    node.serve(MirrorServer::new(MirrorService::default))
}

/// Waits until the node uses this certificate.
async fn wait_for_certificate(node: &Node, issued: &Issued) {
    let wanted = issued.credentials().unwrap().certificate_chain()[0].clone();
    let is_used = || ready(NodeRef::from(node).credentials().certificate_chain()[0] == wanted);
    poll(secs(60), millis(50), "the certificate is in use", is_used).await;
}

async fn wait_for_roots(node: &Node, count: usize) {
    let are_trusted = || ready(NodeRef::from(node).credentials().authorities().len() == count);
    poll(secs(60), millis(50), "the roots are trusted", are_trusted).await;
}

/// The node's events of one kind so far.
async fn events(node: &Node, kind: &str) -> Vec<MeshEvent> {
    let (mut events, mut found) = (node.events(), Vec::new());
    while let Ok(Some(happened)) = timeout(millis(1), events.next()).await {
        found.extend(Some(happened.event).filter(|event| event.kind() == kind));
    }
    found
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_its_id_and_streams_while_its_key_changes() {
    let mesh = TestMesh::new();
    let secret = Secret::new(&issue(&mesh.authority, "node-0"), &[&mesh.authority]);
    let host = secret.start(serving(mesh.node("node-0"))).await;
    let mut nodes = vec![host.clone(), mesh.node("guest").start().await.unwrap()];
    let mut stream = OpenStream::from(&nodes[1]).await;
    // The first of these certificates expires earlier than the one that it replaces.
    for hours in [1, 2] {
        let issued = issue_for(&mesh.authority, "node-0", Duration::from_hours(hours), None);
        secret.renew(&issued);
        wait_for_certificate(&host, &issued).await;
        let newcomer = mesh.node(&format!("new-{hours}")).start().await.unwrap();
        assert!(OpenStream::from(&newcomer).await.works().await && stream.works().await);
        assert_eq!(newcomer.directory().snapshot().node(host.id()).unwrap().name, "node-0");
        nodes.push(newcomer);
    }
    assert_eq!(events(&host, "certificate_not_renewed").await, []);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn unusable_files_cause_one_warning_each_and_change_nothing() {
    let (mesh, stranger) = (TestMesh::new(), Authority::ephemeral("tests").unwrap());
    let (first, next) = (issue(&mesh.authority, "node-0"), issue(&mesh.authority, "node-0"));
    let secret = Secret::new(&first, &[&mesh.authority]);
    let host = secret.start(serving(mesh.node("node-0"))).await;
    let dated = |from: SystemTime| {
        let mut options = IssueOptions::new("node-0", Role::Node);
        (options.not_before, options.not_after) = (from, from + secs(600));
        mesh.authority.issue_with(&options).unwrap()
    };
    let mistakes: [(&str, &dyn Fn()); 8] = [
        ("not readable PEM", &|| fs::write(secret.path("tls.crt"), &next.certificate_pem()[..200]).unwrap()),
        ("does not belong to the certificate", &|| {
            fs::write(secret.path("tls.crt"), next.certificate_pem()).unwrap()
        }),
        ("tls.key", &|| fs::remove_file(secret.path("tls.key")).unwrap()),
        ("belongs to node `hall`", &|| secret.renew(&issue(&mesh.authority, "hall"))),
        ("does not come from our authority", &|| secret.renew(&issue(&stranger, "node-0"))),
        ("expired at", &|| secret.renew(&dated(SystemTime::now() - secs(3600)))),
        ("not valid for another", &|| secret.renew(&dated(SystemTime::now() + secs(1800)))),
        ("authority's certificate", &|| secret.trust(&[])),
    ];
    for (number, (expected, make)) in mistakes.into_iter().enumerate() {
        make();
        sleep(secs(20)).await;
        let warnings = events(&host, "certificate_not_renewed").await;
        assert_eq!(warnings.len(), number + 1, "{warnings:?}");
        assert!(warnings[number].to_string().contains(expected), "{}", warnings[number]);
    }
    assert!(NodeRef::from(&host).credentials().has_same_certificates(&first.credentials().unwrap()));
    assert!(host.tree().iter().all(|actor| actor.restarts == 0));
    let guest = mesh.node("guest").start().await.unwrap();
    assert!(OpenStream::from(&guest).await.works().await);
    secret.renew(&next);
    secret.trust(&[&mesh.authority]);
    wait_for_certificate(&host, &next).await;
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn roots_are_replaced_under_an_open_stream_and_a_node_of_the_old_root_is_cut_off() {
    let (mesh, new) = (TestMesh::new(), Authority::ephemeral("tests").unwrap());
    let old = &mesh.authority;
    let secrets = ["node-0", "guest"].map(|name| Secret::new(&issue(old, name), &[old]));
    let nodes =
        [secrets[0].start(serving(mesh.node("node-0"))).await, secrets[1].start(mesh.node("guest")).await];
    let behind_secret = Secret::new(&issue(old, "behind"), &[old, &new]);
    let behind = behind_secret.start(mesh.node("behind")).await;
    let (mut stream, mut doomed) = (OpenStream::from(&nodes[1]).await, OpenStream::from(&behind).await);
    for (secret, node) in secrets.iter().zip(&nodes) {
        secret.trust(&[old, &new]);
        wait_for_roots(node, 2).await;
    }
    for (secret, node) in secrets.iter().zip(&nodes) {
        let issued = issue(&new, node.name());
        secret.renew(&issued);
        wait_for_certificate(node, &issued).await;
    }
    assert!(doomed.works().await);
    for (secret, node) in secrets.iter().zip(&nodes) {
        secret.trust(&[&new]);
        wait_for_roots(node, 1).await;
    }
    doomed.wait_until_broken().await;
    watch::converged(&nodes, secs(60)).await;
    assert!(stream.works().await);
    assert_eq!(events(&nodes[0], "trust_changed").await.len(), 2);
    let late = mesh.node("late").identity(Identity::issued_by(&new)).start().await.unwrap();
    assert!(OpenStream::from(&late).await.works().await);
    TestMesh::shut_down(nodes.into_iter().chain([behind, late])).await;
}

#[tokio::test(start_paused = true)]
async fn a_root_that_is_missing_for_a_moment_closes_no_session() {
    let (mesh, other) = (TestMesh::new(), Authority::ephemeral("tests").unwrap());
    let roots = [&mesh.authority, &other];
    let secrets = [(roots[0], "node-0"), (roots[1], "guest")]
        .map(|(root, name)| Secret::new(&issue(root, name), &roots));
    let nodes =
        [secrets[0].start(serving(mesh.node("node-0"))).await, secrets[1].start(mesh.node("guest")).await];
    let mut stream = OpenStream::from(&nodes[1]).await;
    for _ in 0..4 {
        secrets[0].trust(&roots[..1]);
        sleep(millis(1500)).await;
        secrets[0].trust(&roots);
        sleep(secs(3)).await;
    }
    assert!(stream.works().await);
    TestMesh::shut_down(nodes).await;
}

/// Handshakes read the real clock, so this test takes as long as its certificates last.
#[tokio::test]
#[ignore = "slow"]
async fn slow_on_every_path_a_stream_survives_renewals_and_breaks_when_the_last_certificate_expires() {
    const LIFETIME: Duration = Duration::from_secs(12);
    let sockets = tempfile::tempdir().unwrap();
    let on_path = async |scheme: &str| {
        let mesh = TestMesh::new();
        let node = |name: &str, seed| {
            let address = match scheme {
                "unix" => Address::Unix(sockets.path().join(name).display().to_string()),
                _ => format!("{scheme}://127.0.0.1:0").parse().unwrap(),
            };
            mesh.quic_node(name, seed).listen(address)
        };
        let first = issue_for(&mesh.authority, "host", LIFETIME, None);
        let secret = Secret::new(&first, &[&mesh.authority]);
        let host = secret.start(serving(node("host", None))).await;
        // One path renews the certificate for the same key.
        let key = (scheme == "tcp").then(|| first.key());
        let guest = node("guest", Some(&host)).start().await.unwrap();
        let mut stream = OpenStream::from(&guest).await;
        let last = issue_for(&mesh.authority, "host", LIFETIME + secs(12), key);
        secret.renew(&last);
        let [first_end, last_end] = [&first, &last].map(|issued| issued.credentials().unwrap().expires_at());
        sleep((first_end + secs(2)).duration_since(SystemTime::now()).unwrap_or_default()).await;
        assert!(stream.works().await, "{scheme}");
        let late = node("late", Some(&host)).start().await.unwrap();
        assert!(OpenStream::from(&late).await.works().await, "{scheme}");
        stream.wait_until_broken().await;
        assert!(SystemTime::now() > last_end, "{scheme}");
        TestMesh::shut_down([host, guest, late]).await;
    };
    let schemes = ["quic", "tcp", "ws"].into_iter().chain(cfg!(unix).then_some("unix"));
    futures_util::future::join_all(schemes.map(|scheme| Box::pin(on_path(scheme)))).await;
}

/// The control message `Proof`, for a chain of one certificate.
fn proof(credentials: &Credentials, receiver: NodeId) -> Bytes {
    let field = |number: u8, bytes: &[u8]| {
        let mut field = vec![number << 3 | 2];
        prost_reflect::prost::encoding::encode_varint(bytes.len() as u64, &mut field);
        [&field, bytes].concat()
    };
    let signature = credentials.sign(&[&b"qmesh session proof v1\0"[..], receiver.as_bytes()].concat());
    let proof = [field(1, &credentials.certificate_chain()[0]), field(2, &signature)].concat();
    frame(kind::CONTROL, &field(14, &proof))
}

#[tokio::test(start_paused = true)]
async fn only_a_proof_of_the_same_peer_for_this_node_extends_a_session() {
    for (has_same_key, is_for_host) in [(true, true), (true, false), (false, true)] {
        let (mesh, new) = (TestMesh::new(), Authority::ephemeral("tests").unwrap());
        let secret = Secret::new(&issue(&new, "node-0"), &[&mesh.authority, &new]);
        let host = secret.start(mesh.node("node-0")).await;
        let first = mesh.authority.issue("stranger", Role::Client).unwrap();
        let roots = fs::read_to_string(secret.path("ca.crt")).unwrap();
        let identity = Identity::pem(first.certificate_pem(), &first.key().to_pem(), &roots).unwrap();
        let stranger = Stranger::cli_client_in_memory(&mesh.network, &identity, "node-0").unwrap();
        let (session, mut control) = stranger.introduce("tests").await.unwrap();
        let mut options = IssueOptions::new("stranger", Role::Client);
        options.key = has_same_key.then(|| first.key().clone());
        let renewed = new.issue_with(&options).unwrap().credentials().unwrap();
        let receiver = if is_for_host { host.id() } else { renewed.id() };
        control.writer.write_all(proof(&renewed, receiver)).await.unwrap();
        secret.trust(&[&new]);
        let closed = timeout(secs(20), session.closed()).await;
        let is_untrusted = matches!(closed, Ok(SessionClosed::Peer { code: CloseCode::UNTRUSTED, .. }));
        assert!(if has_same_key && is_for_host { closed.is_err() } else { is_untrusted }, "{closed:?}");
        host.shutdown().await;
    }
}
