//! Callers that keep calling while a test injects faults.

use std::{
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
    /// The name of the node that served the latest call.
    last_server: watch::Sender<String>,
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
        let last_server = watch::Sender::new(String::new());
        let run = |_| {
            let (tally, stop, call, last_server) =
                (Arc::clone(&tally), Arc::clone(&stop), call.clone(), last_server.clone());
            spawn(async move {
                while !stop.load(Relaxed) {
                    if let Ok(served) = tally.count(call().await) {
                        last_server.send_replace(served);
                    }
                    sleep(interval).await;
                }
            })
        };
        let callers = (0..callers).map(run).collect();
        Self { tally, stop, callers, last_server }
    }

    /// Waits until `node` has served a call.
    ///
    /// # Panics
    /// Panics if that takes longer than thirty seconds.
    pub async fn wait_until_served_by(&self, node: &str) {
        let mut last_server = self.last_server.subscribe();
        let served =
            tokio::time::timeout(Duration::from_secs(30), last_server.wait_for(|served| served == node))
                .await;
        assert!(served.is_ok(), "no call was served by {node} within thirty seconds: {}", self.tally);
    }

    /// Waits until `more` further calls have succeeded ("answered", as the tally calls it).
    ///
    /// # Panics
    /// Panics if that takes longer than thirty seconds.
    pub async fn wait_for_answers(&self, more: u64) {
        let mut last_server = self.last_server.subscribe();
        let enough = self.tally.answered() + more;
        let answered = tokio::time::timeout(Duration::from_secs(30), async {
            while self.tally.answered() < enough {
                // Ignore the result: this cannot fail, because `self` holds the sender.
                drop(last_server.changed().await);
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
