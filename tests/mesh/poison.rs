//! Under the default restart policy, a poison request (one that makes its handler panic) fails no other
//! request.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use futures_util::future::{join_all, select};
use qmesh::{
    Config, Context, Outcome, Reason, RestartPolicy, Server,
    testing::{Link, Mesh},
};
use qmesh_test_support::size;
use qmesh_tests::{EXPECTED_PANIC, expect_panics, millis, secs};
use tokio::time::{Instant, sleep};

/// Both methods divide 100 by `parts`, and panic if it is 0.
#[qmesh::service(name = "tests.Cake")]
pub(crate) trait Cake {
    #[idempotent]
    async fn share(&self, parts: u32) -> u32;
    async fn eat(&mut self, parts: u32) -> u32;
}

#[derive(Clone, Default)]
struct CakeService {
    /// How many times a handler has run.
    runs: Arc<AtomicU32>,
    /// How many times the `started` hook has run.
    starts: Arc<AtomicU32>,
    /// Whether the `started` hook panics.
    cannot_start: Arc<AtomicBool>,
}

impl Cake for CakeService {
    async fn share(&self, parts: u32) -> u32 {
        self.runs.fetch_add(1, Relaxed);
        sleep(millis(1)).await;
        assert!(parts > 0, "{EXPECTED_PANIC}");
        100 / parts
    }

    async fn eat(&mut self, parts: u32) -> u32 {
        self.share(parts).await
    }
}

impl CakeService {
    async fn start(&mut self, _: &Context) {
        self.starts.fetch_add(1, Relaxed);
        sleep(millis(5)).await;
        assert!(!self.cannot_start.load(Relaxed), "{EXPECTED_PANIC}");
    }
}

/// Configures the server of each instance.
type Settings = fn(Server<CakeContract, CakeService>) -> Server<CakeContract, CakeService>;

/// Nodes 0 and 1 call, and the others serve.
async fn start(instances: usize, cake: &CakeService, settings: Settings) -> Mesh {
    expect_panics();
    let cake = cake.clone();
    let mesh = Mesh::builder().nodes(instances + 2).config(Config::lan()).link(Link::with_delay(millis(1)));
    // `furnish` configures each node whenever that node starts or restarts.
    let mesh = mesh.furnish(move |site, node| {
        let cake = cake.clone();
        if site.number() < 2 { node } else { node.serve(settings(CakeServer::new(move || cake.clone()))) }
    });
    let mesh = mesh.build().await;
    sleep(secs(2)).await;
    mesh
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_retried_once_and_only_on_another_instance() {
    for (instances, runs) in [(1, 1), (2, 2), (5, 2)] {
        let cake = CakeService::default();
        let mesh = start(instances, &cake, |server| server).await;
        let began = Instant::now();
        assert_eq!(mesh.client::<CakeClient>(0).share(0).await.unwrap_err().reason(), Reason::Panicked);
        assert_eq!(cake.runs.load(Relaxed), runs);
        assert!(began.elapsed() < millis(100));
    }
}

#[tokio::test(start_paused = true)]
async fn good_calls_are_served_while_a_bad_one_is_repeated() {
    let all: [Settings; 2] = [|server| server, |server| server.started(CakeService::start)];
    for (instances, settings) in size::cases([1, 3].into_iter().flat_map(|count| all.map(|one| (count, one))))
    {
        let mesh = start(instances, &CakeService::default(), settings).await;
        let bad = mesh.client::<CakeClient>(0);
        let repeat = join_all((0..4).map(async |number| {
            loop {
                if number % 2 == 0 { bad.share(0).await } else { bad.eat(0).await }.unwrap_err();
            }
        }));
        let good = async {
            for number in 0..100 {
                let client = mesh.client::<CakeClient>(number % 3);
                assert_eq!(client.eat(4).timeout(millis(200)).await, Ok(25), "{instances} instances");
                sleep(millis(30)).await;
            }
        };
        select(pin!(repeat), pin!(good)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_cannot_start_backs_off_and_comes_back() {
    let cake = CakeService::default();
    let mesh = start(1, &cake, |server| server.started(CakeService::start)).await;
    let client = mesh.client::<CakeClient>(0);
    cake.cannot_start.store(true, Relaxed);
    client.eat(0).await.unwrap_err();
    client.eat(1).timeout(secs(30)).await.unwrap_err();
    assert!((30..40).contains(&cake.starts.load(Relaxed)), "{:?}", cake.starts);
    assert!(mesh.node(0).directory().snapshot().endpoints("tests.Cake").is_empty());
    cake.cannot_start.store(false, Relaxed);
    assert_eq!(client.eat(1).timeout(secs(3)).await, Ok(100));
}

#[tokio::test(start_paused = true)]
async fn calls_in_the_queue_of_a_service_that_cannot_restart_are_not_executed() {
    let cake = CakeService::default();
    let mesh = start(1, &cake, |server| server.started(CakeService::start)).await;
    let client = mesh.client::<CakeClient>(0);
    cake.cannot_start.store(true, Relaxed);
    client.eat(0).await.unwrap_err();
    let began = Instant::now();
    assert_ne!(client.eat(1).fail_fast().await.unwrap_err().outcome(), Outcome::Unknown);
    assert!(began.elapsed() < secs(3), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_custom_restart_policy_keeps_its_backoff_and_its_limit() {
    let limited =
        |server: Server<_, _>| server.restart(RestartPolicy { intensity: 5, ..RestartPolicy::default() });
    let mesh = start(1, &CakeService::default(), limited).await;
    let (client, began) = (mesh.client::<CakeClient>(0), Instant::now());
    for _ in 0..6 {
        assert_eq!(client.eat(0).await.unwrap_err().reason(), Reason::Panicked);
    }
    assert!(began.elapsed() >= millis(310));
    sleep(secs(30)).await;
    assert_eq!(client.eat(1).await.unwrap_err().reason(), Reason::NoEndpoint);
}

#[tokio::test(start_paused = true)]
async fn the_default_restart_policy_is_that_of_a_service_without_one() {
    let mesh = start(1, &CakeService::default(), |server| server.restart(RestartPolicy::default())).await;
    let (client, began) = (mesh.client::<CakeClient>(0), Instant::now());
    for _ in 0..20 {
        assert_eq!(client.eat(0).await.unwrap_err().reason(), Reason::Panicked);
    }
    client.eat(1).await.unwrap();
    assert!(began.elapsed() < secs(1), "a queued call ends the backoff: {:?}", began.elapsed());
}

size::also_in_full!(good_calls_are_served_while_a_bad_one_is_repeated);
