//! A paused node of a test mesh: none of its tasks run, its peers declare it dead, and it rejoins when
//! resumed.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use qmesh::{
    Context, ServiceClient,
    testing::{Fault, Mesh, simulate},
};
use qmesh_tests::{millis, secs, spawn};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Ticker")]
trait Ticker {
    /// Ticks for a second, in the handler and in a task.
    async fn run(&mut self, cx: &Context);
}

#[derive(Clone, Default)]
struct Ticks(Arc<AtomicU64>);

impl Ticker for Ticks {
    async fn run(&mut self, cx: &Context) {
        cx.spawn(self.clone().tick());
        self.clone().tick().await;
    }
}

impl Ticks {
    async fn tick(self) {
        for _ in 0..100 {
            sleep(millis(10)).await;
            self.0.fetch_add(1, Relaxed);
        }
    }
}

/// Pauses node 1 for ten seconds while five loops on it increment the tick counter: the handlers of an actor
/// and of an entity, a task of each, and a task of the program.
async fn paused() -> (Mesh, Ticks) {
    let ticks = Ticks::default();
    let served = ticks.clone();
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = Mesh::builder().furnish(move |_, node| {
        let (one, other) = (served.clone(), served.clone());
        let entities = TickerServer::per_key(move |_| other.clone()).named("tests.Tickers");
        node.serve(TickerServer::new(move || one.clone())).serve(entities)
    });
    let mesh = mesh.build().await;
    mesh.stop(2).await;
    mesh.stop(0).await;
    sleep(secs(2)).await;
    drop(spawn(mesh.client::<TickerClient>(1).run()));
    drop(spawn(mesh.node(1).client_named::<TickerClient>("tests.Tickers").by_key("ada").run()));
    drop(mesh.node(1).spawn(ticks.clone().tick()));
    mesh.restart(0).await;
    // `agree` waits for membership to converge.
    mesh.agree(millis(500)).await;
    sleep(millis(100)).await;
    mesh.inject(Fault::Pause(1)).await;
    let before = ticks.0.load(Relaxed);
    sleep(secs(10)).await;
    assert!(mesh.is_paused(1) && (1..500).contains(&before));
    assert_eq!(ticks.0.load(Relaxed), before);
    let seen = [0, 1].map(|node| mesh.node(node).directory().snapshot().nodes().len());
    assert_eq!(seen, [1, 2], "only the other node notices");
    (mesh, ticks)
}

#[test]
fn a_node_pauses_and_resumes_deterministically() {
    let run = || {
        let ((), log) = simulate(async {
            let (mesh, ticks) = paused().await;
            // `mend` repairs all faults, and waits for membership to converge.
            mesh.mend().await;
            sleep(secs(1)).await;
            assert!(ticks.0.load(Relaxed) > 400);
            mesh.shutdown().await;
        });
        log.entries()
    };
    assert_eq!(run(), run());
}

#[tokio::test(start_paused = true)]
async fn a_paused_node_that_is_killed_never_runs_again() {
    let (mesh, ticks) = paused().await;
    let before = ticks.0.load(Relaxed);
    mesh.restart(1).await;
    mesh.agree(secs(10)).await;
    mesh.shutdown().await;
    assert_eq!(ticks.0.load(Relaxed), before);
}
