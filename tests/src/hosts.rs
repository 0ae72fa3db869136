//! Three hosts of a mesh on one machine, each with an address and a network of its own.
//!
//! The hosts live in private namespaces for network, mounts and processes. The namespaces end with
//! the program, however it ends, and take every process, link, rule and file with them. A command
//! line asks host `a` for `clock.Clock`, which `b` and `c` serve. The command line and the watchers
//! of the directories have a network card of their own on the bridge, so they are never cut off.
//!
//! - `network`: the bridge, the hosts' namespaces, and the rules that cut links
//! - `host`: one `qmesh serve`
//! - `directory`: the history of a host's directory
//! - `callers`: calls without end, and their results
//! - `world`: all of these together
//! - `scenarios`: the faults, and what must hold

mod callers;
mod directory;
mod host;
mod network;
mod scenarios;
mod world;

use std::{os::unix::process::CommandExt as _, process::Command, time::Duration};

use anyhow::{Context as _, Error, Result};
use tokio::time::{sleep, timeout};

use crate::{Stalls, millis};

/// The argument that tells the program that it runs inside its namespaces.
pub const INSIDE: &str = "--inside";
/// How long all scenarios together may take.
const RUN_MAX: Duration = Duration::from_secs(150);
/// A pause of the machine of this length may end sessions, since their limit of silence is a
/// second, and it delays all that is timed.
const DISTURBANCE: Duration = Duration::from_millis(300);

/// Something did not hold while the machine paused, so the failure says nothing about the mesh.
#[derive(Debug, thiserror::Error)]
#[error("the machine paused for {0:?}: {1:#}")]
pub struct Disturbed(Duration, Error);

/// Replaces this process by the same program inside new namespaces. Returns only if that fails.
#[must_use]
pub fn enter() -> Error {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error.into(),
    };
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]);
    Error::new(unshare.arg(program).arg(INSIDE).exec()).context("unshare (util-linux) does not start")
}

/// Runs all scenarios, and prints their figures.
///
/// # Errors
/// The network cannot be set up, or something does not hold. The error is [`Disturbed`] if the
/// machine paused meanwhile. The namespaces end with the process in any case.
pub async fn run() -> Result<()> {
    tokio::select! {
        biased;
        stopped = tokio::signal::ctrl_c() => Err(stopped.err().map_or_else(|| Error::msg("interrupted"), Error::new)),
        ran = timeout(RUN_MAX, scenarios::run()) => ran.with_context(|| format!("not done within {RUN_MAX:?}")).flatten(),
    }
}

/// Runs a scenario. Turns its error into [`Disturbed`] if the machine paused meanwhile.
async fn unless_disturbed(what: &'static str, scenario: impl Future<Output = Result<()>>) -> Result<()> {
    let stalls = Stalls::watch();
    let ran = scenario.await.context(what);
    // After a pause, this task may wake before the one that measures it.
    sleep(millis(30)).await;
    let longest = stalls.longest();
    ran.map_err(|error| if longest < DISTURBANCE { error } else { Disturbed(longest, error).into() })
}
