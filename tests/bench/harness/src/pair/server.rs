//! The driver's handle to a server process: starts it, queries its counts, and stops it.

use std::{
    env,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
    time::timeout,
};

use crate::{
    args,
    host::Ready,
    load::Tally,
    scenarios::{Placement, Scenario},
    system::System,
    usage::{self, Process},
};

/// The time that a server has to exit before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A running server. It is stopped on drop.
pub(super) struct Server {
    pub(super) address: SocketAddr,
    /// The server process, followed by its helpers.
    pub(super) processes: Vec<Process>,
    child: Child,
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
}

// === impl Server ===

impl Server {
    /// Starts a server of a system, and waits until it listens.
    pub(super) async fn start<S: System>(
        scenario: &Scenario,
        certificates: &Path,
        index: usize,
        idle_services: usize,
    ) -> Result<Self> {
        let (index, idle) = (format!("--index={index}"), format!("--idle-services={idle_services}"));
        let certificates = format!("--certificates={}", certificates.display());
        let mut arguments = vec!["serve", S::NAME, scenario.id, &index, &idle, &certificates];
        let core = (scenario.placement == Placement::CoreEach).then(usage::server_core).transpose()?;
        let core = core.map(|core| format!("--core={core}"));
        arguments.extend(core.as_deref());
        let mut child = args::child(&env::current_exe()?, &arguments)?
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let requests = child.stdin.take().context("the server has no input")?;
        let mut responses = BufReader::new(child.stdout.take().context("the server has no output")?).lines();
        let id = child.id().context("the server exited immediately")?;
        let ready = responses.next_line().await?.context("the server exited before it was listening")?;
        let Ready { port, helpers } = serde_json::from_str(&ready)?;
        let processes = [id].into_iter().chain(helpers).map(Process::new).collect::<Result<_>>()?;
        Ok(Self { address: (Ipv4Addr::LOCALHOST, port).into(), processes, child, requests, responses })
    }

    /// The counts of all messages that have arrived so far.
    pub(super) async fn tally(&mut self) -> Result<Tally> {
        self.requests.write_all(b"tally\n").await?;
        let response = self.responses.next_line().await?.context("the server exited")?;
        Ok(serde_json::from_str(&response)?)
    }

    /// Stops the server by closing its input, so that it can stop its helpers.
    pub(super) async fn stop(self) -> Result<()> {
        let Self { mut child, requests, .. } = self;
        drop(requests);
        match timeout(EXIT_TIMEOUT, child.wait()).await {
            Ok(ended) => Ok(ended.map(drop)?),
            Err(_too_long) => Ok(child.kill().await?),
        }
    }
}
