//! A program that does its own work alongside its node. The `[gateway]` table of its
//! settings determines how the work ends.

use std::{future::pending, process::ExitCode, time::Duration};

use qmesh::Config;
use qmesh_tests::work::WorkClient;
use serde::Deserialize;

/// The settings of this program.
#[derive(Debug, Deserialize)]
struct GatewaySettings {
    /// The line that the program prints once its node has started.
    greeting: String,
    /// When and how the work ends.
    ends: Ends,
    /// The duration of the call that the work makes during shutdown, with `Ends::Asked`.
    #[serde(default)]
    last_call: Duration,
    /// How long a drain may take.
    drain: Option<Duration>,
}

/// When the work ends.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Ends {
    /// Immediately.
    Now,
    /// Immediately, with an error.
    Failing,
    /// When the program is asked to shut down. The work makes one more call first.
    Asked,
    /// Never.
    Never,
}

pub(crate) fn main() -> ExitCode {
    qmesh::run_with(async |program| {
        let gateway: GatewaySettings = program.settings("gateway")?;
        let drain =
            |config: &mut Config| config.drain_timeout = gateway.drain.unwrap_or(config.drain_timeout);
        let node = program.start(|node| node.configure(drain)).await?;
        println!("{}", gateway.greeting);
        match gateway.ends {
            Ends::Now => {}
            Ends::Failing => return Err("the disk is full".into()),
            Ends::Asked => {
                program.draining().await;
                let millis = u64::try_from(gateway.last_call.as_millis())?;
                println!("{}", node.client::<WorkClient>().pause(millis).await?);
            }
            Ends::Never => pending().await,
        }
        Ok(())
    })
}
