//! The history of a host's directory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    Address, Identity,
    diagnostics::{ControlClient, NodeInfo},
};
use qmesh_tests::{millis, secs, spawn};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::world::CLIENT_NAME;

/// Reads a host's directory every few milliseconds until it is dropped.
#[derive(Debug)]
pub(super) struct Directory {
    history: Arc<Mutex<Vec<(Instant, Reading)>>>,
    watcher: JoinHandle<()>,
}

/// A snapshot of a directory: its nodes by name, or `None` while the host is unresponsive.
pub(super) type Reading = Option<BTreeMap<String, NodeEntry>>;

/// A directory's entry for one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeEntry {
    /// Whether the host has a session with the node.
    pub(super) connected: bool,
    /// Whether the node accepts calls.
    pub(super) ready: bool,
    pub(super) addresses: Vec<String>,
    /// The transport of the session, such as `quic` or `tcp`.
    pub(super) path: Option<String>,
}

/// The poll interval.
const POLL_INTERVAL: Duration = millis(10);
/// Timeout for the host's response.
const RESPONSE_TIMEOUT: Duration = secs(1);

// === impl Directory ===

impl Directory {
    /// Watches the directory of the node at `address`.
    pub(super) fn watch(address: Address, identity: Identity) -> Self {
        let history = Arc::new(Mutex::new(vec![(Instant::now(), None)]));
        let watcher = spawn(watch(address, identity, Arc::clone(&history)));
        Self { history, watcher }
    }

    /// The latest reading.
    pub(super) fn now(&self) -> Reading {
        self.history.lock().last().and_then(|(_, reading)| reading.clone())
    }

    /// Whether `holds` was true for every reading from the instant `since` onwards.
    pub(super) fn always(&self, since: Instant, holds: impl Fn(&Reading) -> bool) -> bool {
        let history = self.history.lock();
        let first = history.partition_point(|(at, _)| *at <= since).saturating_sub(1);
        history[first..].iter().all(|(_, reading)| holds(reading))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

async fn watch(address: Address, identity: Identity, history: Arc<Mutex<Vec<(Instant, Reading)>>>) {
    let record = |reading: Reading| {
        let mut history = history.lock();
        if history.last().is_none_or(|(_, last)| *last != reading) {
            history.push((Instant::now(), reading));
        }
    };
    loop {
        if let Ok(Ok(mut client)) =
            timeout(RESPONSE_TIMEOUT, ControlClient::connect(&address, &identity, CLIENT_NAME)).await
        {
            while let Ok(Ok(nodes)) = timeout(RESPONSE_TIMEOUT, client.nodes()).await {
                record(Some(nodes.into_iter().map(node_entry).collect()));
                sleep(POLL_INTERVAL).await;
            }
        }
        record(None);
        sleep(POLL_INTERVAL).await;
    }
}

fn node_entry(node: NodeInfo) -> (String, NodeEntry) {
    let NodeInfo { name, connected, state, addresses, path, .. } = node;
    (name, NodeEntry { connected, ready: state == "ready", addresses, path })
}
