//! Three hosts of a mesh on one machine, each with its own address and network namespace.
//!
//! The hosts run in private network, mount and PID namespaces. When the program exits for any reason, the
//! namespaces are destroyed along with every process, link, rule and file in them. A CLI client calls
//! `clock.Clock` through host `a`; `b` and `c` serve it. The CLI client and the directory watchers have their
//! own interface on the bridge, so they are never partitioned.
//!
//! - `network`: the bridge, the hosts' namespaces, and the rules that partition them
//! - `host`: one `qmesh serve`
//! - `directory`: the history of a host's directory
//! - `callers`: continuous calls, and their results
//! - `world`: all of these together
//! - `scenarios`: the faults and the checks

mod callers;
mod directory;
mod host;
mod network;
mod scenarios;
mod world;

use std::time::Duration;

use anyhow::{Context as _, Error, Result, bail};
use tokio::time::timeout;

/// The argument that indicates that the program is running inside its namespaces.
const INSIDE: &str = "--inside";
/// Timeout for all scenarios together.
const RUN_TIMEOUT: Duration = Duration::from_secs(240);

const USAGE: &str = "\
Runs three hosts of a mesh in network namespaces, and prints how long they take to notice and to recover.

    hosts

It needs root, `ip` (iproute2), `nft` (nftables), `unshare` and `mount` (util-linux), and the binary `qmesh` in its own
folder: cargo build --workspace, then target/debug/hosts.";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => Err(enter()),
        [INSIDE] => run().await,
        _ => bail!("{USAGE}"),
    }
}

/// Re-executes this program inside new namespaces. Returns only if that fails.
#[cfg(target_os = "linux")]
fn enter() -> Error {
    use std::{os::unix::process::CommandExt as _, process::Command};

    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error.into(),
    };
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]);
    Error::new(unshare.arg(program).arg(INSIDE).exec()).context("unshare (util-linux) failed to start")
}

#[cfg(not(target_os = "linux"))]
fn enter() -> Error {
    Error::msg("network namespaces need Linux")
}

/// Runs all scenarios, and prints their figures.
///
/// # Errors
/// Fails if the network cannot be set up or a check fails. In any case, the namespaces are destroyed when the
/// process exits.
async fn run() -> Result<()> {
    tokio::select! {
        biased;
        stopped = tokio::signal::ctrl_c() => Err(stopped.err().map_or_else(|| Error::msg("interrupted"), Error::new)),
        result = timeout(RUN_TIMEOUT, scenarios::run()) => {
            result.with_context(|| format!("the scenarios did not finish within {RUN_TIMEOUT:?}")).flatten()
        }
    }
}
