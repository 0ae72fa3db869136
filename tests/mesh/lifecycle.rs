//! A service's startup, periodic and shutdown hooks, calls that fail fast, and errors that include their
//! trace id.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use qmesh::{
    CallError, Context, Failure, Outcome, Reason, RestartPolicy, Server,
    diagnostics::{ActorRow, MeshEvent},
    prelude::{Deserialize, Serialize},
};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, watch};
use tokio::time::{Instant, sleep};

#[qmesh::service(name = "tests.Till")]
pub(crate) trait Till {
    /// Adds to the sum, and returns it.
    async fn add(&mut self, amount: u64) -> u64;
    /// The trace that the call belongs to.
    async fn trace(&self, cx: &Context) -> Option<String>;
    /// Panics.
    async fn fall(&mut self);
}

/// Stands for a store that outlives the service.
type Store = Arc<Mutex<Vec<String>>>;

struct TillService {
    sum: u64,
    store: Store,
}

impl Till for TillService {
    async fn add(&mut self, amount: u64) -> u64 {
        self.sum += amount;
        self.sum
    }

    async fn trace(&self, cx: &Context) -> Option<String> {
        cx.trace_id()
    }

    async fn fall(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }
}

impl TillService {
    fn record(&self, what: &str) {
        self.store.lock().unwrap().push(format!("{what} {}", self.sum));
    }

    async fn load(&mut self, cx: &Context) {
        assert_eq!(cx.caller().name(), "node-0");
        sleep(secs(1)).await;
        self.sum = 100;
        self.record("loaded");
    }

    async fn check(&mut self, _cx: &Context) -> Result<(), String> {
        sleep(millis(1)).await;
        self.record("checked");
        if self.sum > 100 { Err("too much".to_owned()) } else { Ok(()) }
    }

    async fn save(&mut self, _cx: &Context) {
        sleep(millis(100)).await;
        self.record("saved");
    }
}

fn server(store: &Store) -> Server<TillContract, TillService> {
    let store = Arc::clone(store);
    TillServer::new(move || TillService { sum: 0, store: Arc::clone(&store) })
}

