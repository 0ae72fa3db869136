//! The start time and memory of a node, on an empty store and on a full one.

use std::{env, fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use qmesh::prelude::*;
use qmesh_durable_tests::services::CounterClient;
use tokio::{
    process::Command,
    task::JoinSet,
    time::{Instant, sleep},
};

const CALLERS: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn compare(count: usize, store: Option<&str>) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(env::current_exe()?.with_file_name("durable-node"));
    command.arg("--data-dir").arg(directory.path()).args(["--name", "server"]).kill_on_drop(true);
    command.args(store.iter().flat_map(|store| ["--state-store", store]));
    println!("| Stored entities | ms to the first response | Resident MiB |\n|---|---|---|");
    for (starts, stored) in [(1, 0), (2, count)] {
        let caller = Node::builder("caller").identity(Identity::dev(directory.path())?).start().await?;
        let (counters, start, mut server) =
            (caller.client::<CounterClient>(), Instant::now(), command.spawn()?);
        ensure!(counters.by_key("probe").add().timeout(TIMEOUT).await? == starts);
        let time = start.elapsed().as_millis();
        sleep(Duration::from_secs(5)).await;
        let status =
            fs::read_to_string(format!("/proc/{}/status", server.id().context("the node has exited")?))?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
        println!("| {stored} | {time} | {} |", kib.context("no VmRSS")?.parse::<u64>()? / 1024);
        let fill = |first| {
            let counters = counters.clone();
            async move {
                for key in (stored + first..count).step_by(CALLERS) {
                    counters.by_key(&key.to_string()).add_and_remind().timeout(TIMEOUT).await?;
                }
                anyhow::Ok(())
            }
        };
        (0..CALLERS)
            .map(fill)
            .collect::<JoinSet<_>>()
            .join_all()
            .await
            .into_iter()
            .collect::<Result<()>>()?;
        // The next start recovers from a crash.
        server.kill().await?;
        caller.shutdown().await;
    }
    Ok(())
}
