//! The rate of a workflow with three trivial steps. `dbos_runs.py` does the same with DBOS.

use std::time::Duration;

use anyhow::{Result, ensure};
use qmesh::{Node, Server};
use qmesh_store::Configured;
use qmesh_workflows::{Flow, RunState, RunsContract, Stop, Workflow};
use tokio::{task::JoinSet, time::Instant};

const CALLERS: usize = 64;
const THREE_STEPS: Workflow<u64, u64> = Workflow::new("bench.ThreeSteps");

pub(crate) fn server() -> Server<RunsContract, RunState> {
    THREE_STEPS.server(three_steps).durable(Configured)
}

async fn three_steps(flow: &mut Flow, mut value: u64) -> Result<u64, Stop> {
    for name in ["first", "second", "third"] {
        value = flow.step(name, move |_| async move { Ok::<_, Stop>(value + 1) }).await?;
    }
    Ok(value)
}

/// Returns the runs per second of closed-loop callers.
pub(crate) async fn rate(node: &Node, warm_up: Duration, measured: Duration) -> Result<f64> {
    // Waits for the server and its store.
    run(node, 0).await?;
    let (start, mut callers) = (Instant::now() + warm_up, JoinSet::new());
    for _ in 0..CALLERS {
        let node = node.clone();
        callers.spawn(async move {
            let mut count = 0_u32;
            while start.elapsed() < measured {
                run(&node, count.into()).await?;
                count += u32::from((start..start + measured).contains(&Instant::now()));
            }
            Ok(count)
        });
    }
    Ok(f64::from(callers.join_all().await.into_iter().sum::<Result<u32>>()?) / measured.as_secs_f64())
}

async fn run(node: &Node, input: u64) -> Result<()> {
    // Random like a UUID. Consecutive ids would share pages of the store.
    let id = format!("{:032x}", rand::random::<u128>());
    let output = THREE_STEPS.start(node, &id, &input).await?.result().await?;
    ensure!(output == input + 3, "run {id} made {output} of {input}");
    Ok(())
}
