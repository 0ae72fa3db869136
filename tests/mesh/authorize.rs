//! Authorization holds for every way in which a call can reach a service.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use qmesh::{Context, Failure, Node, Outcome, Reason, Receiver, Rules, server::Decision};
use qmesh_tests::{
    EXPECTED_PANIC, TestMesh, expect_panics, millis, secs,
    stranger::{self, Stranger, frame, kind, open_request, read_frame},
};
use serde_json::{Value, json};
use tokio::time::sleep;

/// A method of each call shape. `look` returns its caller, and the CLI client on whose behalf it calls.
#[qmesh::service(name = "tests.Vault")]
pub(crate) trait Vault {
    async fn look(&self, cx: &Context) -> String;
    async fn open(&self) -> String;
    async fn put(&mut self, items: Receiver<u64>) -> u64;
    async fn list(&self) -> Receiver<u64>;
    #[oneway]
    async fn knock(&self);
}

/// Counts the handlers that ran.
#[derive(Clone, Default)]
struct CountingVault(Arc<AtomicU64>);

impl Vault for CountingVault {
    async fn look(&self, cx: &Context) -> String {
        self.0.fetch_add(1, Relaxed);
        format!("{} for {:?}", cx.caller(), cx.on_behalf_of().map(ToString::to_string))
    }

    async fn open(&self) -> String {
        self.0.fetch_add(1, Relaxed);
        "open".to_owned()
    }

    async fn put(&mut self, items: Receiver<u64>) -> u64 {
        self.0.fetch_add(1, Relaxed);
        items.collect().await.unwrap().iter().sum()
    }

    async fn list(&self) -> Receiver<u64> {
        self.0.fetch_add(1, Relaxed);
        let (sender, receiver) = qmesh::stream(1);
        sender.finish();
        receiver
    }

    async fn knock(&self) {
        self.0.fetch_add(1, Relaxed);
    }
}

fn server(handlers: &CountingVault) -> qmesh::Server<VaultContract, CountingVault> {
    let handlers = handlers.clone();
    VaultServer::new(move || handlers.clone())
}

fn rules(callers: &[&str], calls: &[&str]) -> Rules {
    Rules::new().allow(callers.iter().copied(), calls.iter().copied()).unwrap()
}

/// Starts two nodes: `node-0`, which runs `server`, and a node named `guest`, which serves nothing.
async fn nodes(mesh: &TestMesh, server: qmesh::Server<VaultContract, CountingVault>) -> [Node; 2] {
    mesh.host_and_guest(|host| host.serve(server)).await
}

/// Makes one call of each shape, except [`Vault::look`].
async fn call_all_shapes(node: &Node) -> Vec<Result<(), Failure>> {
    let vault = node.client::<VaultClient>();
    let (sender, items) = qmesh::stream(1);
    sender.finish();
    vec![
        vault.open().await.map(drop),
        vault.put(items).await.map(drop),
        vault.list().await.map(drop),
        vault.knock().await,
        node.call_json("tests.Vault", "open", &json!({}), secs(1)).await.map(drop).map_err(
            |error| match error {
                qmesh::CallError::Failed(failure) => failure,
                qmesh::CallError::Service(error) => panic!("{error}"),
            },
        ),
        node.call_json("tests.Vault", "knock", &json!({}), secs(1)).await.map(drop).map_err(|error| {
            match error {
                qmesh::CallError::Failed(failure) => failure,
                qmesh::CallError::Service(error) => panic!("{error}"),
            }
        }),
    ]
}

