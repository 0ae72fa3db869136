//! The history of a host's directory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{Address, ControlClient, Identity, NodeInfo};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::world::GUEST;
use crate::{millis, secs, spawn};

/// Reads a host's directory every few milliseconds until it is dropped.
#[derive(Debug)]
pub(super) struct Directory {
    seen: Arc<Mutex<Vec<(Instant, Sight)>>>,
    watching: JoinHandle<()>,
}

/// The nodes in a directory, by name. `None` while the host is unresponsive.
pub(super) type Sight = Option<BTreeMap<String, Known>>;

/// A directory's entry for one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Known {
    /// Whether the host has a session with the node.
    pub(super) connected: bool,
    /// Whether the node accepts calls.
    pub(super) ready: bool,
    pub(super) addresses: Vec<String>,
    /// The path of the session.
    pub(super) path: Option<String>,
}

/// The poll interval.
const PACE: Duration = millis(10);
/// Timeout for the host's response.
const ANSWER_MAX: Duration = secs(1);

// === impl Directory ===

impl Directory {
    /// Watches the directory of the node at `address`.
    pub(super) fn watch(address: Address, identity: Identity) -> Self {
        let seen = Arc::new(Mutex::new(vec![(Instant::now(), None)]));
        let watching = spawn(watch(address, identity, Arc::clone(&seen)));
        Self { seen, watching }
    }

    /// The latest reading.
    pub(super) fn now(&self) -> Sight {
        self.seen.lock().last().and_then(|(_, sight)| sight.clone())
    }

    /// Whether `holds` was true for every reading since `then`.
    pub(super) fn always(&self, then: Instant, holds: impl Fn(&Sight) -> bool) -> bool {
        let seen = self.seen.lock();
        let first = seen.partition_point(|(at, _)| *at <= then).saturating_sub(1);
        seen[first..].iter().all(|(_, sight)| holds(sight))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

async fn watch(address: Address, identity: Identity, seen: Arc<Mutex<Vec<(Instant, Sight)>>>) {
    let note = |sight: Sight| {
        let mut seen = seen.lock();
        if seen.last().is_none_or(|(_, last)| *last != sight) {
            seen.push((Instant::now(), sight));
        }
    };
    loop {
        if let Ok(Ok(mut client)) =
            timeout(ANSWER_MAX, ControlClient::connect(&address, &identity, GUEST)).await
        {
            while let Ok(Ok(nodes)) = timeout(ANSWER_MAX, client.nodes()).await {
                note(Some(nodes.into_iter().map(known).collect()));
                sleep(PACE).await;
            }
        }
        note(None);
        sleep(PACE).await;
    }
}

fn known(node: NodeInfo) -> (String, Known) {
    let NodeInfo { name, connected, state, addresses, path, .. } = node;
    (name, Known { connected, ready: state == "ready", addresses, path })
}
