//! Kills a published peer under load, and compares the callers' outcomes with the calls that the peers ran.
//!
//! Each peer is a child process of this test binary that only runs [`serve`].

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    future::pending,
    io::Write as _,
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::join_all;
use qmesh::{Failure, Outcome, Reason};
use qmesh_qtalk::{Address, Codec, HandlerError, Handlers};
use serde_json::json;
use tokio::{
    process::{Child, Command},
    time::{sleep, timeout},
};

use super::harness::{Harness, Listeners, dial, endpoints, publish};
use crate::fixture::{STEP_TIMEOUT, eventually, open_gateway};

/// Environment variables that turn the test binary into a peer: the address to dial, and the ledger, a file
/// in which the peer logs the id of each call.
const ADDRESS: &str = "TEST_PEER_ADDRESS";
const LEDGER: &str = "TEST_PEER_LEDGER";
const TEST: &str = "publish::killed::callers_of_a_killed_peer_fail_over_or_get_a_true_outcome";

/// The first peer never responds to a call whose id is below this number.
const BLOCKED_CALLS: u64 = 4;
/// Number of concurrent callers on each node.
const CALLERS: usize = 4;

#[qmesh::service(name = "peer.Ledger")]
pub(super) trait Ledger {
    async fn once(&self, id: u64) -> u64;
    #[idempotent]
    async fn again(&self, id: u64) -> u64;
}

/// The location of the second peer.
#[derive(Clone, Copy, Debug, PartialEq)]
enum SecondPeer {
    AtTheSameNode,
    AtAnotherNode,
    Missing,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_of_a_killed_peer_fail_over_or_get_a_true_outcome() {
    if let (Ok(address), Ok(ledger)) = (env::var(ADDRESS), env::var(LEDGER)) {
        return serve(&address.parse().unwrap(), Path::new(&ledger)).await;
    }
    for second in [SecondPeer::AtTheSameNode, SecondPeer::AtAnotherNode, SecondPeer::Missing] {
        // Each call's timeout is longer than this overall timeout, so a call that hangs fails the test.
        timeout(2 * STEP_TIMEOUT, Box::pin(kill_under_load(second))).await.expect("no call hangs");
    }
}

/// Runs as the peer process: writes each call's id to the log file `ledger` before responding. Returns when
/// the session ends.
async fn serve(address: &Address, ledger: &Path) {
    let (file, blocks_calls) = (Arc::new(File::create(ledger).unwrap()), ledger.ends_with("first"));
    let handlers = Handlers::new().function("run", move |_, (id,): (u64,)| {
        (&*file).write_all(format!("{id}\n").as_bytes()).unwrap();
        async move {
            if blocks_calls && id < BLOCKED_CALLS {
                pending().await
            } else {
                sleep(Duration::from_millis(1)).await
            }
            Ok::<_, HandlerError>(id)
        }
    });
    let peer = dial(address, Codec::Json, handlers).await;
    let methods = json!([{"name": "once", "selector": "run"}, {"name": "again", "selector": "run", "idempotent": true}]);
    publish(&peer, "peer.Ledger", methods).await.unwrap();
    peer.closed().await;
}

fn start_peer(listeners: &Listeners, ledger: &Path) -> Child {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", TEST])
        .env(ADDRESS, listeners.address(Codec::Json).to_string())
        .env(LEDGER, ledger);
    command.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap()
}

/// The ids of the calls that a peer has run.
fn executed_ids(ledger: &Path) -> Vec<u64> {
    let text = fs::read_to_string(ledger).unwrap_or_default();
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.parse().ok()).collect()
}

const fn is_idempotent(id: u64) -> bool {
    id % 2 == 1
}

async fn call(client: LedgerClient, id: u64, second: SecondPeer) -> (u64, Result<u64, Failure>) {
    // Without a second peer, fail fast: a call would otherwise wait for a new endpoint until its deadline.
    let result = match (is_idempotent(id), second) {
        (true, SecondPeer::Missing) => client.again(id).timeout(4 * STEP_TIMEOUT).fail_fast().await,
        (false, SecondPeer::Missing) => client.once(id).timeout(4 * STEP_TIMEOUT).fail_fast().await,
        (true, _) => client.again(id).timeout(4 * STEP_TIMEOUT).await,
        (false, _) => client.once(id).timeout(4 * STEP_TIMEOUT).await,
    };
    (id, result)
}

