//! One run of the swarm: a mesh with random load and random faults, all derived from one seed, and the
//! invariants that must hold in every run.
//!
//! This follows TigerBeetle's VOPR and FoundationDB's simulation. Each seed uses only some of the
//! features and faults. The seeds together reach combinations that one test with everything at once
//! would miss.
//!
//! In virtual time, the first mesh is followed by a second with gray faults (`gray.rs`). For every third
//! seed, a third mesh tests mailbox handover (`mailboxes.rs`). [`run_operator`] runs a mesh whose
//! policy changes at random.

mod callers;
mod gray;
mod mailboxes;
mod operator;
mod pinned;
mod scenario;
mod service;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{join, join_all};
use qmesh::{
    Config,
    testing::{CallKind, Log, Mesh, MeshBuilder, OneWayCounts, Site, Sums, simulate},
};
use serde::Serialize;
use tokio::time::timeout;

use self::{scenario::Scenario, service::WorkClient};

/// The result of one seed.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// Injected faults.
    pub faults: u64,
    /// Started calls.
    pub calls: u64,
    /// Accepted one-way sends.
    pub one_way: u64,
    /// Calls under gray faults that had to succeed.
    pub gray_calls: u64,
    /// Number of times that a mailbox had to respond while a member was down.
    pub mailbox_checks: u64,
    /// Calls and one-way sends without a recorded outcome.
    pub unaccounted: u64,
    /// Seconds until all directories converged after all faults were repaired.
    pub agreed_after: f64,
    /// The length of the run in virtual seconds.
    pub virtual_seconds: f64,
    /// A hash of all events and their times.
    pub fingerprint: u64,
    /// The violated invariants.
    pub violations: Vec<String>,
}

impl Run {
    /// A run that ended in a panic.
    #[must_use]
    pub fn panicked(seed: u64, why: String) -> Self {
        Self { seed, violations: vec![why], ..Self::default() }
    }
}

/// The time that calls queued at slow services have to finish after all faults are repaired.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
/// The duration of the load in a real-time run.
const REAL_TIME_LOAD_MAX: Duration = Duration::from_secs(4);
/// A run that takes longer than this is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Runs one seed, and returns its log too.
///
/// # Panics
/// If the nodes do not discover each other, at the start or after all faults were repaired.
#[must_use]
pub fn run(seed: u64) -> (Run, Log) {
    let (run, log) = simulate(async move {
        let result = timeout(HANG_TIMEOUT, Box::pin(run_all_meshes(seed))).await;
        result.unwrap_or_else(|_| panic!("the run hung for an hour of virtual time"))
    });
    (Run { fingerprint: log.fingerprint(), ..run }, log)
}

/// Runs the operator's mesh of one seed, and returns its log too. Its actions count as faults.
///
/// # Panics
/// See [`run`].
#[must_use]
pub fn run_operator(seed: u64) -> (Run, Log) {
    let (result, log) = simulate(async { timeout(HANG_TIMEOUT, Box::pin(operator::run(seed))).await });
    let operator::OperatorResult { actions, virtual_seconds, violations } =
        result.unwrap_or_else(|_| panic!("the run hung for an hour of virtual time"));
    (Run { seed, faults: actions, virtual_seconds, violations, ..Run::default() }, log)
}

