//! Three instances whose condition a test sets, and a fourth node that only calls.

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use qmesh::{Code, Config, Context, Receiver, Status, server::Decision, testing::Mesh};
use qmesh_tests::{millis, secs};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use tokio::time::sleep;

/// The node without an instance.
pub(super) const CALLER: usize = 3;

/// Each method answers with the number of its node.
#[qmesh::service(name = "tests.Barn")]
pub(crate) trait Barn {
    #[idempotent]
    async fn read(&self) -> Result<usize, Status>;
    async fn write(&self) -> Result<usize, Status>;
    async fn alone(&mut self) -> Result<usize, Status>;
    async fn stream(&self) -> Result<Receiver<usize>, Status>;
    /// Replies at once, and sends a result for each item. With `Cancelled`, it drops its sender.
    async fn feed(&self, cx: &Context, requests: Receiver<u8>) -> Receiver<usize>;
}

/// The method of the test service, `Barn`, to call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Method {
    Read,
    Write,
    Exclusive,
    Stream,
    /// Calls `write` through a new client without a contract, as the CLI does.
    ByName,
    Feed,
    FeedByName,
}

/// How an instance behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    /// Takes 20 ms.
    #[default]
    Healthy,
    /// Takes this long.
    Takes(Duration),
    /// Fails after 1 ms.
    Fails(Code),
    /// Fails 40 % of the calls.
    Flaky,
    FailsEveryThird,
    Hangs,
    /// Its authorization policy denies every call.
    Refuses,
    Paused,
}

#[derive(Clone, Default)]
struct Instance {
    number: usize,
    conditions: Arc<Mutex<[Condition; 3]>>,
    handler_runs: Arc<AtomicUsize>,
    own_runs: Arc<AtomicUsize>,
}

pub(super) struct Cluster {
    pub(super) mesh: Mesh,
    /// Shares its conditions and its handler count with all three instances.
    shared: Instance,
}

/// The number of calls that each instance served successfully, and the number that failed.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) answers: [usize; 3],
    pub(super) failed: usize,
}

impl Cluster {
    pub(super) async fn of_three() -> Self {
        Self::start([1; 3], [""; 4]).await
    }

