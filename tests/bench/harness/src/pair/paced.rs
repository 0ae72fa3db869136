//! Measures a system's capacity, and then its latency at a fraction of that rate.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::Instant;

use super::{LENGTH, Pair, Work};
use crate::{
    load::{self, Window},
    sample::{Figures, Sample},
    system::Client,
};

/// The warm-up before each of the two measurements.
const WARM_UP: Duration = Duration::from_millis(250);
/// The length of the capacity measurement.
const CAPACITY_LENGTH: Duration = Duration::from_millis(500);

/// Offers `percent` of the capacity, which is the rate that the same callers reach in a closed loop.
pub(super) async fn measure(client: &impl Client, pair: &Pair, percent: u8) -> Result<Sample> {
    let calls = load::closed_loop(client, pair.scenario, after_warm_up(CAPACITY_LENGTH)).await?.len();
    ensure!(calls > 0, "no call ended while the capacity was measured");
    let interval = CAPACITY_LENGTH.div_f64(calls as f64 * f64::from(percent) / 100.0);
    let window = after_warm_up(LENGTH);
    let load = load::open_loop(client, pair.scenario, interval, window);
    let (paced, cpu) = tokio::try_join!(load, pair.cpu_within(window))?;
    let work = Work { operations: paced.started, elapsed: LENGTH, cpu };
    let start_delay_us = |quantile| Some(paced.start_delays.value_at_quantile(quantile) as f64 / 1e3);
    let figures = Figures {
        offered_per_s: Some(interval.as_secs_f64().recip()),
        achieved_min: Some(paced.started as f64 / paced.latencies.len() as f64),
        start_delay_p50_us: start_delay_us(0.5),
        start_delay_p99_us: start_delay_us(0.99),
        ..pair.figures(&work, Some(&paced.latencies))?
    };
    Ok(Sample { figures, delivery: None })
}

fn after_warm_up(length: Duration) -> Window {
    let begin = Instant::now() + WARM_UP;
    Window { begin, end: begin + length }
}
