//! The work that every kind of service does, and the relay through which it calls itself.

use std::{future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{Failure, NodeRef};
use tokio::time::{Instant, sleep_until};

use super::caller::Caller;

/// The calls of `work` that a backend completes per second.
pub(super) const CAPACITY: u32 = 20;
pub(super) const HANG_LIMIT: Duration = Duration::from_secs(1);

/// A server with one thread. Like most, it also works for callers that have gone.
#[derive(Clone)]
pub(super) struct Backend {
    node: NodeRef,
    free_at: Arc<Mutex<Instant>>,
    /// Each handler that hangs holds a weak reference.
    hangs: Arc<()>,
    /// The results of the relay's calls.
    pub(super) nested: Arc<Mutex<Vec<Result<(), Failure>>>>,
}

#[qmesh::service(name = "tests.Relay")]
pub(crate) trait Relay {
    async fn back(&self);
}

pub(super) struct RelayTo(pub(super) Caller, pub(super) Backend);

impl Backend {
    pub(super) fn new(node: NodeRef) -> Self {
        Self {
            node,
            free_at: Arc::new(Mutex::new(Instant::now())),
            hangs: Arc::default(),
            nested: Arc::default(),
        }
    }

    pub(super) async fn run(&self, method: &str) {
        match method {
            "work" => sleep_until(self.enqueue()).await,
            "pause" => sleep_until(Instant::now() + HANG_LIMIT / 2).await,
            "hang" => {
                let _hanging = Arc::downgrade(&self.hangs);
                pending::<()>().await;
            }
            "nest" => self.node.client::<RelayClient>().back().await.unwrap(),
            _ => assert_eq!(method, "ping"),
        }
    }

    pub(super) fn hanging(&self) -> usize {
        Arc::weak_count(&self.hangs)
    }

    fn enqueue(&self) -> Instant {
        let mut free_at = self.free_at.lock();
        *free_at = Instant::now().max(*free_at) + Duration::from_secs(1) / CAPACITY;
        *free_at
    }
}

impl Relay for RelayTo {
    async fn back(&self) {
        let result = self.0.call("ping", Duration::from_secs(10)).await;
        self.1.nested.lock().push(result);
    }
}