    pub(super) async fn start(weights: [u32; 3], zones: [&'static str; 4]) -> Self {
        let shared = Instance::default();
        let all = shared.clone();
        // `furnish` configures each node.
        let mesh = Mesh::builder().nodes(4).config(Config::lan()).furnish(move |site, node| {
            let number = site.number();
            let node = if zones[number].is_empty() { node } else { node.zone(zones[number]) };
            let Some(weight) = weights.get(number) else { return node };
            let instance = Instance { number, own_runs: Arc::default(), ..all.clone() };
            let guard = instance.clone();
            let server = BarnServer::new(move || instance.clone()).version(number.min(1).to_string());
            node.serve(server.weight(*weight).authorize(move |_, _, _| {
                if guard.condition() == Condition::Refuses { Decision::Deny } else { Decision::Allow }
            }))
        });
        Self { mesh: mesh.build().await, shared }
    }

    pub(super) fn set(&self, number: usize, condition: Condition) {
        self.shared.conditions.lock()[number] = condition;
        self.mesh.node(number).reauthorize();
        if condition == Condition::Paused {
            self.mesh.pause(number);
        }
    }

    /// The number of handlers that have started.
    pub(super) fn handler_runs(&self) -> usize {
        self.shared.handler_runs.load(Relaxed)
    }

    pub(super) fn client(&self, caller_node: usize) -> BarnClient {
        self.mesh.client(caller_node)
    }

    /// Returns a function that lists the node's events about instances.
    pub(super) fn instance_events(&self, caller_node: usize) -> impl FnOnce() -> Vec<String> + use<> {
        let mut events = self.mesh.node(caller_node).events();
        move || {
            let events = std::iter::from_fn(|| events.next().now_or_never().flatten()).map(|one| one.event);
            let events = events.filter(|event| event.kind().starts_with("instance_"));
            events.map(|event| format!("{} {}", event.kind(), event.peer().unwrap())).collect()
        }
    }

    /// Makes `calls` calls with a deadline of one second, `callers` at a time.
    pub(super) async fn load(
        &self,
        caller_node: usize,
        method: Method,
        callers: usize,
        calls: usize,
    ) -> Tally {
        let (remaining, tally, client) =
            (Cell::new(calls), RefCell::new(Tally::default()), self.client(caller_node));
        let caller = async |_| {
            while remaining.replace(remaining.get().saturating_sub(1)) > 0 {
                match self.call(&client, caller_node, method).await {
                    Some(number) => tally.borrow_mut().answers[number] += 1,
                    None => tally.borrow_mut().failed += 1,
                }
            }
        };
        (0..callers).map(&caller).collect::<FuturesUnordered<_>>().count().await;
        tally.take()
    }

    async fn call(&self, client: &BarnClient, caller_node: usize, method: Method) -> Option<usize> {
        match method {
            Method::Read => client.read().timeout(secs(1)).await.ok(),
            Method::Write => client.write().timeout(secs(1)).await.ok(),
            Method::Exclusive => client.alone().timeout(secs(1)).await.ok(),
            Method::Stream => client.stream().timeout(secs(1)).await.ok()?.recv().await.unwrap(),
            Method::Feed => {
                client.feed(Receiver::of([0])).idle_timeout(secs(1)).await.ok()?.collect().await.ok()?.pop()
            }
            Method::FeedByName => {
                let client = self.mesh.node(caller_node).dynamic("tests.Barn");
                let call = client.call("feed", &json!({})).upload(Receiver::of([json!(0)]));
                let items = call.idle_timeout(secs(1)).items().await.ok()?;
                Some(items.collect().await.ok()?[0].to_string().parse().unwrap())
            }
            Method::ByName => {
                let client = self.mesh.node(caller_node).dynamic("tests.Barn");
                let response = client.call("write", &json!({})).timeout(secs(1)).await.ok()?;
                Some(response.to_string().parse().unwrap())
            }
        }
    }
}

impl Tally {
    /// The fraction of all calls that the instance `number` served successfully.
    pub(super) fn share(&self, number: usize) -> f64 {
        self.answers[number] as f64 / (self.answers.iter().sum::<usize>() + self.failed) as f64
    }
}

impl Instance {
    fn condition(&self) -> Condition {
        self.conditions.lock()[self.number]
    }
}

impl Barn for Instance {
    async fn read(&self) -> Result<usize, Status> {
        let run_number = self.handler_runs.fetch_add(1, Relaxed) as u64;
        let (time, code) = match self.condition() {
            Condition::Takes(time) => (time, None),
            Condition::Fails(code) => (millis(1), Some(code)),
            Condition::Flaky if StdRng::seed_from_u64(run_number).random_bool(0.4) => {
                (millis(1), Some(Code::Internal))
            }
            Condition::FailsEveryThird if self.own_runs.fetch_add(1, Relaxed).is_multiple_of(3) => {
                (millis(20), Some(Code::Internal))
            }
            Condition::Hangs => (secs(3600), None),
            _ => (millis(20), None),
        };
        sleep(time).await;
        code.map_or(Ok(self.number), |code| Err(Status::new(code, "no database")))
    }

    async fn write(&self) -> Result<usize, Status> {
        self.read().await
    }

    async fn alone(&mut self) -> Result<usize, Status> {
        self.read().await
    }

    async fn stream(&self) -> Result<Receiver<usize>, Status> {
        Ok(Receiver::of([self.read().await?]))
    }

    async fn feed(&self, cx: &Context, mut requests: Receiver<u8>) -> Receiver<usize> {
        let (instance, (sender, items)) = (self.clone(), qmesh::stream(1));
        cx.spawn(async move {
            loop {
                match requests.recv().await {
                    Ok(Some(_)) => {}
                    Ok(None) => return sender.finish(),
                    Err(failure) => return sender.fail(failure),
                }
                match instance.read().await {
                    Ok(number) => drop(sender.send(number).await),
                    Err(status) if status.code == Code::Cancelled => return,
                    Err(status) => return sender.fail(status.into()),
                }
            }
        });
        items
    }
}
