//! One-way sends from handlers and jobs: they start a new chain, and an actor never waits for its own queue.

use std::sync::Arc;

use parking_lot::Mutex;
use qmesh::{
    CallError, Codec, Context, Failure, Node, Outcome, Reason, Server,
    prelude::*,
    raw::{RawError, RawRequest},
    server::WarmUp,
    testing::{MemoryStore, Mesh},
};
use qmesh_tests::{TestMesh, millis, secs, watch};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tower::layer::util::Identity;

const SERVICE: &str = "tests.Steps";
const WAYS: [Way; 6] = [Way::Typed, Way::Referred, Way::Pinned, Way::Layered, Way::Dynamic, Way::Raw];

#[qmesh::service(name = "tests.Steps")]
pub(crate) trait Steps {
    /// Records the number.
    #[oneway]
    async fn note(&mut self, cx: &Context, number: u32);
    /// Records `left`, and sends the next step to the service `next`.
    #[oneway]
    async fn step(&mut self, cx: &Context, way: Way, left: u32, next: String);
    /// Waits for a second, and sends the last step to the service `next`.
    async fn late(&mut self, cx: &Context, way: Way, next: String);
    /// Sends that many last steps to itself.
    async fn burst(&mut self, cx: &Context, way: Way, count: u32) -> Result<(), Failure>;
    /// Sends notes to itself until one fails, and returns their number.
    async fn flood(&mut self, cx: &Context) -> (usize, Failure);
}

/// A way to make a one-way send.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Way {
    Typed,
    /// Through `cx.remote()`, if the service sends to itself.
    Referred,
    Pinned,
    Layered,
    Dynamic,
    Raw,
}

type StepsSetup = Server<StepsContract, Walker>;

/// The numbers that the handlers have recorded, each with its node.
type Seen = Arc<Mutex<Vec<(u32, String)>>>;

#[derive(Clone, Default, Serialize, Deserialize, Describe)]
struct Walker {
    #[serde(skip)]
    seen: Seen,
}

impl Walker {
    fn server(&self) -> StepsSetup {
        let walker = self.clone();
        StepsServer::new(move || walker.clone())
    }

    fn entities(&self) -> StepsSetup {
        let walker = self.clone();
        StepsServer::per_key(move |_| walker.clone())
    }

    fn numbers(&self) -> Vec<u32> {
        self.seen.lock().iter().map(|(number, _)| *number).collect()
    }

    async fn has_seen(&self, count: usize, what: &str) {
        watch::within(secs(5), what, || self.seen.lock().len() == count).await;
    }
}

async fn send_step(cx: &Context, way: Way, left: u32, to: &str) -> Result<(), Failure> {
    // Two services take turns.
    let next = cx.service();
    let (node, arguments) = (cx.node_ref(), json!({ "way": way, "left": left, "next": next }));
    let (client, key) = (cx.client_named::<StepsClient>(to), Some(cx.key()).filter(|key| !key.is_empty()));
    let client = key.map_or_else(|| client.clone(), |key| client.by_key(key));
    match way {
        Way::Referred if to == next => cx.remote::<StepsClient>().client(cx).step(way, left, next).await,
        Way::Typed | Way::Referred => client.step(way, left, next).await,
        Way::Pinned => client.pinned().step(way, left, next).await,
        Way::Layered => client.layer(Identity::new()).step(way, left, next).await,
        Way::Dynamic => {
            let client = node.dynamic(to);
            let client = key.map_or_else(|| client.clone(), |key| client.by_key(key));
            client.call("step", &arguments).await.map(drop).map_err(|error| error.failure().unwrap().clone())
        }
        Way::Raw => {
            let (arguments, key) = (arguments.to_string().into(), key.map(str::to_owned));
            let request = RawRequest { method: "step".into(), arguments, key, ..RawRequest::default() };
            match node.raw_client(to, Codec::Json).call(request).await {
                Ok(_) => Ok(()),
                Err(RawError::Failed(failure)) => Err(failure),
                Err(error) => panic!("{error}"),
            }
        }
    }
}

impl Steps for Walker {
    async fn note(&mut self, cx: &Context, number: u32) {
        self.seen.lock().push((number, cx.node().to_owned()));
    }

    async fn step(&mut self, cx: &Context, way: Way, left: u32, next: String) {
        self.note(cx, left).await;
        if left > 0 {
            send_step(cx, way, left - 1, &next).await.unwrap();
        }
    }

    async fn late(&mut self, cx: &Context, way: Way, next: String) {
        sleep(secs(1)).await;
        send_step(cx, way, 0, &next).await.unwrap();
    }

    async fn burst(&mut self, cx: &Context, way: Way, count: u32) -> Result<(), Failure> {
        for _ in 0..count {
            send_step(cx, way, 0, SERVICE).await?;
        }
        Ok(())
    }

    async fn flood(&mut self, cx: &Context) -> (usize, Failure) {
        let (own, mut sent) = (cx.remote::<StepsClient>().client(cx), 0);
        loop {
            match own.note(sent).await {
                Ok(()) => sent += 1,
                Err(failure) => return (sent as usize, failure),
            }
        }
    }
}

/// Starts the service on one node, and a copy named `tests.Other` on another.
async fn two_services(walker: &Walker) -> [Node; 2] {
    let mesh = TestMesh::new();
    let host = mesh.node("node-0").serve(walker.server()).start().await.unwrap();
    let other = mesh.node("other").serve(walker.server().named("tests.Other")).start().await.unwrap();
    let nodes = [host, other];
    watch::converged(&nodes, secs(10)).await;
    nodes
}

