//! A node in a separate process.

use std::{path::Path, process::Stdio};

use anyhow::{Context, Result, ensure};
use qmesh_test_support::process::Subprocess;
use tokio::process::Command;

/// The line that the process prints when its node is up.
const READY: &str = "ready";

/// The environment variable that selects what `qmesh-tests-node` does.
pub const ROLE: &str = "TEST_ROLE";

/// A process that serves [`work`](crate::work) and [`shapes`](crate::shapes), or calls
/// [`shapes`](crate::shapes). The process exits when this value is dropped or its standard input is closed.
#[derive(Debug)]
pub struct Process {
    child: Subprocess,
}

/// The transport between two processes.
#[derive(Clone, Copy, Debug)]
pub enum Over {
    /// QUIC on the loopback interface.
    Quic,
    /// TCP on the loopback interface.
    Tcp,
    /// A Unix socket.
    Unix,
}

impl Over {
    /// An address of this kind for the node `name` to listen on.
    #[must_use]
    pub fn address(self, data_dir: &Path, name: &str) -> String {
        match self {
            Self::Quic => "quic://127.0.0.1:0".to_owned(),
            Self::Tcp => "tcp://127.0.0.1:0".to_owned(),
            Self::Unix => format!("unix://{}/{name}.socket", data_dir.display()),
        }
    }
}

impl Process {
    /// Starts `binary` as the node `name` with a data directory, and waits until the node is up.
    ///
    /// # Errors
    /// Fails if the process exits or prints something unexpected.
    pub async fn start(binary: &str, data_dir: &Path, name: &str) -> Result<Self> {
        Self::run(Command::new(binary).arg(data_dir).arg(name), name).await
    }

    /// Like [`start`](Self::start), with a node that listens only on this transport.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn start_over(binary: &str, data_dir: &Path, name: &str, over: Over) -> Result<Self> {
        Self::run(Command::new(binary).arg(data_dir).args([name, &over.address(data_dir, name)]), name).await
    }

    /// Starts `binary` as the node `name`, which makes an endless call to a method of
    /// [`shapes`](crate::shapes). `shape` is the name of that method.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub async fn call(binary: &str, data_dir: &Path, name: &str, shape: &str, over: Over) -> Result<Self> {
        Self::run(Command::new(binary).arg(data_dir).args([name, shape, &over.address(data_dir, name)]), name)
            .await
    }

    async fn run(command: &mut Command, name: &str) -> Result<Self> {
        command.env(ROLE, "endpoint").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = Subprocess::start(command);
        let first_line = child.read_line().await;
        ensure!(first_line.as_deref() == Some(READY), "{name} printed {first_line:?} instead of `{READY}`");
        Ok(Self { child })
    }

    /// The resident memory of the process.
    ///
    /// # Errors
    /// Fails if the process has exited, or the operating system does not report its memory.
    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes_of(&self.child.id().to_string())
    }

    /// Kills the process (SIGKILL) and waits for its exit.
    pub async fn kill(self) {
        self.child.kill().await;
    }

    /// Closes the process's standard input, so that its node shuts down gracefully, and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the process exits with an error.
    pub async fn shut_down(self) -> Result<()> {
        let code = self.child.exited().await.code;
        ensure!(code == 0, "the process exited with code {code}");
        Ok(())
    }
}

/// The resident memory of this process.
///
/// # Errors
/// Fails if the operating system does not report it.
pub fn resident_bytes() -> Result<u64> {
    resident_bytes_of("self")
}

fn resident_bytes_of(process: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kilobytes: u64 = resident.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kilobytes * 1024)
}
