//! Runs a workload with an actor library in this process.

use std::process;

use anyhow::Result;

use crate::scenario::{self, SENDS_PER_WAIT, Sample, Scenario, TIMERS_PER_TURN};

/// A counting actor of one library.
pub(crate) trait Library: Sized + Send + Sync {
    /// Whether a sender waits while the actor's queue is full.
    const HAS_BOUNDED_QUEUE: bool;

    /// Starts the actor.
    fn start() -> impl Future<Output = Result<Self>> + Send;
    /// Adds one by a call, and returns the total.
    fn call(&self) -> impl Future<Output = Result<u64>> + Send;
    /// Adds one by a one-way send.
    fn send(&self) -> impl Future<Output = Result<()>> + Send;
    /// Starts a chain of turns, each of which adds one and sends the next to its own actor.
    fn start_chain(&self, turns: u64) -> impl Future<Output = Result<()>> + Send;
    /// Makes the actor set timers, each of which adds one.
    fn set_timers(&self, timers: u64) -> impl Future<Output = Result<()>> + Send;
    /// Returns the total, once it is at least `total`.
    fn wait_for(&self, total: u64) -> impl Future<Output = Result<u64>> + Send;
    /// Like [`call`](Self::call), but to a new actor with this number.
    fn call_new(&mut self, number: u64) -> impl Future<Output = Result<u64>> + Send;
    /// Stops all actors.
    fn stop(self) -> impl Future<Output = Result<()>> + Send;
}

/// Measures a workload with new actors.
pub(crate) async fn measure<L: Library>(scenario: Scenario, operations: u64) -> Result<Sample> {
    let mut library = L::start().await?;
    let sample = scenario::time(process::id(), operations, run(&mut library, scenario, operations)).await?;
    library.stop().await?;
    Ok(sample)
}

/// Returns the total of all actors.
async fn run<L: Library>(library: &mut L, scenario: Scenario, operations: u64) -> Result<u64> {
    match scenario {
        Scenario::Call => {
            for _ in 0..operations {
                library.call().await?;
            }
        }
        Scenario::Send => {
            for sent in 1..=operations {
                library.send().await?;
                if !L::HAS_BOUNDED_QUEUE && sent.is_multiple_of(SENDS_PER_WAIT) {
                    library.wait_for(sent).await?;
                }
            }
        }
        Scenario::Tell => library.start_chain(operations).await?,
        Scenario::Timer => {
            for turn in 0..operations.div_ceil(TIMERS_PER_TURN) {
                library.set_timers(TIMERS_PER_TURN.min(operations - turn * TIMERS_PER_TURN)).await?;
            }
        }
        Scenario::Start => {
            let mut total = 0;
            for number in 0..operations {
                total += library.call_new(number).await?;
            }
            return Ok(total);
        }
    }
    library.wait_for(operations).await
}
