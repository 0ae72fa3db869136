//! Measures how fast service actors start and stop in this process.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep};

use super::{LENGTH, megabytes};
use crate::{
    load::Lifetimes,
    sample::{Figures, Sample},
    system::System,
    usage::Process,
};

/// The delay between batches, which lets the previous batch's node stop.
const BATCH_DELAY: Duration = Duration::from_millis(1);

pub(super) async fn measure<S: System>() -> Result<Sample> {
    let end = Instant::now() + LENGTH;
    let (mut actors, mut elapsed) = (0, Duration::ZERO);
    while Instant::now() < end {
        let lifetimes = Lifetimes::default();
        S::start_and_stop(lifetimes.clone()).await?;
        lifetimes.all_ended().await;
        let (batch_actors, took) = lifetimes.took();
        actors += batch_actors;
        elapsed += took;
        sleep(BATCH_DELAY).await;
    }
    ensure!(actors > 0 && !elapsed.is_zero(), "no actor has started");
    let figures = Figures {
        ops_per_s: Some(actors as f64 / elapsed.as_secs_f64()),
        rss_mb: Some(megabytes(Process::this()?.peak_resident_bytes()?)),
        ..Figures::default()
    };
    Ok(Sample { figures, delivery: None })
}