/// Runs one seed in real time, over this host's sockets. `path` is `tcp`, `unix` or `quic`. Link faults are
/// omitted. Such a run is short, and cannot be replayed exactly.
///
/// # Panics
/// See [`run`].
#[must_use]
pub fn run_over(seed: u64, path: &'static str) -> Run {
    let folder = tempfile::tempdir().expect("the socket directory is created");
    let (sockets, starts) = (folder.path().to_owned(), AtomicU64::new(0));
    let listen = move |site: &Site| {
        // Use a new name for each start, because a node that was killed in this process holds on to its
        // socket for a moment.
        let name = format!("{}.{}", site.name(), starts.fetch_add(1, Relaxed));
        let address = match path {
            "unix" => format!("unix://{}", sockets.join(name).display()),
            path => format!("{path}://127.0.0.1:0"),
        };
        address.parse().expect("the address is valid")
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("the runtime builds").block_on(async {
        let scenario = Scenario::draw(seed).shorten_to(REAL_TIME_LOAD_MAX);
        run_scenario(scenario, |builder| builder.listen(listen)).await
    })
}

async fn run_all_meshes(seed: u64) -> Run {
    let mut run = run_scenario(Scenario::draw(seed), |in_memory| in_memory).await;
    let gray = Box::pin(gray::run(seed)).await;
    run.faults += gray.faults;
    run.gray_calls = gray.calls;
    run.virtual_seconds += gray.virtual_seconds;
    run.violations.extend(gray.violations);
    if seed.is_multiple_of(3) {
        let mailboxes = Box::pin(mailboxes::run(seed)).await;
        run.faults += mailboxes.faults;
        run.mailbox_checks = mailboxes.checks;
        run.virtual_seconds += mailboxes.virtual_seconds;
        run.violations.extend(mailboxes.violations);
    }
    run
}

async fn run_scenario(scenario: Scenario, connect: impl FnOnce(MeshBuilder) -> MeshBuilder) -> Run {
    let (serving, panics) = (scenario.serving.clone(), scenario.panics);
    // The ledger records every call and checks its outcome. It is created before the mesh, since the handlers
    // of the mesh's services write to it too.
    let ledger = qmesh::testing::Ledger::default();
    let handlers_ledger = ledger.clone();
    let mut config = Config::local();
    config.limits.one_way_window = scenario.one_way_window;
    let builder = Mesh::builder().nodes(scenario.nodes).seed(scenario.seed);
    let builder = builder.link(scenario.link).config(config);
    // `furnish` configures each node whenever it starts. `site` identifies the node across restarts.
    let builder = builder.ledger(&ledger).furnish(move |site, node| match serving.get(site.number()) {
        Some(Some(queue)) => node.serve(service::server(site, &handlers_ledger, *queue, panics)),
        _ => node,
    });
    let mesh = Arc::new(connect(builder).build().await);
    let callers = (0..scenario.callers).map(|number| callers::run(&mesh, &scenario, number));
    // `play` injects each fault of the plan at its time, while the callers run.
    join(mesh.play(&scenario.plan), join_all(callers)).await;
    // `mend` repairs all faults, and returns how long the directories then take to converge.
    let agreed_after = mesh.mend().await.as_secs_f64();
    // Wait for accepted one-way sends, which may still be queued.
    let mut violations = mesh.settle(SETTLE_TIMEOUT).await;
    for number in 0..mesh.len() {
        violations.extend(probe(&mesh, number).await);
    }
    let virtual_seconds = mesh.elapsed().as_secs_f64();
    let mesh = Arc::into_inner(mesh).expect("the callers have ended, and nothing else holds the mesh");
    let report = mesh.finish().await;
    violations.extend(report.violations);
    if report.lives_held > 0 {
        violations.push(format!("{} node incarnations are still referenced", report.lives_held));
    }
    let sums = ledger.sums();
    violations.extend(check_acknowledgements(&sums, &report.one_way));
    if scenario.plan.steps.is_empty() && scenario.panics == 0.0 {
        violations.extend(check_no_send_lost(&sums, &report.one_way));
    }
    Run {
        seed: scenario.seed,
        faults: scenario.plan.steps.len() as u64,
        calls: sums.calls,
        one_way: sums.one_way,
        gray_calls: 0,
        mailbox_checks: 0,
        unaccounted: sums.unaccounted,
        agreed_after,
        virtual_seconds,
        fingerprint: 0,
        violations,
    }
}

/// Checks that every node gets a response once all faults are repaired.
async fn probe(mesh: &Mesh, number: usize) -> Option<String> {
    let (client, limit) = (mesh.client::<WorkClient>(number), Duration::from_secs(10));
    let result =
        mesh.ledger().call(CallKind::Idempotent, limit, |id| client.read(id, 0).timeout(limit)).await;
    result
        .err()
        .map(|failure| format!("node {number} gets no response after all faults were repaired: {failure}"))
}

/// Checks that no node acknowledges a one-way send that was never accepted, or counts a send as handled when
/// no handler started it.
fn check_acknowledgements(sums: &Sums, reported: &OneWayCounts) -> Option<String> {
    let wrong = reported.handled > sums.one_way_handled || reported.accepted > sums.one_way;
    wrong.then(|| format!("one-way sends: the nodes count {reported:?}, the test counts {sums:?}"))
}

/// Checks that every accepted one-way send is handled, in a run without faults.
fn check_no_send_lost(sums: &Sums, reported: &OneWayCounts) -> Option<String> {
    let lost = reported.accepted > reported.handled || sums.one_way > sums.one_way_handled;
    lost.then(|| {
        format!(
            "one-way sends were lost without a fault: the nodes count {reported:?}, the test counts {sums:?}"
        )
    })
}
