//! Two instances of version 1, one of version 2, and a fourth node that only calls.

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use qmesh::{
    Code, Config, Node, Receiver, ServiceClient as _, Status,
    policy::{Change, ChangeError, ChangeRequest, Policy, RolloutAction, Signer},
    testing::Mesh,
};
use qmesh_tests::millis;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::{Instant, sleep};

/// The node with version 2.
pub(super) const NEW: usize = 2;
/// The node without an instance.
pub(super) const CALLER: usize = 3;
/// The first line of most policies.
pub(super) const SERVICE: &str = "[service.\"tests.Shelf\"]";

/// Each method answers with the number of its node.
#[qmesh::service(name = "tests.Shelf")]
pub(crate) trait Shelf {
    #[idempotent]
    async fn read(&self) -> Result<usize, Status>;
    async fn write(&self) -> Result<usize, Status>;
    /// Never ends.
    async fn follow(&self) -> Receiver<usize>;
}

/// How an instance behaves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Behavior {
    /// The mean. Latencies vary by a fifth.
    pub(super) latency: Duration,
    pub(super) failures: f64,
    /// The fraction of calls that take 50 times as long.
    pub(super) tail: f64,
}

pub(super) const HEALTHY: Behavior = Behavior { latency: millis(20), failures: 0.0, tail: 0.0 };

struct State {
    behaviors: [Behavior; 3],
    handler_runs: usize,
    random: StdRng,
}

struct Instance(usize, Arc<Mutex<State>>);

pub(super) struct Fleet {
    pub(super) mesh: Mesh,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) answers: [usize; 3],
    pub(super) failed: usize,
    pub(super) latencies: Latencies,
}

#[derive(Default)]
pub(super) struct Latencies(Vec<Duration>);

impl Fleet {
    pub(super) async fn start() -> Self {
        let state = State { behaviors: [HEALTHY; 3], handler_runs: 0, random: StdRng::seed_from_u64(1) };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        let mesh = Mesh::builder().nodes(4).config(Config::lan()).furnish(move |site, node| {
            let (number, state) = (site.number(), Arc::clone(&shared));
            let server = ShelfServer::new(move || Instance(number, Arc::clone(&state)));
            match number {
                CALLER => node,
                NEW => node.serve(server.version("2")),
                _ => node.serve(server.version("1")),
            }
        });
        Self { mesh: mesh.build().await, state }
    }

    pub(super) fn set(&self, numbers: impl IntoIterator<Item = usize>, behavior: Behavior) {
        numbers.into_iter().for_each(|number| self.state.lock().behaviors[number] = behavior);
    }

    pub(super) fn handler_runs(&self) -> usize {
        self.state.lock().handler_runs
    }

    pub(super) fn client(&self, number: usize) -> ShelfClient {
        self.mesh.client(number)
    }

    pub(super) async fn apply(&self, file: &str) {
        self.change(apply(file)).await;
    }

    /// Changes the policy, and lets it spread.
    pub(super) async fn change(&self, change: Change) {
        self.mesh.node(CALLER).change_policy(self.mesh.authority(), &change).await.unwrap();
        sleep(millis(100)).await;
    }

    /// Like [`change`](Self::change), through any node and with all checks.
    pub(super) async fn submit(
        &self,
        node: usize,
        signer: impl Into<Signer<'_>>,
        change: Change,
    ) -> Result<Option<u64>, ChangeError> {
        let result = self.mesh.node(node).submit_change(ChangeRequest::new(signer.into(), &change)).await;
        sleep(millis(100)).await;
        result
    }

    /// How many of 100 balanced calls, and of 20 keys, version 2 answers once the weights have spread.
    pub(super) async fn calls_of_new(&self) -> [usize; 2] {
        sleep(millis(3000)).await;
        let mut keys = 0;
        for key in 0..20 {
            keys += usize::from(
                self.client(CALLER).by_key(&key.to_string()).read().await.is_ok_and(|it| it == NEW),
            );
        }
        [self.load(CALLER, 50, 100).await.answers[NEW], keys]
    }

    /// Makes `calls` calls of `read`, `callers` at a time.
    pub(super) async fn load(&self, from: usize, callers: usize, calls: usize) -> Tally {
        let (remaining, tally, client) =
            (Cell::new(calls), RefCell::new(Tally::default()), self.client(from));
        let caller = async |_| {
            while remaining.replace(remaining.get().saturating_sub(1)) > 0 {
                let started = Instant::now();
                match client.read().await {
                    Ok(number) => tally.borrow_mut().answers[number] += 1,
                    Err(_) => tally.borrow_mut().failed += 1,
                }
                tally.borrow_mut().latencies.0.push(started.elapsed());
            }
        };
        (0..callers).map(&caller).collect::<FuturesUnordered<_>>().count().await;
        tally.take()
    }
}

pub(super) fn apply(file: &str) -> Change {
    Change::Apply(Policy::parse(file).unwrap())
}

/// A file with a canary of version 2 and these further keys.
pub(super) fn canary(keys: &str) -> String {
    format!("{SERVICE}\ncanary = {{ version = \"2\", steps = [10, 50], {keys} }}\n")
}

pub(super) fn control(action: RolloutAction) -> Change {
    Change::Rollout { service: "tests.Shelf".to_owned(), version: Some("2".to_owned()), action }
}

/// The descriptions of the node's events of one kind.
pub(super) fn events(node: &Node, kind: &str) -> Vec<String> {
    let mut events = node.events();
    let events = std::iter::from_fn(|| events.next().now_or_never().flatten()).map(|one| one.event);
    events.filter(|event| event.kind() == kind).map(|event| event.to_string()).collect()
}

impl Tally {
    pub(super) fn share(&self, number: usize) -> f64 {
        self.answers[number] as f64 / self.latencies.0.len() as f64
    }
}

impl Latencies {
    pub(super) fn p99(&self) -> Duration {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        sorted[sorted.len() * 99 / 100]
    }
}

impl std::fmt::Debug for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "p99 {:?}", self.p99())
    }
}

impl Shelf for Instance {
    async fn read(&self) -> Result<usize, Status> {
        let (time, fails) = {
            let State { behaviors, handler_runs, random } = &mut *self.1.lock();
            let Behavior { latency, failures, tail } = behaviors[self.0];
            *handler_runs += 1;
            let factor = random.random_range(0.8..1.2) * if random.random_bool(tail) { 50.0 } else { 1.0 };
            (latency.mul_f64(factor), random.random_bool(failures))
        };
        sleep(time).await;
        if fails { Err(Status::new(Code::Internal, "no database")) } else { Ok(self.0) }
    }

    async fn write(&self) -> Result<usize, Status> {
        self.read().await
    }

    async fn follow(&self) -> Receiver<usize> {
        Receiver::from_stream(futures_util::stream::repeat(self.0).then(async |number| {
            sleep(millis(10)).await;
            Ok(number)
        }))
    }
}
