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

use crate::{EXPECTED_PANIC, secs};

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
    active: BTreeMap<String, BTreeSet<(String, u64)>>,
    /// A description of each case in which two activations of one entity were active at the same time.
    overlaps: Vec<String>,
    /// Number of writes rejected because a later activation had already written.
    rejected_writes: usize,
    /// Number of upcoming writes that will fail.
    failing_writes: usize,
    /// All writes fail for keys with this prefix.
    failing_prefix: Option<String>,
    /// How long each write takes.
    write_delay: Duration,
}

#[derive(Clone, Debug, Default)]
struct SavedAccount {
    /// The highest epoch of any activation that has loaded or written this account.
    epoch: u64,
    receipts: BTreeSet<u64>,
}

/// One activation of an account.
#[derive(Debug)]
pub struct AccountEntity {
    store: Store,
    receipts: BTreeSet<u64>,
    /// The key, node and epoch. Set on activation.
    activation: Option<(String, String, u64)>,
}

/// Creates a server whose entities load their state from the store, and save it when they stop.
#[must_use]
pub fn server(store: &Store) -> Server<AccountContract, AccountEntity> {
    let store = store.clone();
    let factory =
        move |_key: &str| AccountEntity { store: store.clone(), receipts: BTreeSet::new(), activation: None };
    AccountServer::per_key(factory).started(AccountEntity::load).stopping(AccountEntity::save)
}

impl Store {
    /// The receipts that are saved for an account.
    #[must_use]
    pub fn receipts(&self, key: &str) -> BTreeSet<u64> {
        self.0.lock().accounts.get(key).map(|account| account.receipts.clone()).unwrap_or_default()
    }

    /// Returns the number of active entities.
    #[must_use]
    pub fn active(&self) -> usize {
        self.0.lock().active.values().map(BTreeSet::len).sum()
    }

    /// Returns a description of each case in which two activations of one entity were active at the same
    /// time.
    #[must_use]
    pub fn overlaps(&self) -> Vec<String> {
        self.0.lock().overlaps.clone()
    }

    /// Returns the number of rejected writes from earlier activations.
    #[must_use]
    pub fn rejected_writes(&self) -> usize {
        self.0.lock().rejected_writes
    }

    /// Makes the next `writes` writes fail.
    pub fn fail_next_writes(&self, writes: usize) {
        self.0.lock().failing_writes = writes;
    }

    /// Makes all writes fail for keys with this prefix. `None` clears the fault.
    pub fn fail_writes_for_prefix(&self, prefix: Option<&str>) {
        self.0.lock().failing_prefix = prefix.map(str::to_owned);
    }

    /// Makes each write take `time`.
    pub fn set_write_delay(&self, time: Duration) {
        self.0.lock().write_delay = time;
    }

    async fn write(&self, cx: &Context, receipts: &BTreeSet<u64>) -> Result<(), String> {
        let write_delay = self.0.lock().write_delay;
        sleep(write_delay).await;
        let mut state = self.0.lock();
        if state.failing_writes > 0 {
            state.failing_writes -= 1;
            return Err("the disk is full".to_owned());
        }
        if state.failing_prefix.as_ref().is_some_and(|prefix| cx.key().starts_with(prefix)) {
            return Err("the disk is full".to_owned());
        }
        let account = state.accounts.entry(cx.key().to_owned()).or_default();
        if cx.epoch() < account.epoch {
            state.rejected_writes += 1;
            cx.discard_entity();
            return Err("a later activation has written".to_owned());
        }
        *account = SavedAccount { epoch: cx.epoch(), receipts: receipts.clone() };
        Ok(())
    }
}

impl AccountEntity {
    async fn load(&mut self, cx: &Context) {
        // Like a real store, respond asynchronously.
        yield_now().await;
        let (key, node, epoch) = (cx.key().to_owned(), cx.node().to_owned(), cx.epoch());
        let mut state = self.store.0.lock();
        let activations = state.active.entry(key.clone()).or_default();
        activations.insert((node.clone(), epoch));
        if activations.len() > 1 {
            let overlap = format!("{key}: {activations:?}");
            state.overlaps.push(overlap);
        }
        let account = state.accounts.entry(key.clone()).or_default();
        account.epoch = account.epoch.max(epoch);
        cx.observe_epoch(account.epoch);
        self.receipts = account.receipts.clone();
        drop(state);
        self.activation = Some((key, node, epoch));
    }

    async fn save(&mut self, cx: &Context) -> Result<(), String> {
        self.store.write(cx, &self.receipts).await
    }
}

// === impl AccountEntity ===

impl Account for AccountEntity {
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
        panic!("{EXPECTED_PANIC}");
    }
}

impl Drop for AccountEntity {
    fn drop(&mut self) {
        let Some((key, node, epoch)) = self.activation.take() else { return };
        if let Some(activations) = self.store.0.lock().active.get_mut(&key) {
            activations.remove(&(node, epoch));
        }
    }
}