async fn kill_under_load(second: SecondPeer) {
    let (harness, directory) = (Harness::start().await, tempfile::tempdir().unwrap());
    let (first_ledger, second_ledger) = (directory.path().join("first"), directory.path().join("second"));
    let third = harness.mesh.join("third", |node| node).await;
    let nodes = [&harness.mesh.front, &harness.mesh.back];
    let mut first = start_peer(&harness.listeners, &first_ledger);
    eventually("the peer is published", async || endpoints(nodes[1], "peer.Ledger") == 1).await;
    // Start the calls that never finish, so that each node has one call of each method in flight when the
    // peer is killed.
    let blocked = (0..BLOCKED_CALLS)
        .map(|id| third.spawn(call(nodes[usize::from(id >= BLOCKED_CALLS / 2)].client(), id, second)));
    let blocked: Vec<_> = blocked.collect();
    eventually("the first peer has received the blocked calls", async || {
        executed_ids(&first_ledger).len() == blocked.len()
    })
    .await;

    let (next_id, is_killed) = (Arc::new(AtomicU64::new(BLOCKED_CALLS)), Arc::new(AtomicBool::new(false)));
    let callers = nodes.repeat(CALLERS).into_iter().map(|node| {
        let (client, next_id, is_killed) =
            (node.client::<LedgerClient>(), Arc::clone(&next_id), Arc::clone(&is_killed));
        third.spawn(async move {
            let (mut results, mut after_the_kill) = (Vec::new(), 0);
            while after_the_kill < 20 {
                after_the_kill += u32::from(is_killed.load(SeqCst));
                results.push(call(client.clone(), next_id.fetch_add(1, SeqCst), second).await);
                // Yield explicitly: a call that fails fast never yields, so this loop would monopolize the
                // thread.
                tokio::task::yield_now().await;
            }
            assert_eq!(
                results.last().unwrap().1.is_ok(),
                second != SecondPeer::Missing,
                "{:?}",
                results.last()
            );
            results
        })
    });
    let callers: Vec<_> = callers.collect();
    eventually("there is load", async || executed_ids(&first_ledger).len() > 100).await;
    let other_listeners = Listeners::open(open_gateway(), &third).await;
    let _second = match second {
        SecondPeer::AtTheSameNode => Some(start_peer(&harness.listeners, &second_ledger)),
        SecondPeer::AtAnotherNode => Some(start_peer(&other_listeners, &second_ledger)),
        SecondPeer::Missing => None,
    };
    eventually("both peers have load", async || {
        second == SecondPeer::Missing || executed_ids(&second_ledger).len() > 20
    })
    .await;

    first.start_kill().unwrap();
    is_killed.store(true, SeqCst);
    let mut results: BTreeMap<_, _> = join_all(blocked).await.into_iter().map(Result::unwrap).collect();
    results.extend(join_all(callers).await.into_iter().flat_map(Result::unwrap));
    check(second, &results, &[executed_ids(&first_ledger), executed_ids(&second_ledger)].concat());
}

/// Asserts that the result of each call is consistent with the number of times that the peers ran the call.
fn check(second: SecondPeer, results: &BTreeMap<u64, Result<u64, Failure>>, executed_ids: &[u64]) {
    let mut runs = BTreeMap::<u64, usize>::new();
    for id in executed_ids {
        *runs.entry(*id).or_default() += 1;
    }
    for (&id, result) in results {
        let (runs, runs_max) = (runs.get(&id).copied().unwrap_or(0), if is_idempotent(id) { 2 } else { 1 });
        let is_consistent = match result {
            Ok(value) => *value == id && (1..=runs_max).contains(&runs),
            Err(failure) if failure.reason() == Reason::DeadlineExceeded => false,
            Err(failure) if failure.outcome() == Outcome::Unknown => runs <= runs_max,
            Err(_) => runs == 0,
        };
        assert!(is_consistent, "{second:?}: call {id} ran {runs} times: {result:?}");
        if id < BLOCKED_CALLS {
            assert_eq!(
                result.is_ok(),
                is_idempotent(id) && second != SecondPeer::Missing,
                "{second:?}: {id}: {result:?}"
            );
        }
        // If there is a second peer, a call may fail only if it is not idempotent and its outcome is unknown.
        if let Err(failure) = result
            && second != SecondPeer::Missing
        {
            assert!(
                failure.outcome() == Outcome::Unknown && !is_idempotent(id),
                "{second:?}: {id}: {failure}"
            );
        }
    }
}
