//! Keeps the mesh busy after the run by replaying a sample of the calls.

use std::{convert::Infallible, time::Duration};

use qmesh::Node;
use tokio::{task::JoinSet, time::interval};

use crate::demo::words::CounterClient;

/// How many batches are sent in turn.
pub(crate) const SAMPLE: usize = 64;
/// The time between two calls.
const PACE: Duration = Duration::from_millis(50);
/// Maximum number of calls in flight.
const CALLS_MAX: usize = 32;

/// Makes calls until cancelled. Their outcomes are visible in the console.
pub(crate) async fn keep_calling(node: &Node, sample: &[Vec<String>]) -> Infallible {
    let client: CounterClient = node.client();
    let (mut pace, mut calls) = (interval(PACE), JoinSet::new());
    let mut batches = (0..).zip(sample.iter().cycle());
    loop {
        pace.tick().await;
        while calls.try_join_next().is_some() {}
        if calls.len() < CALLS_MAX
            && let Some((batch, lines)) = batches.next()
        {
            let call = client.count(batch, lines.clone());
            calls.spawn(async move { drop(call.await) });
        }
    }
}
