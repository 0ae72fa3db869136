//! Keeps the mesh busy after the run by replaying a sample of the calls.

use std::time::Duration;

use qmesh::Node;
use tokio::{task::JoinSet, time::interval};

use crate::words::CounterClient;

/// Number of batches to replay in a loop.
pub(crate) const SAMPLE_BATCHES: usize = 64;
/// The time between two calls.
const CALL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of calls in flight.
const CALLS_MAX: usize = 32;

/// Makes calls until cancelled. Their outcomes are visible in the console.
pub(crate) async fn call_forever(node: &Node, sample: &[Vec<String>]) -> ! {
    let client: CounterClient = node.client();
    let (mut ticks, mut calls) = (interval(CALL_INTERVAL), JoinSet::new());
    let mut batches = (0..).zip(sample.iter().cycle());
    loop {
        ticks.tick().await;
        while calls.try_join_next().is_some() {}
        if calls.len() < CALLS_MAX
            && let Some((batch, lines)) = batches.next()
        {
            let call = client.count(batch, lines.clone());
            calls.spawn(async move { drop(call.await) });
        }
    }
}
