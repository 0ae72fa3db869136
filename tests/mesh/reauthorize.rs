//! Policy changes at run time also apply to open channels.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use qmesh::{Context, Failure, Node, Outcome, Reason, Receiver, Rules, server::Decision};
use qmesh_tests::{TestMesh, millis};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Desk")]
trait Desk {
    async fn read(&self) -> u64;
    #[oneway]
    async fn knock(&self);
    /// Returns an endless stream of numbers.
    async fn follow(&self, cx: &Context) -> Receiver<u64>;
    /// Like `follow`. A second method, so that a rule can allow one and deny the other.
    async fn listen(&self, cx: &Context) -> Receiver<u64>;
    /// The sum of a stream that may have no end.
    async fn add(&self, numbers: Receiver<u64>) -> u64;
}

#[derive(Default)]
struct DeskService;

impl Desk for DeskService {
    async fn read(&self) -> u64 {
        7
    }

    async fn knock(&self) {}

    async fn follow(&self, _cx: &Context) -> Receiver<u64> {
        endless()
    }

    async fn listen(&self, _cx: &Context) -> Receiver<u64> {
        endless()
    }

    async fn add(&self, numbers: Receiver<u64>) -> u64 {
        numbers.collect().await.map_or(0, |numbers| numbers.iter().sum())
    }
}

/// One number per millisecond.
fn endless() -> Receiver<u64> {
    Receiver::from_stream(futures_util::stream::unfold(0, |number| async move {
        sleep(millis(1)).await;
        Some((Ok(number), number + 1))
    }))
}

fn rules(calls: &[&str]) -> Rules {
    Rules::new().allow(["*"], calls.iter().copied()).unwrap()
}

async fn nodes(mesh: &TestMesh) -> [Node; 2] {
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    mesh.host_and_guest(|host| host.authorize_by(rules(&["*"])).serve(DeskServer::new(DeskService::default)))
        .await
}

/// Makes a plain call and a one-way send.
async fn short_calls(node: &Node) -> [Result<(), Failure>; 2] {
    let desk = node.client::<DeskClient>();
    [desk.read().await.map(drop), desk.knock().await]
}

fn check_refused(failure: &Failure, outcome: Outcome, caller: &Node) {
    assert_eq!((failure.outcome(), failure.reason()), (outcome, Reason::Refused), "{failure}");
    let message = format!("node/{} ({}) may not call tests.Desk/", caller.name(), caller.id());
    assert!(failure.detail().contains(&message), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn a_permission_can_be_revoked_and_granted_again_on_an_open_channel() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    for node in &nodes {
        assert!(short_calls(node).await.iter().all(Result::is_ok));
    }
    nodes[0].authorize_by(rules(&["tests.Desk/follow"]));
    // Wait until the node that makes one-way sends has received the frame with its new permissions.
    sleep(millis(5)).await;
    for node in &nodes {
        for called in short_calls(node).await {
            check_refused(&called.unwrap_err(), Outcome::NotExecuted, node);
        }
    }
    nodes[0].authorize_by(rules(&["*"]));
    sleep(millis(5)).await;
    for node in &nodes {
        assert!(short_calls(node).await.iter().all(Result::is_ok), "{}", node.name());
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn newly_forbidden_streams_are_aborted_and_allowed_streams_continue() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    // The serving node also calls its own service. The streams of such local calls use no channel.
    for caller in &nodes {
        assert_only_forbidden_streams_end(&nodes[0], caller).await;
        nodes[0].authorize_by(rules(&["*"]));
    }
    TestMesh::shut_down(nodes).await;
}

async fn assert_only_forbidden_streams_end(host: &Node, caller: &Node) {
    let (refused, desk) = (host.counts().refused_calls, caller.client::<DeskClient>());
    let (mut forbidden, mut allowed) = (desk.follow().await.unwrap(), desk.listen().await.unwrap());
    let adding = desk.add(endless());
    let revoking = async {
        sleep(millis(20)).await;
        host.authorize_by(rules(&["tests.Desk/listen", "tests.Desk/read"]));
    };
    let (added, ()) = tokio::join!(adding, revoking);
    check_refused(&added.unwrap_err(), Outcome::Unknown, caller);
    let failure = loop {
        if let Err(failure) = forbidden.recv().await {
            break failure;
        }
    };
    check_refused(&failure, Outcome::Unknown, caller);
    for _ in 0..100 {
        assert!(allowed.recv().await.unwrap().is_some(), "the other stream goes on");
    }
    assert_eq!(desk.read().await.unwrap(), 7);
    assert_eq!(host.counts().refused_calls - refused, 2, "each stream is counted once");
}

#[tokio::test(start_paused = true)]
async fn forbidden_streams_of_dynamic_calls_end_too() {
    let mesh = TestMesh::new();
    let nodes = nodes(&mesh).await;
    for caller in &nodes {
        let desk = caller.dynamic("tests.Desk");
        let mut numbers = desk.call("follow", &serde_json::json!({})).items().await.unwrap();
        numbers.recv().await.unwrap();
        nodes[0].authorize_by(rules(&["tests.Desk/read"]));
        let failure = loop {
            if let Err(failure) = numbers.recv().await {
                break failure;
            }
        };
        check_refused(&failure, Outcome::Unknown, caller);
        nodes[0].authorize_by(rules(&["*"]));
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_policy_over_shared_state_is_evaluated_again_on_reauthorize() {
    let (mesh, is_open) = (TestMesh::new(), Arc::new(AtomicBool::new(true)));
    let policy_flag = Arc::clone(&is_open);
    let policy = move |_: &qmesh::Caller, _: &str, _: &str| {
        if policy_flag.load(Relaxed) { Decision::Allow } else { Decision::Deny }
    };
    let server = DeskServer::new(DeskService::default).authorize(policy);
    let nodes = mesh.host_and_guest(|host| host.serve(server)).await;
    let desk = nodes[1].client::<DeskClient>();
    desk.read().await.unwrap();
    is_open.store(false, Relaxed);
    desk.read().await.expect("the decision is cached until `reauthorize`");
    nodes[0].reauthorize();
    check_refused(&desk.read().await.unwrap_err(), Outcome::NotExecuted, &nodes[1]);
    TestMesh::shut_down(nodes).await;
}
