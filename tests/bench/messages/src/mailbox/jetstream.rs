//! A file-backed NATS JetStream work queue that syncs every write.

use anyhow::{Context, Result, ensure};
use async_nats::{Client, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use qmesh_bench_harness::usage::Process;
use serde_json::{Value, json};

use super::{Delivered, NAME, PREFETCH, Receiver, Sender, System};
use crate::{compare::Trial, nats, server::Server};

pub(super) struct JetStream {
    client: Client,
    server: Server,
}

/// A durable consumer, to which the server pushes messages.
struct Consumer {
    client: Client,
    messages: Subscriber,
}

impl JetStream {
    /// Calls a function of JetStream's API for the stream.
    async fn call_api(&self, function: &str, request: Value) -> Result<Value> {
        let response = self.client.request(format!("$JS.API.{function}"), request.to_string().into()).await?;
        let response: Value = serde_json::from_slice(&response.payload)?;
        ensure!(response.get("error").is_none(), "{function}: {response}");
        Ok(response)
    }
}

// === impl JetStream, Client, Consumer ===

impl System for JetStream {
    type Sender = Client;

    async fn start(trial: Trial<'_>) -> Result<Self> {
        let server = nats::start(trial.folder, nats::JETSTREAM).await?;
        let this = Self { client: nats::connect(nats::port(&server)?).await?, server };
        let stream = json!({ "name": NAME, "subjects": [NAME], "storage": "file", "retention": "workqueue" });
        this.call_api(&format!("STREAM.CREATE.{NAME}"), stream).await?;
        Ok(this)
    }

    fn usage(&self) -> Process {
        self.server.usage
    }

    async fn sender(&self) -> Result<Client> {
        Ok(self.client.clone())
    }

    async fn receiver(&self) -> Result<impl Receiver> {
        let messages = self.client.subscribe("deliveries").await?;
        let config = json!({
            "durable_name": NAME,
            "deliver_subject": "deliveries",
            "ack_policy": "explicit",
            "max_ack_pending": PREFETCH,
        });
        let request = json!({ "stream_name": NAME, "config": config });
        self.call_api(&format!("CONSUMER.DURABLE.CREATE.{NAME}.{NAME}"), request).await?;
        Ok(Consumer { client: self.client.clone(), messages })
    }

    async fn stored(&self) -> Result<u64> {
        let info = self.call_api(&format!("STREAM.INFO.{NAME}"), json!({})).await?;
        info["state"]["messages"].as_u64().context("the stream info has no message count")
    }
}

impl Sender for Client {
    async fn send(&self, payload: Bytes) -> Result<()> {
        let receipt = self.request(NAME, payload).await?.payload;
        ensure!(receipt.starts_with(br#"{"stream":"#), "unexpected JetStream reply: {receipt:?}");
        Ok(())
    }
}

impl Receiver for Consumer {
    async fn next(&mut self) -> Result<Delivered> {
        let message = self.messages.next().await.context("the consumer has ended")?;
        let (client, reply) =
            (self.client.clone(), message.reply.context("a delivery without a reply subject")?);
        let ack = async move { Ok(client.request(reply, Bytes::from_static(b"+ACK")).await.map(drop)?) };
        Ok(Delivered { payload: message.payload, ack: Box::pin(ack) })
    }
}
