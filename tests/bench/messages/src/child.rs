//! A child process of this program. It reports to its parent, the driver, in JSON lines, and exits with the
//! driver.

use std::{
    env,
    io::{self, Write},
    path::PathBuf,
    process::{self, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use qmesh_bench_harness::usage::Process;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{ChildStdout, Command},
};

use crate::{block_on, mailbox, stores, topics};

/// The role of a child process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    Mailbox { system: String, folder: PathBuf },
    Subscribers { system: String, folder: PathBuf, load: topics::Load, port: u16 },
    Store { system: String, folder: PathBuf, load: stores::Load, time: Duration },
}

/// A running child. It is stopped on drop.
pub(crate) struct Child {
    /// A handle for reading the process's CPU time and memory use.
    pub(crate) usage: Process,
    lines: Lines<BufReader<ChildStdout>>,
    _process: tokio::process::Child,
}

/// Runs a child's role until its input is closed.
pub(crate) fn run_role(role: Role) -> Result<()> {
    thread::spawn(|| {
        let _closed = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(0)
    });
    match role {
        Role::Mailbox { system, folder } => block_on(mailbox::serve(&system, &folder)),
        Role::Subscribers { system, folder, load, port } => {
            block_on(topics::subscribe(&system, &folder, load, port))
        }
        Role::Store { system, folder, load, time } => {
            send_report(&stores::work(&system, &folder, load, time)?)
        }
    }
}

/// Sends a message to the driver.
pub(crate) fn send_report(what: &impl Serialize) -> Result<()> {
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(what)?)?)
}

// === impl Child ===

impl Child {
    pub(crate) fn start(role: &Role) -> Result<Self> {
        let mut process = Command::new(env::current_exe()?)
            .args(["--role", &serde_json::to_string(role)?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let lines =
            BufReader::new(process.stdout.take().context("the child process has no standard output")?)
                .lines();
        let usage = Process::new(process.id().context("the child process exited immediately")?)?;
        Ok(Self { usage, lines, _process: process })
    }

    /// Receives the next message that the child sent with [`send_report`].
    pub(crate) async fn receive_report<T: DeserializeOwned>(&mut self) -> Result<T> {
        let line =
            self.lines.next_line().await?.context("the child process has exited; see its error above")?;
        Ok(serde_json::from_str(&line)?)
    }
}
