//! The workloads, and how one is timed and checked. In each, an operation adds one to the total of an actor.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use qmesh_bench_harness::usage::Process;
use tokio::time::{Instant, timeout};

/// The delay of each timer.
pub(crate) const TIMER_DELAY: Duration = Duration::from_millis(1);
/// The number of timers that an actor sets in one turn.
pub(crate) const TIMERS_PER_TURN: u64 = 100;
/// If a queue has no limit, its sender waits for the actor after this many messages. qmesh's queue has that length.
pub(crate) const SENDS_PER_WAIT: u64 = 1024;
/// A workload that takes longer has lost an operation.
const TIME_MAX: Duration = Duration::from_mins(1);

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Scenario {
    /// One caller makes one call at a time.
    Call,
    /// One sender makes one-way sends at full speed.
    Send,
    /// Each turn of an actor sends the next message to that actor.
    Tell,
    /// An actor sets timers, and handles each when it fires.
    Timer,
    /// One caller starts one actor at a time, and waits for its first reply. All of them stay alive.
    Start,
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) ops_per_s: f64,
    /// The CPU time of all threads.
    pub(crate) cpu_ns_per_op: f64,
}

impl Scenario {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::Send => "send",
            Self::Tell => "tell",
            Self::Timer => "timer",
            Self::Start => "start",
        }
    }

    /// The number of operations in a measurement.
    pub(crate) const fn operations(self) -> u64 {
        match self {
            Self::Call | Self::Timer => 200_000,
            Self::Send | Self::Tell => 1_000_000,
            Self::Start => 20_000,
        }
    }
}

/// Times `work`, which runs in the process with this id, and returns the total of its actors.
pub(crate) async fn time(
    process: u32,
    operations: u64,
    work: impl Future<Output = Result<u64>>,
) -> Result<Sample> {
    let process = Process::new(process)?;
    let (cpu_before, start) = (process.cpu()?, Instant::now());
    let total = timeout(TIME_MAX, work).await.context("the workload did not finish")??;
    let (elapsed, cpu) = (start.elapsed(), process.cpu()? - cpu_before);
    ensure!(total == operations, "the actors counted {total} operations instead of {operations}");
    Ok(Sample {
        ops_per_s: operations as f64 / elapsed.as_secs_f64(),
        cpu_ns_per_op: cpu.as_secs_f64() * 1e9 / operations as f64,
    })
}
