//! Runs a third-party server as a child process.

use std::{
    fs::{self, File},
    path::Path,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use qmesh_bench_harness::usage::Process;
use tokio::{
    process::{Child, Command},
    time::sleep,
};

/// Interval for polling the log while the server starts.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A program on `PATH`.
#[derive(Debug)]
pub(crate) struct ServerProgram {
    pub(crate) name: &'static str,
    /// How to install it.
    pub(crate) install_hint: &'static str,
    /// The text that it logs once it is listening.
    pub(crate) ready_text: &'static str,
}

/// A running server. It is stopped on drop.
pub(crate) struct Server {
    /// A handle for reading the process's CPU time and memory use.
    pub(crate) usage: Process,
    /// The server's log output up to the point where it became ready.
    pub(crate) log: String,
    _process: Child,
}

impl ServerProgram {
    /// Returns the version that the program reports. The error explains how to install the program.
    pub(crate) fn version(&self) -> Result<String> {
        let Self { name, install_hint, .. } = self;
        let output = std::process::Command::new(name).arg("--version").output().with_context(|| {
            format!(
                "{name} is not on PATH. Install it ({install_hint}), or name the other systems with --only"
            )
        })?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Starts the program in a directory, and waits until it is listening.
    pub(crate) async fn start(&self, folder: &Path, args: &[&str]) -> Result<Server> {
        let path = folder.join("log");
        let log = File::create(&path)?;
        let mut process = Command::new(self.name)
            .args(args)
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        let usage = Process::new(process.id().context("the server exited immediately")?)?;
        loop {
            let has_ended = process.try_wait()?.is_some();
            let log = fs::read_to_string(&path)?;
            ensure!(!has_ended, "{} has exited: {log}", self.name);
            if log.contains(self.ready_text) {
                return Ok(Server { usage, log, _process: process });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
