//! Tests that measure the resident memory of a process, which they read from `/proc`.

#![cfg(target_os = "linux")]

mod backpressure;
mod flat_out;
mod hostile;

use std::env;

use anyhow::{Result, ensure};
use tokio::{process::Command, sync::RwLock};

/// The environment variable that marks a process started by [`run_isolated`].
const ISOLATED: &str = "TEST_ISOLATED";

/// Keeps isolated tests from running alongside the others, whose floods would starve them of CPU time. An
/// isolated test takes the write lock, and the others take the read lock.
static MACHINE: RwLock<()> = RwLock::const_new(());

fn is_isolated() -> bool {
    env::var_os(ISOLATED).is_some()
}

/// Runs one test of this executable in a new process, whose heap no other test has used.
async fn run_isolated(test: &str) -> Result<()> {
    let _machine = MACHINE.write().await;
    let mut command = Command::new(env::current_exe()?);
    command.args(["--exact", test, "--include-ignored", "--nocapture"]).env(ISOLATED, "1").kill_on_drop(true);
    let output = command.output().await?;
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{stdout}{stderr}");
    ensure!(output.status.success(), "{test} failed: {}", output.status);
    ensure!(stdout.contains(" 1 passed;"), "there is no test named {test}");
    Ok(())
}
