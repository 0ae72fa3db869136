//! A service that reports its handlers' activity to the test.

use std::{collections::BTreeMap, future::pending};

use qmesh::{Code, Context, Failure, Node, NodeBuilder, Outcome, Reason, Receiver, Status};
use qmesh_gateway::Gateway;
use tokio::{sync::watch, time::timeout};

use crate::fixture::{Fixture, STEP_TIMEOUT, open_gateway, with_cart};

#[qmesh::service(name = "test.Probe")]
pub(crate) trait Probe {
    /// Never returns.
    async fn hang(&self);
    /// Panics.
    async fn panic(&self);
    /// Returns the metadata and the trace of its call, and sets a header and a trailer. The entry
    /// `respond-with` selects the compression.
    async fn look(&self, cx: &Context) -> BTreeMap<String, String>;
    /// Fails with this code and text, with a header if `has_header` is set, and with a trailer.
    async fn fail(&self, cx: &Context, code: u32, text: String, has_header: bool) -> Result<(), Status>;
    /// Returns the text.
    #[idempotent]
    async fn echo(&self, text: String) -> String;
    /// Sends one item, and never ends.
    async fn drip(&self) -> Receiver<u32>;
    /// Sends one item, and ends with NOT_FOUND or with the failure of a call that was not sent.
    async fn snap(&self, has_code: bool) -> Receiver<u32>;
    /// Counts the texts, also if they break off.
    async fn tally(&self, texts: Receiver<String>) -> u32;
}

/// A log of handler events.
#[derive(Clone, Default)]
pub(super) struct EventLog(watch::Sender<Vec<&'static str>>);

/// Records the event `dropped` when it is dropped.
struct DropSignal(EventLog);

impl EventLog {
    /// Starts a mesh in which the `Probe` and `Cart` services run behind a gateway that allows every call.
    pub(super) async fn start() -> (Fixture, Self) {
        Self::with_gateway(open_gateway()).await
    }

    pub(super) async fn with_gateway(gateway: Gateway) -> (Fixture, Self) {
        let events = Self::default();
        (Box::pin(Fixture::start(gateway, |node| with_cart(events.serve(node)))).await, events)
    }

    /// Starts another node that serves `Probe` and records to this log.
    pub(super) async fn join(&self, fixture: &Fixture) -> Node {
        fixture.join("more", |node| self.serve(node)).await
    }

    pub(super) async fn wait_for(&self, event: &str) {
        let mut events = self.0.subscribe();
        let is_recorded =
            timeout(STEP_TIMEOUT, events.wait_for(|events| events.contains(&event))).await.is_ok();
        assert!(is_recorded, "no event {event:?} in {:?}", self.all());
    }

    pub(super) fn all(&self) -> Vec<&'static str> {
        self.0.borrow().clone()
    }

    fn serve(&self, node: NodeBuilder) -> NodeBuilder {
        let events = self.clone();
        node.serve(ProbeServer::new(move || events.clone()))
    }

    fn record_event(&self, event: &'static str) {
        self.0.send_modify(|events| events.push(event));
    }

    fn record_start(&self) -> DropSignal {
        self.record_event("began");
        DropSignal(self.clone())
    }
}

impl Drop for DropSignal {
    fn drop(&mut self) {
        self.0.record_event("dropped");
    }
}

impl Probe for EventLog {
    async fn hang(&self) {
        let _drop_signal = self.record_start();
        pending().await
    }

    async fn panic(&self) {
        panic!("a secret");
    }

    async fn look(&self, cx: &Context) -> BTreeMap<String, String> {
        cx.add_header("shelf", "high").unwrap();
        cx.add_trailer("sum-bin", "q6ur").unwrap();
        if let Some(encoding) = cx.metadata().get("respond-with") {
            cx.add_header("grpc-encoding", encoding).unwrap();
        }
        // Try to set the gateway's own headers, which it must drop.
        cx.add_header("content-type", "text/html").unwrap();
        cx.add_trailer("grpc-status", "14").unwrap();
        let entries = cx.metadata().iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        entries.chain(cx.trace_id().map(|id| ("trace".to_owned(), id))).collect()
    }

    async fn fail(&self, cx: &Context, code: u32, text: String, has_header: bool) -> Result<(), Status> {
        if has_header {
            cx.add_header("shelf", "high").unwrap();
        }
        cx.add_trailer("hint", "later").unwrap();
        Err(Status::new(Code::from_number(code).unwrap(), text))
    }

    async fn echo(&self, text: String) -> String {
        self.record_event("echo");
        text
    }

    async fn drip(&self) -> Receiver<u32> {
        let items =
            futures_util::stream::unfold((self.record_start(), true), |(drop_signal, is_first)| async move {
                if is_first { Some((Ok(1), (drop_signal, false))) } else { pending().await }
            });
        Receiver::from_stream(items)
    }

    async fn snap(&self, has_code: bool) -> Receiver<u32> {
        let end = if has_code {
            Status::new(Code::NotFound, "no second item").into()
        } else {
            Failure::new(Outcome::NotSent, Reason::NoEndpoint, "the stock is away")
        };
        Receiver::from_stream(futures_util::stream::iter([Ok(1), Err(end)]))
    }

    async fn tally(&self, mut texts: Receiver<String>) -> u32 {
        let (_drop_signal, mut count) = (self.record_start(), 0);
        let end = loop {
            match texts.recv().await {
                Ok(Some(_)) => self.record_event("text"),
                Ok(None) => break "complete",
                Err(_) => break "cut",
            }
            count += 1;
        };
        self.record_event(end);
        count
    }
}
