//! A service that panics loses the current call and its state, and is restarted. If it panics too often, its
//! supervisor stops restarting it.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use qmesh::{RestartPolicy, diagnostics::ActorState, prelude::*};

/// Divides numbers, and counts its divisions.
#[qmesh::service(name = "supervision.Divider")]
pub trait Divider {
    /// Returns the quotient, and the number of divisions since the last restart.
    async fn divide(&mut self, dividend: u32, divisor: u32) -> (u32, u32);
}

/// Does not check its arguments, so it panics when it divides by zero.
#[derive(Debug, Default)]
pub struct Careless {
    divisions: u32,
}

impl Divider for Careless {
    async fn divide(&mut self, dividend: u32, divisor: u32) -> (u32, u32) {
        self.divisions += 1;
        (dividend / divisor, self.divisions)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    // Allow at most two restarts within ten seconds. Each restart gets fresh state from the factory.
    let policy = RestartPolicy { intensity: 2, ..RestartPolicy::default() };
    let server = DividerServer::new(Careless::default).restart(policy);
    let node = Node::builder("lonely").identity(identity).serve(server).start().await?;
    let divider = node.client::<DividerClient>();

    println!("The following panics are intentional: the service divides by zero.");
    for _run in 0..2 {
        ensure!(divider.divide(84, 2).await? == (42, 1), "a restart resets the count");
        ensure!(divider.divide(9, 3).await? == (3, 2));
        // The call that panicked gets no response. Its outcome is unknown, since the handler may have done
        // part of its work.
        let failure = divider.divide(1, 0).await.expect_err("dividing by zero panics");
        println!("the call that panicked: {failure}");
        ensure!(failure.outcome() == Outcome::Unknown, "{failure}");
    }
    let service = |node: &Node| {
        let tree = node.tree();
        tree.into_iter().find(|actor| actor.path == "node/service/supervision.Divider")
    };
    ensure!(divider.divide(84, 2).await? == (42, 1));
    ensure!(service(&node).context("the service is not in the tree")?.restarts == 2);

    // One more panic exceeds the restart limit. Later calls are known not to have been executed.
    divider.divide(1, 0).await.expect_err("dividing by zero panics");
    let refused = divider.divide(84, 2).timeout(Duration::from_secs(1)).await;
    let failure = refused.expect_err("the service has failed");
    println!("a call after the restart limit was exceeded: {failure}");
    ensure!(failure.outcome() != Outcome::Unknown, "{failure}");
    ensure!(service(&node).context("the service is not in the tree")?.state == ActorState::Failed);
    let mut watch = node.directory().watch();
    while !node.services().is_empty() {
        // The service is removed from the node directory, so calls are no longer routed to it.
        watch.next().await;
    }

    node.shutdown().await;
    Ok(())
}
