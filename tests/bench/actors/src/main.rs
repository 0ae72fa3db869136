//! Compares qmesh's actors with ractor, kameo and Erlang, each within one process and with default settings.
//!
//! - [`scenario`]: the workloads, and how one is timed and checked;
//! - [`library`]: runs a workload with a Rust library;
//! - [`systems`]: the same counting actor in each system;
//! - [`report`]: the tables.

mod library;
mod report;
mod scenario;
mod systems;

use std::{
    io::{self, Write},
    num::{NonZeroU32, NonZeroU64},
};

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use tokio::runtime::Handle;

use crate::{
    report::Samples,
    scenario::Scenario,
    systems::{System, Systems},
};

/// Compares qmesh's actors with ractor, kameo and Erlang.
#[derive(Debug, Parser)]
struct Args {
    /// Comma-separated systems.
    #[arg(long, value_delimiter = ',', default_values_t = System::value_variants().to_vec(), value_enum)]
    only: Vec<System>,
    /// Comma-separated workloads.
    #[arg(long, value_delimiter = ',', default_values_t = Scenario::value_variants().to_vec(), value_enum)]
    scenarios: Vec<Scenario>,
    /// Number of times to measure each cell; the results are medians.
    #[arg(long, default_value = "5")]
    rounds: NonZeroU32,
    /// Operations per measurement, instead of each workload's own number.
    #[arg(long)]
    operations: Option<NonZeroU64>,
}

#[tokio::main]
async fn main() -> Result<()> {
    // `main` itself is no worker of the runtime, so each of its calls would wait for two threads to wake.
    let samples = Handle::current().spawn(compare(Args::parse())).await??;
    Ok(write!(io::stdout(), "{}", samples.tables())?)
}

async fn compare(args: Args) -> Result<Samples> {
    let (mut systems, mut samples) = (Systems::default(), Samples::default());
    // Interleave the systems, so that a temporary slowdown of the machine affects all of them.
    for _ in 0..args.rounds.get() {
        for &scenario in &args.scenarios {
            let operations = args.operations.map_or_else(|| scenario.operations(), NonZeroU64::get);
            for &system in &args.only {
                let sample = systems.measure(system, scenario, operations).await;
                let sample =
                    sample.with_context(|| format!("{} failed in `{}`", system.name(), scenario.name()))?;
                samples.add(scenario, system, sample);
            }
        }
    }
    Ok(samples)
}
