//! Watches services for changes on behalf of live queries. All live queries that read a service share one
//! watch.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use qmesh::{Code, Failure, NodeRef};
use qmesh_ingress::Disclosure;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::dispatch::status::Status;

#[derive(Default)]
pub(super) struct Watches(Mutex<BTreeMap<String, Weak<Watch>>>);

/// The task that counts one service's changes. It stops when its last watcher is dropped.
struct Watch {
    state: watch::Receiver<State>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone)]
enum State {
    Starting,
    /// The number of changes seen.
    Counting(u64),
    Failed(Failure),
}

/// Tracks one service's changes for one live query.
pub(super) struct Watcher {
    state: watch::Receiver<State>,
    /// The number of changes when the query last started to read the service.
    seen: Option<u64>,
    _watch: Arc<Watch>,
}

// === impl Watches ===

impl Watches {
    pub(super) fn watcher(&self, node: &NodeRef, service: &str) -> Watcher {
        let mut watches = self.0.lock();
        // Reuse a watch only if its task is running. `has_changed` fails once the task has dropped its
        // sender.
        let running =
            watches.get(service).and_then(Weak::upgrade).filter(|watch| watch.state.has_changed().is_ok());
        let watch = running.unwrap_or_else(|| {
            let (tx, state) = watch::channel(State::Starting);
            let own_node = node.clone();
            let name = service.to_owned();
            let task = node
                .supervise("gateway/live-queries", move || count(own_node.clone(), name.clone(), tx.clone()));
            let watch = Arc::new(Watch { state, _task: AbortOnDropHandle::new(task) });
            watches.retain(|_, watch| watch.strong_count() > 0);
            watches.insert(service.to_owned(), Arc::downgrade(&watch));
            watch
        });
        Watcher { state: watch.state.clone(), seen: None, _watch: watch }
    }
}

async fn count(node: NodeRef, service: String, state: watch::Sender<State>) {
    let counting = async {
        let mut changes = node.changes(&service).await?;
        // A restart counts as a change, since it may have missed one.
        let mut count = if let State::Counting(count) = *state.borrow() { count + 1 } else { 0 };
        state.send_replace(State::Counting(count));
        while changes.recv().await?.is_some() {
            count += 1;
            state.send_replace(State::Counting(count));
        }
        Ok(())
    };
    if let Err(failure) = counting.await {
        state.send_replace(State::Failed(Disclosure::of(&node).failure(failure)));
    }
}

// === impl Watcher ===

impl Watcher {
    /// Waits until the watch has started and the service may have changed since the last
    /// [`take_change`](Self::take_change).
    pub(super) async fn changed(&mut self) -> Result<(), Status> {
        let seen = self.seen;
        let is_update = |state: &State| match state {
            State::Starting => false,
            State::Counting(count) => seen != Some(*count),
            State::Failed(_) => true,
        };
        match self.state.wait_for(is_update).await.map(|state| state.clone()) {
            Ok(State::Failed(failure)) => Err(failure.into()),
            Ok(_) => Ok(()),
            Err(_sender_dropped) => {
                Err(Status::refusal(Code::Unavailable, "the node of the gateway has stopped"))
            }
        }
    }

    /// Returns whether the service must be read again. Call this before reading, so that a change during the
    /// read triggers another run.
    pub(super) fn take_change(&mut self) -> bool {
        let State::Counting(count) = *self.state.borrow() else { return false };
        self.seen.replace(count) != Some(count)
    }
}

#[cfg(test)]
mod tests {
    use qmesh::testing::Mesh;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_watchers_of_a_service_share_one_watch_which_ends_with_the_last_of_them() {
        let (mesh, watches) = (Mesh::builder().nodes(1).build().await, Watches::default());
        let [first, second, other] =
            ["a", "a", "b"].map(|name| watches.watcher(&(&mesh.node(0)).into(), name));
        assert!(first.state.same_channel(&second.state) && !first.state.same_channel(&other.state));
        let mut state = first.state.clone();
        drop(first);
        state.wait_for(|state| matches!(state, State::Counting(0))).await.unwrap();
        drop(second);
        assert!(state.changed().await.is_err(), "the watch task outlived its last watcher");
    }
}
