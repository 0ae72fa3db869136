//! Measures items that a server sends at full speed.

use std::sync::Arc;

use anyhow::Result;
use tokio::time::Instant;

use super::{LENGTH, Pair, Work};
use crate::{
    load::{Counter, ItemsRequest},
    sample::{Delivery, Sample},
    system::Client,
};

pub(super) async fn measure(mut client: impl Client, pair: &Pair) -> Result<Sample> {
    let items_request = ItemsRequest::new(pair.scenario.payload_bytes, LENGTH)?;
    // `false`: the counter does not simulate a slow receiver.
    let mut counter = Counter::new(Arc::default(), false);
    let (cpu_before, begin) = (pair.cpu()?, Instant::now());
    let receiving = client.task_runtime().spawn(async move {
        client.receive_all(items_request, &mut counter).await?;
        anyhow::Ok(counter)
    });
    let counter = receiving.await??;
    let (elapsed, cpu) = (begin.elapsed(), pair.cpu()? - cpu_before);
    let tally = counter.tally();
    let work = Work { operations: tally.received, elapsed, cpu };
    let delivery =
        Delivery { sent: counter.sent(), received: tally.received, order_breaks: tally.order_breaks };
    Ok(Sample { figures: pair.figures(&work, None)?, delivery: Some(delivery) })
}
