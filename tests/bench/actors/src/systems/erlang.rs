//! Runs `counter.escript` in a child process, and times its workloads from here.

use std::process::Stdio;

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

use crate::scenario::{self, SENDS_PER_WAIT, Sample, Scenario, TIMER_DELAY, TIMERS_PER_TURN};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/systems/counter.escript");

/// The running script. It is stopped on drop.
#[derive(Debug)]
pub(super) struct Erlang {
    process: Child,
    commands: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Erlang {
    pub(super) fn spawn() -> Result<Self> {
        let settings = [SENDS_PER_WAIT.into(), TIMERS_PER_TURN.into(), TIMER_DELAY.as_millis()];
        let mut process = Command::new("escript")
            .arg(SCRIPT)
            .args(settings.map(|setting| setting.to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run `escript`: install Erlang, or leave it out with `--only`")?;
        let commands = process.stdin.take().context("the script has no standard input")?;
        let replies = BufReader::new(process.stdout.take().context("the script has no standard output")?);
        Ok(Self { process, commands, replies: replies.lines() })
    }

    pub(super) async fn measure(&mut self, scenario: Scenario, operations: u64) -> Result<Sample> {
        self.run("prepare", 0).await?;
        let process = self.process.id().context("the script has exited")?;
        let sample = scenario::time(process, operations, self.run(scenario.name(), operations)).await?;
        self.run("stop", 0).await?;
        Ok(sample)
    }

    async fn run(&mut self, command: &str, operations: u64) -> Result<u64> {
        self.commands.write_all(format!("{command} {operations}\n").as_bytes()).await?;
        let reply = self.replies.next_line().await?.context("the script has exited")?;
        reply.parse().with_context(|| format!("the script printed `{reply}`"))
    }
}
