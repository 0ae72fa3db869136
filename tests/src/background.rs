//! Callers that keep calling while a test injects faults.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use qmesh::Failure;
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use crate::{Tally, spawn};

/// Callers that each make calls in a loop until they are stopped.
#[derive(Debug)]
pub struct Background {
    /// The outcomes of their calls.
    pub tally: Arc<Tally>,
    stop: Arc<AtomicBool>,
    callers: Vec<JoinHandle<()>>,
    /// How many calls each node has served.
    served_by: watch::Sender<BTreeMap<String, u64>>,
}

impl Background {
    /// Starts the callers. Each call returns the name of the node that served it. A caller waits for
    /// `interval` between calls.
    pub fn start<F>(
        callers: usize,
        interval: Duration,
        call: impl Fn() -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<String, Failure>> + Send + 'static,
    {
        let (tally, stop) = (Arc::new(Tally::default()), Arc::new(AtomicBool::new(false)));
        let served_by = watch::Sender::new(BTreeMap::new());
        let run = |_| {
            let (tally, stop, call, served_by) =
                (Arc::clone(&tally), Arc::clone(&stop), call.clone(), served_by.clone());
            spawn(async move {
                while !stop.load(Relaxed) {
                    if let Ok(served) = tally.count(call().await) {
                        served_by.send_modify(|counts| *counts.entry(served).or_default() += 1);
                    }
                    sleep(interval).await;
                }
            })
        };
        let callers = (0..callers).map(run).collect();
        Self { tally, stop, callers, served_by }
    }

    /// Waits until `node` has served a further call.
    ///
    /// # Panics
    /// Panics if that takes longer than thirty seconds.
    pub async fn wait_until_served_by(&self, node: &str) {
        let mut served_by = self.served_by.subscribe();
        let before = served_by.borrow().get(node).copied();
        let served = tokio::time::timeout(
            Duration::from_secs(30),
            served_by.wait_for(|counts| counts.get(node).copied() > before),
        )
        .await;
        assert!(served.is_ok(), "no call was served by {node} within thirty seconds: {}", self.tally);
    }

    /// Waits until `more` further calls have succeeded ("answered", as the tally calls it).
    ///
    /// # Panics
    /// Panics if that takes longer than thirty seconds.
    pub async fn wait_for_answers(&self, more: u64) {
        let mut served_by = self.served_by.subscribe();
        let enough = self.tally.answered() + more;
        let answered = tokio::time::timeout(Duration::from_secs(30), async {
            while self.tally.answered() < enough {
                // Ignore the result: this cannot fail, because `self` holds the sender.
                drop(served_by.changed().await);
            }
        });
        assert!(
            answered.await.is_ok(),
            "fewer than {more} calls succeeded within thirty seconds: {}",
            self.tally
        );
    }

    /// Stops the callers and waits for their last calls.
    ///
    /// # Panics
    /// If a caller panicked, or a call does not finish.
    pub async fn stop(self) -> Arc<Tally> {
        self.stop.store(true, Relaxed);
        let joined = tokio::time::timeout(Duration::from_secs(60), join_all(self.callers)).await;
        for joined in joined.expect("the last calls finish within a minute") {
            joined.expect("a caller does not panic");
        }
        self.tally
    }
}
