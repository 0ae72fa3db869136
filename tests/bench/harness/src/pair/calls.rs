//! Calls in a closed loop, optionally with a concurrent bulk stream.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep_until};

use super::{LENGTH, Pair, WARM_UP, Work, megabytes};
use crate::{
    load::{self, Counter, ItemsRequest, Window},
    sample::{Figures, Sample},
    system::Client,
};

pub(super) async fn measure(client: &impl Client, pair: &Pair) -> Result<Sample> {
    let begin = Instant::now() + WARM_UP;
    let window = Window { begin, end: begin + LENGTH };
    let load = load::closed_loop(client, pair.scenario, window);
    let bulk = bulk(client.clone(), pair.scenario.bulk_bytes, WARM_UP + LENGTH);
    let (latencies, cpu, bulk_mb_per_s) = tokio::try_join!(load, pair.cpu_within(window), bulk)?;
    let work = Work { operations: latencies.len(), elapsed: LENGTH, cpu };
    let figures = Figures { bulk_mb_per_s, ..pair.figures(&work, Some(&latencies))? };
    Ok(Sample { figures, delivery: None })
}

/// Receives a bulk stream of messages of size `bytes` for the duration `length`, and returns its throughput
/// in MB/s. Returns `None` if `bytes` is `None`, which means that the scenario has no bulk stream.
async fn bulk(mut client: impl Client, bytes: Option<usize>, length: Duration) -> Result<Option<f64>> {
    let Some(bytes) = bytes else { return Ok(None) };
    let begin = Instant::now();
    // `false`: the counter does not simulate a slow receiver.
    let mut counter = Counter::new(std::sync::Arc::default(), false);
    client.receive_all(ItemsRequest::new(bytes, length)?, &mut counter).await?;
    let tally = counter.tally();
    ensure!(
        tally.received > 0 && tally.order_breaks == 0,
        "the bulk stream was empty or out of order: {tally:?}"
    );
    Ok(Some(megabytes(tally.received * bytes as u64) / begin.elapsed().as_secs_f64()))
}

// === impl Pair ===

impl Pair {
    pub(super) async fn cpu_within(&self, window: Window) -> Result<Duration> {
        sleep_until(window.begin).await;
        let before = self.cpu()?;
        sleep_until(window.end).await;
        Ok(self.cpu()? - before)
    }
}
