//! Rolls out a bad version and then a good one, each in its own process. The mesh aborts the first, and
//! promotes the second.

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod prices;

use std::{cell::Cell, env, time::Duration};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use qmesh::{
    Authority,
    policy::{CanaryState, CanaryStatus, Change, Policy},
    prelude::*,
};
use tokio::time::{sleep, timeout};

use crate::prices::{PricesClient, SERVICE};

/// Makes `version` the canary, and follows its rollout to the end. Its process starts meanwhile.
async fn roll_out(node: &Node, authority: &Authority, version: &str) -> Result<CanaryStatus> {
    // `qmesh policy apply FILE` does the same. The default of `hold` is two minutes.
    let file = format!(
        "[service.\"{SERVICE}\"]\ncanary = {{ version = \"{version}\", hold = \"3s\", tolerance = 2 }}"
    );
    node.change_policy(authority, &Change::Apply(Policy::parse(&file)?)).await?;
    let mut printed = None;
    loop {
        // `qmesh canary status --wait` does the same.
        let canary = node.policy_status().await.canaries.remove(0);
        if printed.replace(canary.percent) != Some(canary.percent) {
            println!("{version} is {} at {}%", canary.state, canary.percent);
        }
        if matches!(canary.state, CanaryState::Promoted | CanaryState::Aborted) {
            println!("  {}\n  canary: {}\n  stable: {}", canary.why, canary.canary, canary.stable);
            return Ok(canary);
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    if let [version, directory] = &env::args().skip(1).collect::<Vec<_>>()[..] {
        return prices::serve(version, directory).await;
    }
    let directory = tempfile::tempdir()?;
    let node = Node::builder("shop").identity(Identity::dev(directory.path())?).start().await?;
    let authority = Authority::open(&directory.path().join("authority"))?;
    let _stable = prices::start(&node, "1.0", directory.path()).await?;

    let (client, calls, failures) = (node.client::<PricesClient>(), Cell::new(0_u32), Cell::new(0_u32));
    let customer = async |_| loop {
        let has_failed = client.quote().await.is_err();
        calls.update(|calls| calls + 1);
        failures.update(|failures| failures + u32::from(has_failed));
    };
    let rollouts = async {
        for (version, expected) in
            [(prices::BAD_VERSION, CanaryState::Aborted), ("1.2", CanaryState::Promoted)]
        {
            let (instance, end) = tokio::try_join!(
                prices::start(&node, version, directory.path()),
                roll_out(&node, &authority, version)
            )?;
            ensure!(end.state == expected, "{version} was {}: {}", end.state, end.why);
            instance.stop().await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = timeout(Duration::from_secs(300), rollouts) => ended??,
        _ = join_all((0..16).map(&customer)) => {}
    }
    println!("{} of {} calls failed", failures.get(), calls.get());
    ensure!(failures.get() * 200 < calls.get(), "0.5 % of the calls or more failed");
    node.shutdown().await;
    Ok(())
}
