//! A service that responds with the name of its node.

use std::time::Duration;

use qmesh::Context;

/// Methods whose duration the caller chooses.
#[qmesh::service(name = "tests.Work")]
pub trait Work {
    /// Returns the name of the node that serves the call.
    #[idempotent]
    async fn whoami(&self, cx: &Context) -> String;
    /// Returns the name of the node that serves the call, after `millis` milliseconds. Such calls
    /// overlap.
    #[idempotent]
    async fn pause(&self, cx: &Context, millis: u64) -> String;
    /// Blocks the service for `millis` milliseconds, then returns the sum of all amounts so far.
    async fn add(&mut self, amount: u64, millis: u64) -> u64;
    /// Returns a string of `bytes` bytes after `millis` milliseconds. Such calls overlap.
    async fn text(&self, bytes: usize, millis: u64) -> String;
}

/// The implementation.
#[derive(Debug, Default)]
pub struct Worker {
    sum: u64,
}

/// A server of [`Worker`]s.
pub fn server() -> qmesh::Server<WorkContract, Worker> {
    WorkServer::new(Worker::default)
}

impl Work for Worker {
    async fn whoami(&self, cx: &Context) -> String {
        cx.node().to_owned()
    }

    async fn pause(&self, cx: &Context, millis: u64) -> String {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        cx.node().to_owned()
    }

    async fn add(&mut self, amount: u64, millis: u64) -> u64 {
        if millis > 0 {
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        self.sum += amount;
        self.sum
    }

    async fn text(&self, bytes: usize, millis: u64) -> String {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        "x".repeat(bytes)
    }
}