#[tokio::test(start_paused = true)]
async fn without_a_policy_every_node_may_call() {
    let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
    let nodes = nodes(&mesh, server(&handlers)).await;
    for node in &nodes {
        assert!(call_all_shapes(node).await.iter().all(Result::is_ok));
    }
    assert_eq!(nodes[0].counts().refused_calls, 0);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn denied_calls_of_every_shape_are_refused_locally_and_remotely() {
    let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
    let allowed = rules(&["*"], &["tests.Vault/look"]);
    let nodes = nodes(&mesh, server(&handlers).authorize_by(allowed)).await;
    let mut refused = 0;
    for node in &nodes {
        let caller = format!("node/{}", node.name());
        assert_eq!(node.client::<VaultClient>().look().await.unwrap(), format!("{caller} for None"));
        for called in call_all_shapes(node).await {
            let failure = called.unwrap_err();
            assert_eq!(
                (failure.outcome(), failure.reason()),
                (Outcome::NotExecuted, Reason::Refused),
                "{failure}"
            );
            let message = format!("{caller} ({}) may not call tests.Vault/", node.id());
            assert!(failure.detail().starts_with(&message), "{failure}");
            refused += 1;
        }
        // The last call is a one-way send, which succeeds before it arrives at the service.
        sleep(millis(1)).await;
        assert_eq!(nodes[0].counts().refused_calls, refused, "the serving node counts each refusal");
    }
    assert_eq!(handlers.0.load(Relaxed), 2, "only the allowed calls ran");
    assert_eq!(
        nodes.iter().map(|node| node.counts().retries).sum::<u64>(),
        0,
        "refused calls are not retried"
    );
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn both_the_node_policy_and_the_service_policy_must_allow_a_call() {
    let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
    let policy = |caller: &qmesh::Caller, _: &str, method: &str| {
        if caller.name() == "guest" || method == "look" { Decision::Allow } else { Decision::Deny }
    };
    let server = server(&handlers).authorize(policy);
    let allowed = rules(&["*"], &["*/look", "*/open"]);
    let [host, guest] = mesh.host_and_guest(|host| host.authorize_by(allowed).serve(server)).await;
    let (local, remote) = (host.client::<VaultClient>(), guest.client::<VaultClient>());
    local.look().await.unwrap();
    remote.open().await.unwrap();
    for refused in [local.open().await.map(drop), remote.list().await.map(drop)] {
        assert_eq!(refused.unwrap_err().reason(), Reason::Refused);
    }
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_policy_that_panics_denies_only_that_call() {
    expect_panics();
    let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
    let policy = |_: &qmesh::Caller, _: &str, method: &str| {
        assert!(method != "open", "{EXPECTED_PANIC}");
        Decision::Allow
    };
    let nodes = nodes(&mesh, server(&handlers).authorize(policy)).await;
    for node in &nodes {
        let vault = node.client::<VaultClient>();
        assert_eq!(vault.open().await.unwrap_err().reason(), Reason::Refused);
        vault.look().await.unwrap();
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn denied_calls_that_a_peer_sends_anyway_are_refused_and_counted() {
    let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
    let host = mesh.node("node-0").serve(server(&handlers).authorize_by(rules(&["node/guest"], &["*"])));
    let host = host.start().await.unwrap();
    // A `Stranger` is a test peer with valid credentials that can send any bytes.
    let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
    let (session, _control) = stranger.introduce("tests").await.unwrap();
    let methods = [("knock", "knock() one-way"), ("open", "open() -> String")];
    let request = open_request("tests.Vault", "msgpack", &methods);
    let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
    let (opened, response) = read_frame(&mut channel).await.unwrap().unwrap();
    assert_eq!(opened, kind::OPENED);
    assert!(
        String::from_utf8_lossy(&response).contains("may not call tests.Vault/knock"),
        "the response to the OPEN frame names the denied method"
    );
    let knock = |count| -> Bytes { vec![frame(kind::ONE_WAY, &[0, 0x90]); count].concat().into() };
    channel.writer.write_all(knock(3)).await.unwrap();
    let acknowledged = async {
        loop {
            let (kind, counts) = read_frame(&mut channel).await.unwrap().unwrap();
            assert_eq!(kind, kind::ACKNOWLEDGE);
            if counts[1] == 3 {
                break counts;
            }
        }
    };
    assert_eq!(acknowledged.await[..], [0, 3, 0], "handled, refused, unknown");
    channel.writer.write_all(frame(kind::CALL, &[7, 2, 0x90, 0x4e, 0x90])).await.unwrap();
    let (kind, reply) = read_frame(&mut channel).await.unwrap().unwrap();
    let message = String::from_utf8_lossy(&reply);
    assert!(kind == kind::REPLY && reply[..2] == [7, 2], "{message}");
    assert!(
        message.contains("node/stranger") && message.contains("may not call tests.Vault/open"),
        "{message}"
    );
    assert_eq!((host.counts().refused_calls, host.counts().broken_channels), (4, 0));
    assert_eq!(handlers.0.load(Relaxed), 0);
    TestMesh::shut_down([host]).await;
}

/// Requests a call through a node, as the CLI does. Returns the response.
async fn call_as_cli(mesh: &TestMesh, node: &str, method: &str) -> Value {
    let cli_client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, node).unwrap();
    let (_session, mut control) = cli_client.introduce("tests").await.unwrap();
    let call = json!({"service": "tests.Vault", "method": method, "arguments": {}, "timeout_ms": 1000});
    let response = stranger::query(&mut control, &json!({"call": call})).await.unwrap();
    response["failed"].as_object().map_or_else(|| response.clone(), |failed| failed["detail"].clone())
}

/// Like [`call_as_cli`], on a separate channel. Returns the reply as text.
async fn call_as_cli_on_channel(mesh: &TestMesh, node: &str, method: &str) -> String {
    let cli_client = Stranger::cli_client_in_memory(&mesh.network, &mesh.identity, node).unwrap();
    let (session, _control) = cli_client.introduce("tests").await.unwrap();
    let request = open_request("tests.Vault", "json", &[(method, "")]);
    // The request claims to come from another caller, `ops`. It also gives the node a second to find an
    // endpoint.
    let forged_caller =
        [&[0x2a, 0x17, 0x0a, 0x10][..], &[7; 16], &[0x12, 0x03], b"ops", &[0x20, 0xe8, 0x07]].concat();
    let request = [request, forged_caller].concat();
    let mut channel = stranger::open(&*session, frame(kind::OPEN, &request)).await.unwrap();
    assert_eq!(read_frame(&mut channel).await.unwrap().unwrap().0, kind::OPENED);
    channel.writer.write_all(frame(kind::STREAM, b"\0\0{}")).await.unwrap();
    let (kind, reply) = read_frame(&mut channel).await.unwrap().unwrap();
    assert_eq!(kind, kind::REPLY);
    String::from_utf8_lossy(&reply).into_owned()
}

#[tokio::test(start_paused = true)]
async fn a_cli_client_of_the_serving_node_calls_under_its_own_name() {
    let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
    let cli_client_rules = rules(&["client/stranger"], &["*/look"]);
    let nodes = nodes(&mesh, server(&handlers).authorize_by(cli_client_rules)).await;
    assert_eq!(call_as_cli(&mesh, "node-0", "look").await, json!({"value": "client/stranger for None"}));
    for method in ["open", "knock"] {
        let message = call_as_cli(&mesh, "node-0", method).await.to_string();
        assert!(message.contains("client/stranger") && !message.contains("node/node-0"), "{message}");
    }
    let message = call_as_cli_on_channel(&mesh, "node-0", "list").await;
    assert!(
        message.contains("client/stranger") && message.contains("may not call tests.Vault/list"),
        "{message}"
    );
    assert!(!message.contains("node/node-0") && !message.contains("ops"), "{message}");
    assert_eq!(handlers.0.load(Relaxed), 1);
    assert_eq!(nodes[0].counts().refused_calls, 3);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_cli_client_does_not_get_the_permissions_of_its_node() {
    let expected_caller = "node/guest for Some(\"client/stranger\")";
    for (callers, is_allowed) in [
        (&["node/guest", "client/stranger"][..], true),
        // Only the node is allowed to call, or only its CLI client.
        (&["node/guest"], false),
        (&["client/stranger"], false),
    ] {
        let (mesh, handlers) = (TestMesh::new(), CountingVault::default());
        let nodes = nodes(&mesh, server(&handlers).authorize_by(rules(callers, &["*"]))).await;
        let message = call_as_cli(&mesh, "guest", "look").await;
        if is_allowed {
            assert_eq!(message, json!({ "value": expected_caller }));
            let message = call_as_cli_on_channel(&mesh, "guest", "list").await;
            assert!(!message.contains("may not call") && handlers.0.load(Relaxed) == 2, "{message}");
            continue;
        }
        for method in ["look", "knock"] {
            let message = call_as_cli(&mesh, "guest", method).await.to_string();
            assert!(
                message.contains(&format!("may not call tests.Vault/{method}")),
                "{callers:?}: {message}"
            );
        }
        let message = call_as_cli_on_channel(&mesh, "guest", "list").await;
        assert!(message.contains("may not call tests.Vault/list on behalf of client/stranger"), "{message}");
        assert_eq!(handlers.0.load(Relaxed), 0, "{callers:?}");
        TestMesh::shut_down(nodes).await;
    }
}
