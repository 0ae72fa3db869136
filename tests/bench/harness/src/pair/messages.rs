//! Measures one-way messages, for a fixed duration or up to a count. The receiver counts them.

use std::sync::{Arc, atomic::AtomicU64, atomic::Ordering::Relaxed};

use anyhow::Result;
use tokio::{task::JoinSet, time::Instant};

use super::{LENGTH, Pair, Work, megabytes};
use crate::{
    load::{End, Flow, Tally},
    sample::{Delivery, Figures, Sample},
    scenarios::{Scenario, Shape},
    system::Client,
    usage::Process,
};

pub(super) async fn measure(client: impl Client, pair: &mut Pair) -> Result<Sample> {
    let scenario = pair.scenario;
    let before = ResidentMemory::of(pair)?;
    let (cpu_before, begin) = (pair.cpu()?, Instant::now());
    let end = match scenario.shape {
        Shape::Flood(count) => End::After(count),
        _ => End::At(begin + LENGTH),
    };
    let sent = send(&client, scenario, end).await?;
    let (tally, last) = pair.received(sent).await?;
    let (elapsed, cpu) = (last - begin, pair.cpu()? - cpu_before);
    let growth = ResidentMemory::peak_of(pair)?.growth_since(&before);
    let figures = pair.figures(&Work { operations: tally.received, elapsed, cpu }, None)?;
    let figures = match scenario.shape {
        Shape::Flood(_) => Figures {
            sender_growth_mb: Some(megabytes(growth.sender)),
            receiver_growth_mb: Some(megabytes(growth.receiver)),
            ..figures
        },
        _ => figures,
    };
    let Tally { received, order_breaks } = tally;
    Ok(Sample { figures, delivery: Some(Delivery { sent, received, order_breaks }) })
}

/// Runs the scenario's senders, each with its own flow and service. Returns the number of messages sent.
async fn send(client: &impl Client, scenario: &Scenario, end: End) -> Result<u64> {
    let mut senders = JoinSet::new();
    let mut sent_counts: Vec<Arc<AtomicU64>> = Vec::new();
    for service in 0..scenario.callers {
        // A system that builds its own messages needs only their sequence numbers.
        let (flow, count) = Flow::new(scenario.payload_bytes, end)?;
        sent_counts.push(count);
        let mut client = client.clone();
        let task_runtime = client.task_runtime();
        senders.spawn_on(async move { client.send_all(service, flow).await }, &task_runtime);
    }
    while let Some(ended) = senders.join_next().await {
        ended??;
    }
    Ok(sent_counts.iter().map(|count| count.load(Relaxed)).sum())
}

/// The resident memory of both sides.
struct ResidentMemory {
    sender: u64,
    receiver: u64,
}

// === impl ResidentMemory ===

impl ResidentMemory {
    fn of(pair: &Pair) -> Result<Self> {
        let receiver = pair.servers().map(Process::resident_bytes).sum::<Result<_>>()?;
        Ok(Self { sender: pair.driver.resident_bytes()?, receiver })
    }

    fn peak_of(pair: &Pair) -> Result<Self> {
        let receiver = pair.servers().map(Process::peak_resident_bytes).sum::<Result<_>>()?;
        Ok(Self { sender: pair.driver.peak_resident_bytes()?, receiver })
    }

    const fn growth_since(&self, before: &Self) -> Self {
        Self {
            sender: self.sender.saturating_sub(before.sender),
            receiver: self.receiver.saturating_sub(before.receiver),
        }
    }
}
