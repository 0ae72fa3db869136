//! Three nodes serve the same service. One node shuts down, one is killed, and no call fails.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use qmesh::prelude::*;

/// Reports which node handled a call.
#[qmesh::service(name = "failover.Where")]
pub trait Where {
    /// The method is idempotent (safe to run twice), so a call with an unknown outcome is retried on another
    /// node.
    #[idempotent]
    async fn here(&self, cx: &Context) -> String;
}

/// A stateless implementation.
#[derive(Debug)]
pub struct NodeName;

impl Where for NodeName {
    async fn here(&self, cx: &Context) -> String {
        tokio::time::sleep(Duration::from_millis(1)).await;
        cx.node().to_owned()
    }
}

/// Calls the service repeatedly for `time`, and returns the nodes that responded. Stops at the first failure.
async fn responders(client: &WhereClient, time: Duration) -> Result<BTreeSet<String>> {
    let (start, mut names) = (tokio::time::Instant::now(), BTreeSet::new());
    while start.elapsed() < time {
        let calls = (0..8).map(|_| client.here());
        names.extend(futures_util::future::try_join_all(calls).await?);
    }
    Ok(names)
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    let builder = |name: &str| Node::builder(name).identity(identity.clone());
    let serve = async |name: &str| builder(name).serve(WhereServer::new(|| NodeName)).start().await;

    let [red, green, blue] = [serve("red").await?, serve("green").await?, serve("blue").await?];
    let caller = builder("caller").start().await?;
    let mut watch = caller.directory().watch();
    while caller.directory().snapshot().endpoints("failover.Where").len() < 3 {
        watch.next().await;
    }
    let client = caller.client::<WhereClient>();
    let (start, mut names) = (tokio::time::Instant::now(), BTreeSet::new());
    while names.len() < 3 && start.elapsed() < Duration::from_secs(10) {
        names.extend(responders(&client, Duration::from_millis(300)).await?);
    }
    println!("calls are answered by {names:?}");
    ensure!(names.len() == 3, "all three share the calls: {names:?}");

    // A shutdown drains the node: it finishes the calls in flight and rejects new ones, which are retried on
    // other nodes.
    let (names, ()) = tokio::join!(responders(&client, Duration::from_secs(1)), red.shutdown());
    names?;
    let names = responders(&client, Duration::from_millis(300)).await?;
    println!("red was drained; no call failed, and calls now go to {names:?}");
    ensure!(!names.contains("red"), "a drained node gets no calls: {names:?}");

    // Dropping a node stops it immediately, as if its process were killed. Its calls are retried on other
    // nodes.
    let (names, ()) = tokio::join!(responders(&client, Duration::from_secs(1)), async { drop(green) });
    names?;
    let names = responders(&client, Duration::from_millis(300)).await?;
    println!("green was killed; no call failed, and calls now go to {names:?}");
    ensure!(names == BTreeSet::from(["blue".to_owned()]), "only blue should respond: {names:?}");

    caller.shutdown().await;
    blue.shutdown().await;
    Ok(())
}
