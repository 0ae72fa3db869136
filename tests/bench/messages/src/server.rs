//! A server that others wrote, as a process of its own.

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

/// How often the log is read while the server starts.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A program on `PATH`.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) name: &'static str,
    /// How to install it.
    pub(crate) source: &'static str,
    /// What its log says once it listens.
    pub(crate) ready: &'static str,
}

/// A running server. It ends when this value is dropped.
pub(crate) struct Server {
    pub(crate) usage: Process,
    /// What the server wrote until it was ready.
    pub(crate) log: String,
    _process: Child,
}

impl Program {
    /// What the program says of its version. The error says how to get the program.
    pub(crate) fn version(&self) -> Result<String> {
        let Self { name, source, .. } = self;
        let output = std::process::Command::new(name).arg("--version").output().with_context(|| {
            format!("{name} is not on PATH. Install it ({source}), or name the other systems with --only")
        })?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Starts the program in a folder, and waits until it listens.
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
        let usage = Process::new(process.id().context("the server ended at once")?)?;
        loop {
            let has_ended = process.try_wait()?.is_some();
            let log = fs::read_to_string(&path)?;
            ensure!(!has_ended, "{} has ended: {log}", self.name);
            if log.contains(self.ready) {
                return Ok(Server { usage, log, _process: process });
            }
            sleep(LOOK_EVERY).await;
        }
    }
}
