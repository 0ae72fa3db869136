//! Code that blocks every worker of a node's runtime. Each test has a node `busy` on a runtime of its own, and a
//! node `other` on the test's runtime.

use std::{
    mem::DropGuard,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
};

use futures_util::{FutureExt as _, future::join_all};
use qmesh::{
    Address, Node, Server, ServiceClient as _,
    diagnostics::{ControlClient, Diagnosis},
    layer::Request,
    server::Decision,
};
use qmesh_test_support::wait::within;
use qmesh_tests::{
    TestMesh,
    cruncher::{self, CruncherClient, CruncherContract, CruncherServer, SlowInput, Sum},
    secs, watch,
    work::{self, WorkClient},
};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tower::util::MapRequestLayer;

/// How long the code blocks, in seconds. A node that is silent for this long is declared dead.
const BLOCKED_S: u64 = 12;

struct Pair {
    busy: Node,
    other: Node,
    mesh: TestMesh,
    _runtime: DropGuard<Runtime, fn(Runtime)>,
    _sockets: TempDir,
}

impl Pair {
    /// The nodes listen only on addresses of this scheme.
    async fn start(scheme: &str, workers: usize, server: Server<CruncherContract, Sum>) -> Self {
        let (mesh, sockets) = (TestMesh::new(), tempfile::tempdir().unwrap());
        let builder = |name: &str| {
            let node = Node::builder(name).identity(mesh.identity.clone()).serve(work::server());
            match scheme {
                "memory" => node.memory(&mesh.network),
                "unix" => node.listen(Address::unix(sockets.path().join(name).to_str().unwrap())),
                _ => node.listen(format!("{scheme}://127.0.0.1:0").parse().unwrap()),
            }
        };
        let runtime = Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap();
        let runtime = DropGuard::new(runtime, Runtime::shutdown_background as fn(Runtime));
        let busy = runtime.spawn(builder("busy").serve(server).start()).await.unwrap().unwrap();
        let other = builder("other").serve(cruncher::server()).seed(busy.addresses().remove(0));
        let other = other.start().await.unwrap();
        for node in [&busy, &other] {
            watch::endpoints(node, "tests.Cruncher", 2).await;
        }
        Self { busy, other, mesh, _runtime: runtime, _sockets: sockets }
    }

    /// Returns clients at `other` for three entities on `busy`, which each hold 5.
    async fn entities(&self) -> [CruncherClient; 3] {
        let mut found = Vec::new();
        for key in 0.. {
            let entity = self.other.client::<CruncherClient>().by_key(&key.to_string());
            if entity.add(5_u64).await.unwrap().0 == "busy" {
                found.push(entity);
            }
            if found.len() == 3 {
                break;
            }
        }
        found.try_into().unwrap()
    }

    /// Calls enough keys that some belong to `busy`.
    async fn call_many_keys(&self) {
        let call = async |key: u8| {
            let entity = self.other.client::<CruncherClient>().by_key(&key.to_string());
            entity.add(1_u64).timeout(secs(60)).await.unwrap()
        };
        join_all((0..32).map(call)).await;
    }

    /// Whether `other` takes `busy` for stalled. `None` if it takes it for dead.
    fn is_stalled(&self) -> Option<bool> {
        self.other.directory().snapshot().node(self.busy.id()).map(|record| record.is_stalled)
    }

    /// Checks what operators and other callers see while `blocking` stalls `busy`. Reports must contain `cause`.
    async fn check_stall(&self, cause: &str, blocking: impl Future<Output = ()>) {
        let observing = async {
            within(secs(5), "the stall is announced", || self.is_stalled() == Some(true)).await;
            let (late, ()) = tokio::join!(self.check_callers(), self.check_doctor(cause));
            assert_eq!(self.is_stalled(), Some(true), "the checks did not wait for the end of the stall");
            late
        };
        let ((), _late) = tokio::join!(blocking, observing);
        within(secs(5), "the end of the stall is announced", || self.is_stalled() == Some(false)).await;
        let (own, others) = (events(&self.busy), events(&self.other));
        assert!(own.iter().any(|(kind, text)| *kind == "stalled" && text.contains(cause)), "{own:?}");
        assert!(own.iter().any(|(kind, _)| *kind == "stall_ended"), "{own:?}");
        for (kind, text) in own.iter().chain(&others) {
            assert!(!["suspected", "died"].contains(kind), "{text}");
        }
    }

    /// Returns the caller: a node without an instance of its own, which joins during the stall.
    async fn check_callers(&self) -> Node {
        let address = self.busy.addresses().remove(0);
        let late = Node::builder("late").identity(self.mesh.identity.clone());
        let late = if matches!(address, Address::Memory(_)) { late.memory(&self.mesh.network) } else { late };
        let late = late.seed(address).start().await.unwrap();
        watch::endpoints(&late, "tests.Work", 2).await;
        let work = late.client::<WorkClient>();
        work.at("other").whoami().await.unwrap();
        for answer in join_all((0..20).map(|_| work.whoami().retries(0).timeout(secs(3)).into_future())).await
        {
            assert_eq!(answer.unwrap(), "other");
        }
        late
    }

