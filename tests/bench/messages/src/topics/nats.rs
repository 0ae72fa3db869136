//! Core NATS: one server, and one connection for each process.

use anyhow::{Context, Result, ensure};
use async_nats::{Client, Subject, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use qmesh_bench_harness::usage::Process;

use super::{Load, Publisher, Subscription, TOPIC};
use crate::{compare::Trial, nats, payload::Header, server::Server};

pub(super) struct Nats {
    client: Client,
    server: Server,
}

/// Creates the subscriptions of one process, and waits until the server has registered them.
pub(super) async fn subscribe(client: &Client, load: Load) -> Result<Vec<Subscriber>> {
    let mut subscriptions = Vec::new();
    for _ in 0..load.subscribers_each {
        subscriptions.push(client.subscribe(TOPIC).await?);
    }
    // `flush` only writes. A round trip proves that the server has read everything sent before it.
    let inbox = client.new_inbox();
    let mut echo = client.subscribe(inbox.clone()).await?;
    client.publish(inbox, Bytes::new()).await?;
    ensure!(StreamExt::next(&mut echo).await.is_some(), "the connection has ended");
    Ok(subscriptions)
}

// === impl Nats, Subscriber ===

impl Publisher for Nats {
    async fn start(trial: Trial<'_>) -> Result<Self> {
        let server = nats::start(trial.folder, nats::CORE).await?;
        Ok(Self { client: nats::connect(nats::port(&server)?).await?, server })
    }

    fn port(&self) -> Result<u16> {
        nats::port(&self.server)
    }

    fn broker(&self) -> Option<Process> {
        Some(self.server.usage)
    }

    async fn settle(&self, _system: &str, _processes: usize) {}

    async fn publish(&self, payload: &[u8]) -> Result<()> {
        Ok(self.client.publish(Subject::from_static(TOPIC), Bytes::copy_from_slice(payload)).await?)
    }
}

impl Subscription for Subscriber {
    async fn next(&mut self, bytes: usize) -> Result<Header> {
        Header::of(&StreamExt::next(self).await.context("the subscription has ended")?.payload, bytes)
    }
}