/// A mesh of one node, whose shutdown checks that no slot is left taken.
async fn single_node(server: impl Fn() -> StepsSetup + Send + Sync + 'static) -> Mesh {
    Mesh::builder().nodes(1).furnish(move |_, node| node.serve(server())).build().await
}

#[tokio::test(start_paused = true)]
async fn a_loop_of_sends_has_no_hop_limit() {
    let walker = Walker::default();
    let nodes = two_services(&walker).await;
    for next in [SERVICE, "tests.Other"] {
        for way in WAYS {
            nodes[0].client::<StepsClient>().step(way, 99, next).await.unwrap();
            walker.has_seen(100, &format!("{way:?} to {next}")).await;
            assert!(walker.numbers().into_iter().eq((0..100).rev()));
            walker.seen.lock().clear();
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_handler_can_send_after_its_deadline() {
    let walker = Walker::default();
    let nodes = two_services(&walker).await;
    for next in [SERVICE, "tests.Other"] {
        for way in WAYS {
            let late = nodes[0].client::<StepsClient>().late(way, next).timeout(millis(100)).await;
            assert_eq!(late.unwrap_err().reason(), Reason::DeadlineExceeded);
            walker.has_seen(1, &format!("{way:?} to {next}")).await;
            walker.seen.lock().clear();
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_sends_of_a_start_run_on_its_own_instance_once_it_is_ready() {
    for way in WAYS {
        let (mesh, walker) = (TestMesh::new(), Walker::default());
        let node = mesh.node("node-0").start().await.unwrap();
        let warm_up = async |with: WarmUp| {
            for number in [1, 2, 3] {
                with.client::<StepsClient>().note(number).await?;
            }
            with.client::<StepsClient>().note(4).try_send()
        };
        let started = async |walker: &mut Walker, cx: &Context| {
            send_step(cx, *cx.dependency(), 0, SERVICE).await?;
            sleep(secs(1)).await;
            walker.note(cx, 9).await;
            Ok::<_, Failure>(())
        };
        let server = walker.server().queue(2).dependency(way).ready_when(warm_up).started(started);
        let _served = node.serve(server).await.unwrap();
        walker.has_seen(6, &format!("{way:?}")).await;
        assert_eq!(walker.numbers(), [9, 1, 2, 3, 4, 0]);
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_sends_of_a_start_go_to_another_instance_unless_they_refer_to_their_own() {
    let (mesh, walker) = (TestMesh::new(), Walker::default());
    let first = mesh.node("node-0").serve(walker.server()).start().await.unwrap();
    let second = mesh.node("second").start().await.unwrap();
    watch::endpoints(&second, SERVICE, 1).await;
    let warm_up = async |with: WarmUp| with.client::<StepsClient>().note(1).await;
    let started = async |_walker: &mut Walker, cx: &Context| {
        sleep(secs(1)).await;
        send_step(cx, Way::Referred, 0, SERVICE).await
    };
    let _served = second.serve(walker.server().ready_when(warm_up).started(started)).await.unwrap();
    walker.has_seen(2, "both sends run").await;
    assert_eq!(*walker.seen.lock(), [(1, "node-0".to_owned()), (0, "second".to_owned())]);
    TestMesh::shut_down([first, second]).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_starts_with_its_node_can_send_to_itself() {
    async fn begin(_walker: &mut Walker, cx: &Context) -> Result<(), Failure> {
        send_step(cx, Way::Referred, 2, SERVICE).await
    }

    let walker = Walker::default();
    let node = TestMesh::new().node("node-0").serve(walker.server().started(begin)).start().await.unwrap();
    walker.has_seen(3, "the steps run").await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_handler_overdraws_its_own_queue_and_leaves_its_capacity_unchanged() {
    let variants: [fn(StepsSetup) -> StepsSetup; 3] =
        [|server| server, |server| server.layer(Identity::new()), |server| server.pool(1)];
    for variant in variants {
        let walker = Walker::default();
        let served = walker.clone();
        let mesh = single_node(move || variant(served.server().queue(4))).await;
        let steps = mesh.client::<StepsClient>(0);
        for way in WAYS {
            let began = Instant::now();
            steps.burst(way, 100).await.unwrap();
            assert_eq!(began.elapsed(), secs(0), "{way:?}");
            walker.has_seen(100, &format!("{way:?}")).await;
            walker.seen.lock().clear();
        }
        assert_eq!((0..10).take_while(|number| steps.note(*number).try_send().is_ok()).count(), 4);
        drop(steps);
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_entity_loses_no_send_to_itself_and_takes_no_slots_from_others() {
    let walker = Walker::default();
    let served = walker.clone();
    let mesh = single_node(move || served.entities()).await;
    let steps = mesh.client::<StepsClient>(0);
    let (sent, refused) = steps.by_key("ada").flood().await.unwrap();
    assert_eq!((sent, refused.outcome(), refused.reason()), (131_072, Outcome::NotSent, Reason::Overloaded));
    assert!(refused.detail().contains("unfinished sends to itself"), "{refused}");
    steps.by_key("bob").note(u32::MAX).try_send().unwrap();
    walker.has_seen(sent + 1, "all sends run").await;
    assert!(walker.numbers().into_iter().filter(|number| *number != u32::MAX).eq(0..131_072));
    drop(steps);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_durable_entity_overdraws_its_own_queue() -> Result<(), CallError<Failure>> {
    let store = MemoryStore::new();
    let mesh = single_node(move || Walker::default().entities().queue(4).durable(store.clone())).await;
    for way in WAYS {
        mesh.client::<StepsClient>(0).by_key("ada").burst(way, 20).await?;
        assert_eq!(mesh.settle(secs(5)).await, Vec::<String>::new());
    }
    mesh.shutdown().await;
    Ok(())
}
