//! Runs a program in its own process group, and ends it with its descendants.

use std::{io, process::Stdio, time::Duration};

use tokio::process::{Child, Command};
#[cfg(unix)]
use {
    rustix::{
        io::Errno,
        process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid},
    },
    tokio::time::{sleep, timeout},
};

/// Time between SIGTERM and SIGKILL after a second signal, and for the processes that a crashed program leaves.
pub(crate) const ABORT_GRACE: Duration = Duration::from_secs(1);
/// The variables by which systemd addresses this process, and which a supervised program must not inherit.
pub(crate) const SYSTEMD_VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];
/// Interval of the checks whether a group still has a process.
#[cfg(unix)]
const GROUP_CHECK_EVERY: Duration = Duration::from_millis(10);
/// Maximum wait for killed processes to disappear. Zombies remain if the init process does not reap them.
#[cfg(unix)]
const KILLED_WAIT_MAX: Duration = Duration::from_secs(1);
/// Ends the group `$1` when its input closes. Unlike a second qmesh process, a shell survives
/// when all processes of that name are killed.
#[cfg(unix)]
const GUARD: &str =
    "trap '' HUP INT TERM; read end; kill -s TERM -- -$1 || exit; sleep 1; kill -s KILL -- -$1";
/// The creation flag that keeps Ctrl-C from a child.
#[cfg(windows)]
pub(crate) const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;

/// A program and its descendants. Ctrl-C in a terminal does not reach them.
pub(crate) struct ProcessGroup {
    pub(crate) leader: Child,
    #[cfg(unix)]
    id: Pid,
    #[cfg(unix)]
    guard: Option<Child>,
}

#[cfg(unix)]
impl ProcessGroup {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        let leader = command.process_group(0).kill_on_drop(true).spawn()?;
        let id = leader.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("a new child has an id");
        Ok(Self { leader, id, guard: None })
    }

    /// Makes the group end with this process, even if that is killed.
    pub(crate) fn guard(&mut self) -> io::Result<()> {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", GUARD, "guard", &self.id.as_raw_nonzero().to_string()])
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        self.guard = Some(shell.spawn()?);
        Ok(())
    }

    /// The children of this process that the group reaps itself.
    #[cfg(target_os = "linux")]
    pub(crate) fn children(&self) -> Vec<u32> {
        self.guard.iter().chain([&self.leader]).filter_map(Child::id).collect()
    }

    /// Sends SIGTERM to the group, and SIGKILL to what is left of it after `grace`. Cancel safe.
    pub(crate) async fn stop(&mut self, grace: Duration) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        // A paused process could not handle SIGTERM.
        self.signal(Signal::CONT)?;
        if let Ok(emptied) = timeout(grace, self.emptied()).await {
            emptied?;
        } else {
            tracing::warn!(target: "qmesh::cli", "the command still runs {grace:?} after SIGTERM: killing it");
            self.signal(Signal::KILL)?;
            timeout(KILLED_WAIT_MAX, self.emptied()).await.unwrap_or(Ok(()))?;
        }
        // The group's id is free now, and may soon belong to another program.
        if let Some(mut guard) = self.guard.take() {
            guard.kill().await?;
        }
        Ok(())
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        match kill_process_group(self.id, signal) {
            Err(Errno::SRCH) => Ok(()),
            // macOS reports this for a group of zombies.
            Err(Errno::PERM) if cfg!(target_os = "macos") => Ok(()),
            sent => Ok(sent?),
        }
    }

    async fn emptied(&mut self) -> io::Result<()> {
        self.leader.wait().await?;
        while test_kill_process_group(self.id).is_ok() {
            // As the init process of a container, this process inherits the leader's children.
            if !matches!(waitpgid(self.id, WaitOptions::NOHANG), Ok(Some(_))) {
                sleep(GROUP_CHECK_EVERY).await;
            }
        }
        Ok(())
    }
}

#[cfg(windows)]
impl ProcessGroup {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self { leader: command.creation_flags(CREATE_NEW_PROCESS_GROUP).kill_on_drop(true).spawn()? })
    }

    /// Kills the program and its descendants at once, since Windows has no SIGTERM.
    pub(crate) async fn stop(&mut self, _grace: Duration) -> io::Result<()> {
        let Some(id) = self.leader.id() else { return Ok(()) };
        let mut kill = Command::new("taskkill");
        let status = kill.args(["/T", "/F", "/PID", &id.to_string()]).stdout(Stdio::null()).status().await?;
        if !status.success() {
            tracing::warn!(target: "qmesh::cli", %status, "taskkill has failed, so the program's children may still run");
        }
        self.leader.kill().await
    }
}
