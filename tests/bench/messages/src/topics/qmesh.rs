//! qmesh's topics: one node for each process.

use std::{path::Path, process};

use anyhow::{Result, bail, ensure};
use qmesh::Node;
use qmesh_bench_harness::usage::Process;
use qmesh_services::topics::{self, Item, SERVICE, Subscribe, Topics, WhenSlow};

use super::{Load, Publisher, Subscription, TOPIC, window};
use crate::{compare::Trial, node, payload::Header};

pub(super) struct Qmesh {
    topics: Topics,
    node: Node,
}

impl Qmesh {
    /// Starts a node that joins the driver's node.
    pub(super) async fn join(system: &str, folder: &Path, port: u16) -> Result<Self> {
        let topics = Topics::new();
        let builder = node::joining(&format!("subscribers-{}", process::id()), system, folder, port)?;
        let node = builder.serve(topics.server()).start().await?;
        node::wait_for(&node, system, SERVICE, 2).await;
        Ok(Self { topics, node })
    }

    /// Creates the subscriptions of one process, and waits until the driver's node has registered them.
    pub(super) async fn subscribe(&self, load: Load) -> Result<Vec<topics::Subscription>> {
        let request = Subscribe::to(TOPIC).when_slow(WhenSlow::Wait).capacity(window::size(load));
        let mut subscriptions = Vec::new();
        for _ in 0..load.subscribers_each {
            let subscription = self.topics.subscribe(request.clone()).await?;
            ensure!(subscription.unconfirmed().is_empty(), "unconfirmed: {:?}", subscription.unconfirmed());
            subscriptions.push(subscription);
        }
        Ok(subscriptions)
    }
}

// === impl Qmesh, Subscription ===

impl Publisher for Qmesh {
    async fn start(trial: Trial<'_>) -> Result<Self> {
        let topics = Topics::new();
        let node =
            node::builder("publishers", trial.system, trial.folder)?.serve(topics.server()).start().await?;
        Ok(Self { topics, node })
    }

    fn port(&self) -> Result<u16> {
        node::port(&self.node)
    }

    fn broker(&self) -> Option<Process> {
        None
    }

    async fn settle(&self, system: &str, processes: usize) {
        node::wait_for(&self.node, system, SERVICE, processes + 1).await;
    }

    async fn publish(&self, payload: &[u8]) -> Result<()> {
        Ok(self.topics.publish(TOPIC, payload).await.map(drop)?)
    }
}

impl Subscription for topics::Subscription {
    async fn next(&mut self, bytes: usize) -> Result<Header> {
        match Self::next(self).await? {
            Item::Message(message) => Header::of(message.payload(), bytes),
            gap => bail!("a subscription got {gap:?}"),
        }
    }
}