    async fn check_doctor(&self, cause: &str) {
        let check = |diagnosis: Diagnosis| {
            let stalled = diagnosis.findings.iter().find(|finding| finding.kind == "stalled");
            assert!(stalled.is_some_and(|finding| finding.what.contains(cause)), "{:?}", diagnosis.findings);
        };
        let address = self.busy.addresses().remove(0);
        let by_command = async {
            // A command cannot reach a memory network.
            if !matches!(address, Address::Memory(_)) {
                let mut command = ControlClient::connect(&address, &self.mesh.identity, "ops").await.unwrap();
                check(command.diagnose().await.unwrap());
            }
        };
        tokio::join!(by_command, self.busy.diagnose().map(check), self.other.diagnose().map(check));
    }
}

/// The kind and the text of each event so far.
fn events(node: &Node) -> Vec<(&'static str, String)> {
    let mut events = node.events();
    let past = std::iter::from_fn(|| tokio::task::unconstrained(events.next()).now_or_never().flatten());
    past.map(|happened| (happened.event.kind(), happened.event.to_string())).collect()
}

async fn block_every_worker(scheme: &str, workers: usize) {
    let pair = Pair::start(scheme, workers, cruncher::server()).await;
    let [bystander, crunchers @ ..] = &pair.entities().await;
    let crunching = async {
        let mut calls = Vec::new();
        for entity in &crunchers[..workers] {
            calls.push(qmesh_tests::spawn(crunch(entity.clone(), BLOCKED_S)));
            // Two entities that are woken together may share a worker.
            tokio::time::sleep(secs(1) / 2).await;
        }
        let sum = bystander.add(0_u64).timeout(secs(60)).await;
        assert_eq!(sum.unwrap(), ("busy".to_owned(), 5));
        for call in calls {
            call.await.unwrap().unwrap();
        }
    };
    pair.check_stall("tests.Cruncher/crunch", crunching).await;
    assert_eq!(bystander.add(0_u64).await.unwrap(), ("busy".to_owned(), 5));
}

async fn crunch(entity: CruncherClient, seconds: u64) -> Result<(), qmesh::Failure> {
    entity.crunch(seconds).timeout(secs(2 * seconds)).await
}

#[tokio::test]
async fn a_node_whose_handlers_block_every_worker_keeps_its_entities() {
    let setups = [("quic", 2), ("quic", 1), ("tcp", 1), ("unix", 2), ("ws", 1), ("memory", 1)];
    join_all(setups.map(|(scheme, workers)| block_every_worker(scheme, workers))).await;
}

#[tokio::test]
async fn a_deserialize_that_blocks_is_named() {
    let pair = Pair::start("quic", 1, cruncher::server()).await;
    let [entity, ..] = pair.entities().await;
    let parsing = async { entity.parse(SlowInput(BLOCKED_S)).timeout(secs(60)).await.unwrap() };
    pair.check_stall("tests.Cruncher/parse", parsing).await;
}

#[tokio::test]
async fn a_layer_that_blocks_is_named() {
    let layer = MapRequestLayer::new(|request: Request| {
        if request.method() == "crunch" {
            thread::sleep(secs(BLOCKED_S));
        }
        request
    });
    let pair = Pair::start("tcp", 1, cruncher::server().layer(layer)).await;
    let [entity, ..] = pair.entities().await;
    pair.check_stall("tests.Cruncher/crunch", async {
        entity.crunch(0_u64).timeout(secs(60)).await.unwrap()
    })
    .await;
}

#[tokio::test]
async fn an_authorize_function_that_blocks_is_named() {
    let is_armed = Arc::new(AtomicBool::new(false));
    let blocks = Arc::clone(&is_armed);
    let server = cruncher::server().authorize(move |_caller, _service, method| {
        if method == "parse" && blocks.swap(false, Relaxed) {
            thread::sleep(secs(BLOCKED_S));
        }
        Decision::Allow
    });
    let pair = Pair::start("quic", 1, server).await;
    is_armed.store(true, Relaxed);
    // The first call opens a channel, for which all methods are authorized.
    pair.check_stall("tests.Cruncher/parse", pair.call_many_keys()).await;
}

#[tokio::test]
async fn a_factory_that_blocks_keeps_its_node_alive() {
    let is_armed = AtomicBool::new(true);
    let server = CruncherServer::per_key(move |_key| {
        if is_armed.swap(false, Relaxed) {
            thread::sleep(secs(BLOCKED_S));
        }
        Sum::default()
    });
    let pair = Pair::start("quic", 1, server).await;
    pair.check_stall("all worker threads", pair.call_many_keys()).await;
}

#[tokio::test]
async fn slow_a_node_that_stays_blocked_is_given_up_and_returns() {
    let give_up = async |scheme| {
        let pair = Pair::start(scheme, 1, cruncher::server()).await;
        let [bystander, entity, _] = pair.entities().await;
        let began = tokio::time::Instant::now();
        let _call = qmesh_tests::spawn(crunch(entity, 80));
        let busy = pair.busy.id();
        watch::until(&pair.other, secs(78), "busy is dead", |snapshot| snapshot.node(busy).is_none()).await;
        assert!(began.elapsed() > secs(60), "given up after {:?}", began.elapsed());
        assert_eq!(bystander.add(0_u64).await.unwrap(), ("other".to_owned(), 0));
        within(secs(40), "busy is back", || pair.is_stalled() == Some(false)).await;
    };
    tokio::join!(give_up("quic"), give_up("memory"));
}
