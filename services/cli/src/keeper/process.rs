//! The `main` of a keeper.

use std::{
    env, io,
    process::{ExitCode, Stdio},
    time::Duration,
};

use anyhow::Context as _;
use qmesh_terminal::{
    exit,
    output::{self, OutputFormat},
};
use tokio::io::{AsyncReadExt as _, stdin};

#[cfg(target_os = "linux")]
use super::orphans;
use crate::{
    executable,
    process_group::{ABORT_GRACE, ProcessGroup},
    signals::Signals,
};

/// The argument that makes this program a keeper.
pub(super) const ARGUMENT: &str = "--keep";
/// Holds the shell line. As an argument, it would make `pkill -f PROGRAM` kill the keeper too.
pub(super) const LINE_VARIABLE: &str = "QMESH_KEEPER_LINE";
/// The name of the process, which must survive when all processes named `qmesh` are killed.
#[cfg(unix)]
pub(super) const NAME: &str = "keeper";

/// If this process was started as a keeper, runs it and returns its exit code.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    env::args_os().nth(1).filter(|argument| argument == ARGUMENT)?;
    let line = env::var(LINE_VARIABLE).ok()?;
    Some(run(&line).unwrap_or_else(|error| exit::report(&error, OutputFormat::Table)))
}

fn run(line: &str) -> anyhow::Result<ExitCode> {
    // This keeps Ctrl-C away. In the terminal's session, a program that asks for a password would be paused silently.
    #[cfg(unix)]
    rustix::process::setsid().context("cannot leave the terminal's session")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(keep(line));
    // A thread may still be reading the input.
    runtime.shutdown_background();
    outcome
}

async fn keep(line: &str) -> anyhow::Result<ExitCode> {
    // A service manager may signal all processes at once.
    let _ignored = Signals::listen()?;
    #[cfg(target_os = "linux")]
    if let Err(error) = orphans::adopt().and_then(|()| std::fs::write("/proc/self/comm", NAME)) {
        output::error_line(format!(
            "warning: processes that leave this program's group may outlive it: {error}"
        ));
    }
    let mut command = executable::shell(line);
    command.env_remove(LINE_VARIABLE).stdin(Stdio::piped()).stdout(io::stderr());
    let mut group = ProcessGroup::spawn(&mut command).context("cannot start the shell")?;
    // Some tools, such as `esbuild --watch`, exit when their input ends.
    let _input = group.leader.stdin.take();
    let outcome = supervise(&mut group).await;
    stop_all(&mut group, ABORT_GRACE).await.context("the program cannot be stopped")?;
    outcome
}

/// Returns when the program has exited or must be aborted.
async fn supervise(group: &mut ProcessGroup) -> anyhow::Result<ExitCode> {
    #[cfg(unix)]
    group.guard().context("cannot run /bin/sh")?;
    output::line(group.leader.id().unwrap_or_default().to_string())?;
    let mut input = stdin();
    let request = tokio::select! {
        biased;
        request = input.read_u8() => request,
        status = while_reaping(group, async |group| group.leader.wait().await) => {
            let status = status?;
            output::line(status.to_string())?;
            return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
    };
    if request.is_ok() {
        tokio::select! {
            biased;
            stopped = stop_all(group, Duration::MAX) => stopped?,
            _closed = input.read_u8() => {}
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Awaits `work`. A program that waits for a descendant's end would take its zombie for a running process.
#[cfg(target_os = "linux")]
async fn while_reaping<T>(
    group: &mut ProcessGroup,
    work: impl AsyncFnOnce(&mut ProcessGroup) -> io::Result<T>,
) -> io::Result<T> {
    let own = group.children();
    tokio::select! {
        biased;
        outcome = work(group) => outcome,
        Err(error) = orphans::reap(&own) => Err(error),
    }
}

#[cfg(not(target_os = "linux"))]
async fn while_reaping<T>(
    group: &mut ProcessGroup,
    work: impl AsyncFnOnce(&mut ProcessGroup) -> io::Result<T>,
) -> io::Result<T> {
    work(group).await
}

/// Stops the group first, since its drain may need a process outside it, such as `qmesh host`.
async fn stop_all(group: &mut ProcessGroup, grace: Duration) -> io::Result<()> {
    while_reaping(group, async |group| group.stop(grace).await).await?;
    #[cfg(target_os = "linux")]
    orphans::stop(grace).await?;
    Ok(())
}
