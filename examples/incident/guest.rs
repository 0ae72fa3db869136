//! A control client, like the one in the CLI. It polls the mesh until it finds each fault.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, ensure};
use qmesh::diagnostics::{
    ControlClient, Deadlock, Happened, MeshEvent, SpanInfo, TraceFilter, TraceInfo, deadlocks,
};
use tokio::time::{Instant, sleep};

/// How long to poll for each fault.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A control client connected to the node `front`, through which it inspects the whole mesh.
pub(crate) struct Guest(pub(crate) ControlClient);

impl Guest {
    /// Polls `probe` until it returns `Some`.
    pub(crate) async fn poll_until<T>(
        &mut self,
        what: &str,
        probe: impl AsyncFn(&mut ControlClient) -> Result<Option<T>>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            if let Some(found) = probe(&mut self.0).await? {
                return Ok(found);
            }
            ensure!(started.elapsed() < TIMEOUT, "timed out waiting for: {what}");
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Finds a slow order, with all its spans.
    pub(crate) async fn slow_order(&mut self) -> Result<(TraceInfo, Vec<SpanInfo>)> {
        self.poll_until("an order was slow", async |guest| {
            let mut filter = TraceFilter::default();
            filter.service = Some("shop.Orders".to_owned());
            filter.min_ms = 200;
            filter.max = 1;
            let found = guest.traces(&filter).await?;
            let Some(order) = found.into_values().filter_map(Result::ok).flatten().next() else {
                return Ok(None);
            };
            let spans = guest.trace(&order.trace).await?;
            let spans: Vec<_> = spans.into_values().filter_map(Result::ok).flatten().collect();
            // The span from the slow node `cellar` may be recorded after the other spans, so poll until the
            // trace has that span.
            let is_complete = spans.iter().any(|span| span.node == "cellar");
            Ok(is_complete.then_some((order, spans)))
        })
        .await
    }

    pub(crate) async fn deadlock(&mut self) -> Result<Deadlock> {
        self.poll_until("two services wait for each other", async |guest| {
            let traffic = guest.traffic_everywhere().await?;
            let traffic: Vec<_> = traffic.into_values().filter_map(Result::ok).collect();
            Ok(deadlocks(&traffic).pop())
        })
        .await
    }

    /// Returns the events of `front` that are newer than the cursor `after`, and advances the cursor.
    /// `Happened` is one entry of a node's event log.
    async fn events(&mut self, after: &mut BTreeMap<String, u64>) -> Result<Vec<Happened>> {
        let mut received = self.0.events_everywhere(after, 1000).await?;
        let events = received.remove("front").context("no response from `front`")??.events;
        if let Some(last) = events.last() {
            after.insert("front".to_owned(), last.seq);
        }
        Ok(events)
    }

    /// Marks all events so far as seen.
    pub(crate) async fn skip_past_events(&mut self, after: &mut BTreeMap<String, u64>) -> Result<()> {
        while !self.events(after).await?.is_empty() {}
        Ok(())
    }

    /// Waits for the first new event of `front` that matches `wanted`.
    pub(crate) async fn event(
        &mut self,
        what: &str,
        after: &mut BTreeMap<String, u64>,
        wanted: impl Fn(&MeshEvent) -> bool,
    ) -> Result<Happened> {
        let started = Instant::now();
        loop {
            if let Some(happened) =
                self.events(after).await?.into_iter().find(|received| wanted(&received.event))
            {
                return Ok(happened);
            }
            ensure!(started.elapsed() < TIMEOUT, "timed out waiting for: {what}");
            sleep(Duration::from_millis(100)).await;
        }
    }
}
