//! `qmesh mailbox receive --exec`: runs a command for a message, and settles the message (acknowledges,
//! rejects or fails it) according to the exit code.
//!
//! No part of a message is interpolated into the command line. The payload goes to standard input, and the
//! metadata into the environment.

use std::{
    io::ErrorKind,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::Context as _;
use qmesh_services::mailbox::{Ending, Envelope};
use qmesh_terminal::exit::Problem;
use tokio::{io::AsyncWriteExt as _, time::sleep};

use crate::{executable::shell, process_group::ProcessGroup};

/// The exit code that rejects a message: `EX_DATAERR` of `sysexits.h`.
const EXIT_REJECT: i32 = 65;
/// The exit codes of a shell that cannot run a command, or does not find it.
const EXIT_CANNOT_RUN: [i32; 2] = [126, 127];
/// Grace period between SIGTERM and SIGKILL.
const KILL_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Delay before a command's failure is recorded, in case this process is about to be signalled. A service
/// manager sends SIGTERM to both this process and the command, and the command may get it first.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);

/// A shell command.
pub(super) struct Exec {
    command: String,
    running: Option<ProcessGroup>,
    /// Whether the shell could not run the command for the last message.
    last_could_not_run: bool,
}

impl Exec {
    pub(super) const fn new(command: String) -> Self {
        Self { command, running: None, last_could_not_run: false }
    }

    /// Runs the command to completion. Returns the `Ending`, which says how to settle the message:
    /// acknowledge, reject or fail it.
    ///
    /// # Errors
    /// The command cannot be run, so that all further messages would fail too.
    ///
    /// # Cancel safety
    /// If cancelled, the command keeps running until [`stop`](Self::stop).
    pub(super) async fn run(
        &mut self,
        envelope: &Envelope,
        signer: Option<String>,
    ) -> anyhow::Result<Ending> {
        let mut command = shell(&self.command);
        for (name, value) in variables(envelope, signer)? {
            match value {
                // Environment variables cannot contain NUL.
                Some(value) => command.env(name, value.replace('\0', "\u{fffd}")),
                None => command.env_remove(name),
            };
        }
        let group = ProcessGroup::spawn(command.stdin(Stdio::piped()));
        let child = &mut self.running.insert(group.context("cannot start the shell for --exec")?).leader;
        let mut input = child.stdin.take().context("the command has no input")?;
        let feed = async move {
            match input.write_all(&envelope.payload).await {
                // A command need not read its input.
                Err(error) if error.kind() != ErrorKind::BrokenPipe => return error,
                _written => drop(input),
            }
            std::future::pending().await
        };
        let status = tokio::select! {
            biased;
            status = child.wait() => status.context("cannot get the command's exit status")?,
            error = feed => return Err(error).context("the payload cannot be written to the command"),
        };
        self.running = None;
        if !status.success() {
            sleep(SIGNAL_DELAY).await;
        }
        // Give up only if the shell cannot run the command twice in a row. A single bad payload can also
        // cause these exit codes, and such a message should exhaust its attempts instead of stopping every
        // worker.
        let could_not_run = status.code().is_some_and(|code| EXIT_CANNOT_RUN.contains(&code));
        if std::mem::replace(&mut self.last_could_not_run, could_not_run) && could_not_run {
            let problem = Problem::usage(format!("the shell cannot run the command of --exec: {status}"));
            return Err(problem
                .hint("the message stays in the mailbox; check the command's name and its permissions")
                .into());
        }
        Ok(settlement_for(status))
    }

    /// Terminates the running command and its descendants.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        let Some(mut group) = self.running.take() else { return Ok(()) };
        group.stop(KILL_GRACE_PERIOD).await.context("the command cannot be stopped")
    }
}

/// Rejects an empty command, which would acknowledge every message.
pub(super) fn parse_command(typed: &str) -> Result<String, &'static str> {
    if typed.trim().is_empty() { Err("write a command, for example ./worker") } else { Ok(typed.to_owned()) }
}

/// The environment variables for a message. A variable whose value is `None` is removed, so that the command
/// does not inherit it from this process.
fn variables(
    envelope: &Envelope,
    signer: Option<String>,
) -> anyhow::Result<[(&'static str, Option<String>); 10]> {
    let (traceparent, tracestate) = envelope.trace_parent().header_values();
    Ok([
        ("MESSAGE_ID", Some(envelope.id.clone())),
        ("MESSAGE_MAILBOX", Some(envelope.recipient.clone())),
        ("MESSAGE_SENDER", Some(envelope.sender.clone())),
        ("MESSAGE_SIGNER", signer),
        ("MESSAGE_ATTEMPTS", Some(envelope.attempts.to_string())),
        ("MESSAGE_KEY", envelope.key.clone()),
        ("MESSAGE_CONTENT_TYPE", envelope.content_type.clone()),
        ("MESSAGE_HEADERS", Some(serde_json::to_string(&envelope.headers)?)),
        ("TRACEPARENT", traceparent),
        ("TRACESTATE", tracestate),
    ])
}

fn settlement_for(status: ExitStatus) -> Ending {
    let why = format!("the command ended with {status}");
    match status.code() {
        Some(0) => Ending::Ack,
        Some(EXIT_REJECT) => Ending::Reject(why),
        _ => Ending::Fail(why),
    }
}
