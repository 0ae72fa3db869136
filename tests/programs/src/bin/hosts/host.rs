//! One host: its network, and the `qmesh serve` that runs in it.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::network::{Network, run_tool};

/// The port of every node.
pub(super) const PORT: u16 = 4433;
/// Where each host sees its data directory.
const DATA_DIR: &str = "/mnt";
/// How long a node may take to start or to shut down.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A host and its running node.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) network: Network,
    serve_args: ServeArgs,
    process: Child,
}

/// The arguments of a node, the same for each start.
#[derive(Debug)]
pub(super) struct ServeArgs {
    /// The binary `qmesh`.
    pub(super) qmesh: PathBuf,
    pub(super) service: &'static str,
    pub(super) seeds: Vec<String>,
    /// Contains the node's certificate, key and data directory.
    pub(super) folder: PathBuf,
}

// === impl Host ===

impl Host {
    /// Starts a node in `network`.
    pub(super) async fn start(network: Network, serve_args: ServeArgs) -> Result<Self> {
        let process = serve_args.start(&network).await?;
        Ok(Self { network, serve_args, process })
    }

    pub(super) fn name(&self) -> &'static str {
        self.network.name
    }

    pub(super) fn url(&self) -> String {
        format!("quic://{}:{PORT}", self.network.address)
    }

    /// Shuts the node down and starts it again, at the host's current address.
    pub(super) async fn restart(&mut self) -> Result<()> {
        let id = self.process.id().context("the process has ended")?;
        run_tool(&format!("kill -TERM {id}"))?;
        let status =
            timeout(START_STOP_TIMEOUT, self.process.wait()).await.context("the node did not exit")??;
        ensure!(status.success(), "{} ended with {status}", self.name());
        self.process = self.serve_args.start(&self.network).await?;
        Ok(())
    }

    /// Kills the node (SIGKILL).
    pub(super) async fn kill(&mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }

    /// The last lines of the node's log.
    pub(super) fn log(&self) -> String {
        let log = fs::read_to_string(self.serve_args.log()).unwrap_or_else(|error| error.to_string());
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

// === impl ServeArgs ===

impl ServeArgs {
    async fn start(&self, network: &Network) -> Result<Child> {
        let (name, url) = (network.name, format!("quic://{}:{PORT}", network.address));
        // Like real hosts, each host has its own files at the same path. Otherwise the nodes would talk over
        // their Unix sockets.
        let data = self.folder.join("data");
        fs::create_dir_all(&data)?;
        let mount_and_exec = format!("mount --bind {} {DATA_DIR} && exec \"$@\"", data.display());
        let mut serve = Command::new("ip");
        serve.args(["netns", "exec", name, "unshare", "--mount", "sh", "-c", &mount_and_exec, "sh"]);
        serve.arg(&self.qmesh).args(["serve", self.service]);
        serve.args(["-o", "json", "--listen", &url]);
        for seed in &self.seeds {
            serve.args(["--seed", seed]);
        }
        serve.arg("--cert").arg(certificate(&self.folder, name)).args(["--data-dir", DATA_DIR]);
        let log = File::options().create(true).append(true).open(self.log())?;
        serve.env("RUST_LOG", "qmesh=info").stderr(log).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = serve.spawn()?;
        let stdout = process.stdout.take().context("the node's output is not piped")?;
        let mut lines = BufReader::new(stdout).lines();
        let first_line =
            timeout(START_STOP_TIMEOUT, lines.next_line()).await.context("the node did not start")??;
        let stderr_text = || fs::read_to_string(self.log()).unwrap_or_default();
        ensure!(
            first_line.is_some_and(|first_line| first_line.contains(&url)),
            "{name} failed to start: {}",
            stderr_text()
        );
        Ok(process)
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }
}

/// Where `qmesh ca issue` puts the certificate of `name`.
pub(super) fn certificate(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.pem"))
}
