//! A `nats-server` that chooses its own port.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};

/// Timeout and poll interval for the server to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running server. It is stopped on drop.
pub(super) struct Broker {
    pub(super) port: u16,
    /// The process id.
    pub(super) process: u32,
    _child: Child,
}

/// The ports file that the server writes.
#[derive(Deserialize)]
struct Ports {
    nats: Vec<String>,
}

// === impl Broker ===

impl Broker {
    /// Starts a server, and waits until it listens.
    pub(super) async fn start(folder: &Path) -> Result<Self> {
        let child = Command::new("nats-server")
            .args(["--addr", "127.0.0.1", "--port", "-1", "--ports_file_dir"])
            .arg(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start nats-server")?;
        let process = child.id().context("nats-server exited immediately")?;
        let file = folder.join(format!("nats-server_{process}.ports"));
        Ok(Self { port: port(&file).await?, process, _child: child })
    }
}

/// Waits until the server has written the file, and returns the port.
async fn port(file: &PathBuf) -> Result<u16> {
    let begin = Instant::now();
    loop {
        let ports = fs::read(file).ok().and_then(|text| serde_json::from_slice::<Ports>(&text).ok());
        if let Some(url) = ports.and_then(|ports| ports.nats.into_iter().next()) {
            let (_, port) = url.rsplit_once(':').context("a URL without a port")?;
            return Ok(port.parse()?);
        }
        ensure!(begin.elapsed() < START_TIMEOUT, "nats-server did not start listening in time");
        sleep(POLL_INTERVAL).await;
    }
}
