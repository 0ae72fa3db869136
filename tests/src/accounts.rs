//! A service with an entity for each account, and the store in which the entities save their state.
//!
//! The store simulates a database that all nodes can reach. It rejects writes from an older activation of an
//! entity (fencing), and records when two activations of one entity overlap.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{Context, Server};
use tokio::{task::yield_now, time::sleep};

use crate::{EXPECTED, secs};

/// The receipts of an account, each counted once.
#[qmesh::service(name = "tests.Account")]
pub trait Account {
    /// Adds a receipt, and returns the name of the node that handled the call.
    #[idempotent]
    async fn pay(&mut self, cx: &Context, receipt: u64) -> String;
    /// Adds a receipt, and saves it immediately.
    #[idempotent]
    async fn pay_safely(&mut self, cx: &Context, receipt: u64) -> Result<String, String>;
    /// Returns the number of receipts.
    #[idempotent]
    async fn count(&self) -> usize;
    /// Returns the node and the epoch of this activation.
    #[idempotent]
    async fn life(&self, cx: &Context) -> (String, u64);
    /// Blocks the entity for `millis` milliseconds.
    async fn work(&mut self, millis: u64);
    /// Calls `count` of the account with this key.
    async fn ask(&mut self, cx: &Context, key: String) -> Result<usize, String>;
    /// Panics.
    async fn fall(&mut self);
}

/// The store that all nodes share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Store(Arc<Mutex<StoreState>>);

#[derive(Debug, Default)]
struct StoreState {
    accounts: BTreeMap<String, SavedAccount>,
    /// The current activations by key, as node and epoch.
    alive: BTreeMap<String, BTreeSet<(String, u64)>>,
    /// Activations of one entity that overlapped.
    overlaps: Vec<String>,
    /// Number of writes rejected because a later activation had already written.
    refused: usize,
    /// Number of upcoming writes that will fail.
    failing_writes: usize,
    /// All writes fail for keys with this prefix.
    failing_prefix: Option<String>,
    /// How long each write takes.
    write_delay: Duration,
}

#[derive(Clone, Debug, Default)]
struct SavedAccount {
    epoch: u64,
    receipts: BTreeSet<u64>,
}

/// One activation of an account.
#[derive(Debug)]
pub struct Ledger {
    store: Store,
    receipts: BTreeSet<u64>,
    /// The key, node and epoch. Set on activation.
    life: Option<(String, String, u64)>,
}

/// Creates a server whose entities load their state from the store, and save it when they stop.
#[must_use]
pub fn server(store: &Store) -> Server<AccountContract, Ledger> {
    let store = store.clone();
    let make = move |_key: &str| Ledger { store: store.clone(), receipts: BTreeSet::new(), life: None };
    AccountServer::per_key(make).started(Ledger::load).stopping(Ledger::save)
}

impl Store {
    /// The receipts that are saved for an account.
    #[must_use]
    pub fn receipts(&self, key: &str) -> BTreeSet<u64> {
        self.0.lock().accounts.get(key).map(|account| account.receipts.clone()).unwrap_or_default()
    }

    /// Returns the number of active entities.
    #[must_use]
    pub fn alive(&self) -> usize {
        self.0.lock().alive.values().map(BTreeSet::len).sum()
    }

    /// Returns the activations of one entity that overlapped.
    #[must_use]
    pub fn overlaps(&self) -> Vec<String> {
        self.0.lock().overlaps.clone()
    }

    /// Returns the number of rejected writes from earlier activations.
    #[must_use]
    pub fn refused(&self) -> usize {
        self.0.lock().refused
    }

    /// Makes the next `writes` writes fail.
    pub fn fail(&self, writes: usize) {
        self.0.lock().failing_writes = writes;
    }

    /// Makes all writes fail for keys with this prefix. `None` clears the fault.
    pub fn refuse_keys(&self, prefix: Option<&str>) {
        self.0.lock().failing_prefix = prefix.map(str::to_owned);
    }

    /// Makes each write take `time`.
    pub fn slow_down(&self, time: Duration) {
        self.0.lock().write_delay = time;
    }

    async fn write(&self, cx: &Context, receipts: &BTreeSet<u64>) -> Result<(), String> {
        let write_delay = self.0.lock().write_delay;
        sleep(write_delay).await;
        let mut saved = self.0.lock();
        if saved.failing_writes > 0 {
            saved.failing_writes -= 1;
            return Err("the disk is full".to_owned());
        }
        if saved.failing_prefix.as_ref().is_some_and(|prefix| cx.key().starts_with(prefix)) {
            return Err("the disk is full".to_owned());
        }
        let account = saved.accounts.entry(cx.key().to_owned()).or_default();
        if cx.epoch() < account.epoch {
            saved.refused += 1;
            cx.discard_entity();
            return Err("a later life has written".to_owned());
        }
        *account = SavedAccount { epoch: cx.epoch(), receipts: receipts.clone() };
        Ok(())
    }
}

impl Ledger {
    async fn load(&mut self, cx: &Context) {
        // Like a real store, respond asynchronously.
        yield_now().await;
        let (key, node, epoch) = (cx.key().to_owned(), cx.node().to_owned(), cx.epoch());
        let mut saved = self.store.0.lock();
        let activations = saved.alive.entry(key.clone()).or_default();
        activations.insert((node.clone(), epoch));
        if activations.len() > 1 {
            let overlap = format!("{key}: {activations:?}");
            saved.overlaps.push(overlap);
        }
        let account = saved.accounts.entry(key.clone()).or_default();
        account.epoch = account.epoch.max(epoch);
        cx.observe_epoch(account.epoch);
        self.receipts = account.receipts.clone();
        drop(saved);
        self.life = Some((key, node, epoch));
    }

    async fn save(&mut self, cx: &Context) -> Result<(), String> {
        self.store.write(cx, &self.receipts).await
    }
}

// === impl Ledger ===

impl Account for Ledger {
    async fn pay(&mut self, cx: &Context, receipt: u64) -> String {
        self.receipts.insert(receipt);
        cx.node().to_owned()
    }

    async fn pay_safely(&mut self, cx: &Context, receipt: u64) -> Result<String, String> {
        self.receipts.insert(receipt);
        self.save(cx).await.inspect_err(|_| cx.discard_entity())?;
        Ok(cx.node().to_owned())
    }

    async fn count(&self) -> usize {
        self.receipts.len()
    }

    async fn life(&self, cx: &Context) -> (String, u64) {
        (cx.node().to_owned(), cx.epoch())
    }

    async fn work(&mut self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }

    async fn ask(&mut self, cx: &Context, key: String) -> Result<usize, String> {
        use qmesh::ServiceClient;

        let other = cx.client::<AccountClient>().by_key(&key);
        other.count().timeout(secs(2)).await.map_err(|failure| failure.to_string())
    }

    async fn fall(&mut self) {
        panic!("{EXPECTED}");
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        let Some((key, node, epoch)) = self.life.take() else { return };
        if let Some(activations) = self.store.0.lock().alive.get_mut(&key) {
            activations.remove(&(node, epoch));
        }
    }
}