fn recorded(store: &Store) -> Vec<String> {
    store.lock().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn a_service_loads_its_state_checks_it_at_intervals_and_saves_it() {
    let (mesh, store) = (TestMesh::new(), Store::default());
    let server = server(&store)
        .started(TillService::load)
        .every(secs(60), TillService::check)
        .stopping(TillService::save);
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    let mut events = host.events();
    let till = guest.client::<TillClient>();
    assert_eq!(till.add(0).await.unwrap(), 100, "no call runs before the state is loaded");
    sleep(secs(61)).await;
    assert_eq!(recorded(&store), ["loaded 100", "checked 100"]);
    assert_eq!(till.add(5).await.unwrap(), 105);
    sleep(secs(61)).await;
    assert_eq!(till.add(1).await.unwrap(), 106, "a failed job keeps the state");
    TestMesh::shut_down([host, guest]).await;
    assert_eq!(recorded(&store), ["loaded 100", "checked 100", "checked 105", "saved 106"]);
    let mut failed = Vec::new();
    while let Some(happened) = events.next().await {
        if let MeshEvent::JobFailed { service, job, why } = happened.event {
            failed.push((service, job, why));
        }
    }
    assert_eq!(failed, [("tests.Till".to_owned(), "check".to_owned(), "too much".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn the_tree_names_the_job_that_runs() {
    async fn tidy(_till: &mut TillService, _cx: &Context) {
        sleep(secs(1)).await;
    }

    let (mesh, store) = (TestMesh::new(), Store::default());
    let server = server(&store).started(TillService::load).every(secs(5), tidy);
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    let row =
        || ActorRow::tree(host.tree()).into_iter().find(|row| row.name == "service/tests.Till").unwrap();
    // `doing` is the human-readable state of the service in the actor tree.
    for (doing, job) in [
        ("warming up: load", Some("load")),
        ("running", None),
        ("running: tidy", Some("tidy")),
        ("running", None),
    ] {
        watch::within(secs(10), doing, || row().doing == doing).await;
        assert_eq!(row().actor.running.as_deref(), job);
    }
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_service_loads_its_state_again() {
    expect_panics();
    let (mesh, store) = (TestMesh::new(), Store::default());
    let host =
        mesh.node("node-0").serve(server(&store).started(TillService::load).stopping(TillService::save));
    let host = host.start().await.unwrap();
    let till = host.client::<TillClient>();
    assert_eq!(till.add(7).await.unwrap(), 107);
    assert_eq!(till.fall().await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(till.add(1).await.unwrap(), 101);
    host.shutdown().await;
    assert_eq!(recorded(&store), ["loaded 100", "loaded 100", "saved 101"]);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_cannot_load_its_state_accepts_no_calls() {
    let (mesh, store) = (TestMesh::new(), Store::default());
    let fails = async |_till: &mut TillService, _cx: &Context| Err::<(), _>("the disk is full");
    let never = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    let server = server(&store).started(fails).restart(never);
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    let mut events = host.events();
    let why = loop {
        if let MeshEvent::ServiceStopped { why, .. } = events.next().await.unwrap().event {
            break why;
        }
    };
    assert!(why.contains("the disk is full"), "{why}");
    let failure = host.client::<TillClient>().add(1).fail_fast().await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint), "{failure}");
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_factory_fails_the_start_with_its_error() {
    let mesh = TestMesh::new();
    let server = TillServer::try_new(|| Err::<TillService, _>("the database does not open"));
    let refused = mesh.node("node-0").serve(server).start().await.unwrap_err();
    assert_eq!(refused.to_string(), "service tests.Till: the database does not open");
}

#[tokio::test(start_paused = true)]
async fn a_factory_that_fails_after_a_panic_is_retried() {
    expect_panics();
    let (mesh, factory_calls) = (TestMesh::new(), Arc::new(AtomicU32::new(0)));
    let counts = Arc::clone(&factory_calls);
    let server = TillServer::try_new(move || match counts.fetch_add(1, Relaxed) {
        1 => Err("the database is locked"),
        _ => Ok(TillService { sum: 0, store: Store::default() }),
    });
    let host = mesh.node("node-0").serve(server).start().await.unwrap();
    let till = host.client::<TillClient>();
    assert_eq!(till.fall().await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(till.add(1).await.unwrap(), 1);
    assert_eq!(factory_calls.load(Relaxed), 3);
    host.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_with_a_zero_period_is_rejected_at_the_start() {
    let (mesh, store) = (TestMesh::new(), Store::default());
    let invalid = mesh.node("node-0").serve(server(&store).every(secs(0), TillService::check));
    let message = invalid.start().await.unwrap_err().to_string();
    let expected =
        "service tests.Till: its job `check` would run continuously: give `every` a period above zero";
    assert_eq!(message, expected);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_fails_fast_does_not_wait_for_an_endpoint() {
    let (mesh, store) = (TestMesh::new(), Store::default());
    let guest = mesh.node("guest").start().await.unwrap();
    let till = guest.client::<TillClient>();
    let began = Instant::now();
    let failure = till.add(1).fail_fast().await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint), "{failure}");
    assert_eq!(began.elapsed(), secs(0));
    assert!(
        till.add(1).timeout(secs(2)).await.is_err() && began.elapsed() >= secs(2),
        "without `fail_fast`, a call waits"
    );

    let host = mesh.node("node-0").serve(server(&store)).start().await.unwrap();
    watch::endpoints(&guest, "tests.Till", 1).await;
    assert_eq!(
        till.add(1).fail_fast().await.unwrap(),
        1,
        "`fail_fast` still waits for the channel to a known endpoint"
    );
    TestMesh::shut_down([host, guest]).await;
}

/// The error of a service that calls others.
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum OrderError {
    #[error("the stock: {0}")]
    Stock(#[from] CallError<StockError>),
    #[error("sold out")]
    SoldOut(#[from] StockError),
    #[error("a service behind this one failed: {0}")]
    Upstream(#[from] Failure),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("{0} are left")]
struct StockError(u32);

/// Propagates the stock service's error: unwrapped by `CallError::lift` if `lifts` is set, and otherwise as
/// the whole `CallError`.
fn order(lifts: bool) -> Result<(), OrderError> {
    let refused = Err(CallError::Service(StockError(3)));
    if lifts { refused.map_err(CallError::lift) } else { Ok(refused?) }
}

#[tokio::test(start_paused = true)]
async fn upstream_errors_are_serializable_and_failures_carry_their_trace_id() {
    let wrapped = order(false).unwrap_err();
    assert_eq!(wrapped, OrderError::Stock(CallError::Service(StockError(3))));
    let text = serde_json::to_string(&wrapped).unwrap();
    assert_eq!(serde_json::from_str::<OrderError>(&text).unwrap(), wrapped);
    assert_eq!(order(true).unwrap_err(), OrderError::SoldOut(StockError(3)));

    expect_panics();
    let (mesh, store) = (TestMesh::new(), Store::default());
    let host = mesh.node("node-0").serve(server(&store)).start().await.unwrap();
    let guest = mesh.node("guest").start().await.unwrap();
    let till = guest.client::<TillClient>();
    let trace = till.trace().await.unwrap().expect("a node keeps its first traces");
    assert!(trace.len() == 32 && !guest.trace(&trace).is_empty(), "{trace}");
    let failure = till.fall().await.unwrap_err();
    let trace = failure.trace_id().expect("the failure names its trace");
    assert!(!guest.trace(trace).is_empty(), "{failure:?}");
    TestMesh::shut_down([host, guest]).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_is_still_starting_at_shutdown_accepts_no_call() {
    let (mesh, store) = (TestMesh::new(), Store::default());
    let late = server(&store).started(TillService::load).stopping(TillService::save);
    let pays = async |till: &mut TillService, cx: &Context| {
        // Wait until the other service has loaded its state.
        sleep(secs(2)).await;
        let paid = cx.client::<TillClient>().add(5).timeout(secs(1)).await;
        till.record(if paid.is_ok() { "paid" } else { "refused" });
    };
    let payer = server(&store).named("tests.Payer").stopping(pays);
    let host = mesh.node("node-0").serve(payer).serve(late).start().await.unwrap();
    sleep(millis(10)).await;
    host.shutdown().await;
    assert_eq!(recorded(&store).last().unwrap(), "refused 0");
}
