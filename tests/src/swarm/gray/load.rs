//! The calls of an episode (faults that start and end together), and the availability check.
//!
//! Each node calls at a fixed rate (open loop). Callers that waited for each response would make fewer calls
//! exactly when calls hang.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream};
use qmesh::{Node, ServiceClient as _, testing::Mesh};
use tokio::time::{Instant, sleep};

use super::{
    scenario::{Episode, Scenario},
    service::StockClient,
};
use crate::accounts::AccountClient;

/// The grace period after the onset of a fault, during which calls may still fail.
const GRACE: Duration = Duration::from_secs(2);
/// One in this many calls may fail.
const CALLS_PER_FAILURE: u64 = 100;
/// One in this many calls is keyed.
const CALLS_PER_KEYED: u64 = 3;
/// Number of accounts that the nodes pay into.
pub(super) const ACCOUNTS: u64 = 12;

/// The calls that all nodes make during one episode.
pub(super) struct Load<'a> {
    mesh: &'a Mesh,
    scenario: &'a Scenario,
    episode: &'a Episode,
    /// The sequence number of the last call. It doubles as the payment receipt, and is unique across
    /// episodes.
    number: Cell<u64>,
    /// Calls that start after this time count towards availability.
    grace_ends_at: Cell<Option<Instant>>,
    is_writing: Cell<bool>,
    is_running: Cell<bool>,
    /// The calls that had to succeed, by service.
    tallies: RefCell<BTreeMap<&'static str, Tally>>,
    payments: RefCell<Vec<Payment>>,
}

/// An acknowledged write.
#[derive(Clone, Debug)]
pub(super) struct Payment {
    pub(super) account: String,
    pub(super) receipt: u64,
}

/// The calls of one service that had to succeed, and the failures among them.
#[derive(Debug, Default)]
struct Tally {
    calls: u64,
    failures: Vec<String>,
}

impl<'a> Load<'a> {
    pub(super) fn new(mesh: &'a Mesh, scenario: &'a Scenario, episode: usize) -> Self {
        Self {
            mesh,
            scenario,
            episode: &scenario.episodes[episode],
            number: Cell::new((episode as u64) << 32),
            grace_ends_at: Cell::new(None),
            is_writing: Cell::new(true),
            is_running: Cell::new(true),
            tallies: RefCell::default(),
            payments: RefCell::default(),
        }
    }

    /// Calls from all nodes until [`stop`](Self::stop), then waits for the last responses.
    pub(super) async fn run(&self) {
        let calls_of = |caller| {
            let ticks = stream::unfold((), async |()| {
                sleep(self.scenario.pace).await;
                self.is_running.get().then_some(((), ()))
            });
            ticks.for_each_concurrent(None, move |()| self.call(caller))
        };
        join_all((0..self.scenario.nodes).map(calls_of)).await;
    }

    pub(super) fn record_fault_onset(&self) {
        self.grace_ends_at.set(Some(Instant::now() + GRACE));
    }

    /// Stops the writes. A write after the repair would refresh a stale entity before the recovery check sees
    /// it.
    pub(super) fn stop_writes(&self) {
        self.is_writing.set(false);
    }

    pub(super) fn stop(&self) {
        self.is_running.set(false);
    }

    async fn call(&self, caller: usize) {
        let Some(node) = self.mesh.running(caller).filter(|_| !self.mesh.is_paused(caller)) else { return };
        let (Self { scenario, episode, .. }, started_at) = (self, self.mesh.elapsed());
        let is_counted = self.grace_ends_at.get().is_some_and(|from| from <= Instant::now());
        self.number.set(self.number.get() + 1);
        // The hash spreads the kinds of calls and the keys over all nodes.
        let (number, hash) = (self.number.get(), self.number.get().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32);
        let (service, has_to_succeed, result) = if hash.is_multiple_of(CALLS_PER_KEYED) {
            let result = self.call_account(&node, number, hash / CALLS_PER_KEYED).await;
            ("keys", scenario.reaches_all_keys(episode, caller), result)
        } else {
            let level = node.client::<StockClient>().level(number).timeout(scenario.timeout).await;
            let result = level.map(drop).map_err(|error| error.to_string());
            ("instances", scenario.reaches_an_instance(episode, caller), result)
        };
        if is_counted && has_to_succeed {
            let mut tallies = self.tallies.borrow_mut();
            let tally = tallies.entry(service).or_default();
            tally.calls += 1;
            tally
                .failures
                .extend(result.err().map(|why| format!("from node {caller} at {started_at:.3?}: {why}")));
        }
    }

    /// Pays into an account, reads an account, or reads a key that has never been activated.
    async fn call_account(&self, node: &Node, receipt: u64, hash: u64) -> Result<(), String> {
        let (kind, timeout) = (hash / ACCOUNTS % 4, self.scenario.timeout);
        let account = if kind == 0 { format!("new-{receipt}") } else { (hash % ACCOUNTS).to_string() };
        let client = node.client::<AccountClient>().by_key(&account);
        if kind < 2 || !self.is_writing.get() {
            return client.count().timeout(timeout).await.map(drop).map_err(|failure| failure.to_string());
        }
        client.pay_safely(receipt).timeout(timeout).await.map_err(|error| error.to_string())?;
        self.payments.borrow_mut().push(Payment { account, receipt });
        Ok(())
    }

    pub(super) fn payments(&self) -> Vec<Payment> {
        self.payments.borrow().clone()
    }

    pub(super) fn counted_calls(&self) -> u64 {
        self.tallies.borrow().values().map(|tally| tally.calls).sum()
    }

    /// Returns a violation for each service that failed too many of the calls that had to succeed.
    pub(super) fn check_availability(&self) -> Vec<String> {
        let tallies = self.tallies.borrow();
        let violations = tallies.iter().filter_map(|(service, Tally { calls, failures })| {
            let (failed, first) = (failures.len() as u64, failures.first()?);
            (failed * CALLS_PER_FAILURE > *calls).then(|| {
                format!("availability: {failed} of {calls} calls of {service} failed; first failure: {first}")
            })
        });
        violations.collect()
    }
}
