//! The service, and the processes that serve its versions.

use std::{
    env,
    path::Path,
    process::Stdio,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Result, ensure};
use qmesh::{Code, Status, prelude::*};
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
};

pub(crate) const SERVICE: &str = "canary.Prices";
/// This version fails every fifth call.
pub(crate) const BAD_VERSION: &str = "1.1";

/// Quotes prices.
#[qmesh::service(name = "canary.Prices")]
pub trait Prices {
    /// Not idempotent, so no retry hides a failure.
    async fn quote(&self) -> Result<u32, Status>;
}

struct PriceList {
    is_bad: bool,
    calls: AtomicU32,
}

impl Prices for PriceList {
    async fn quote(&self) -> Result<u32, Status> {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let fails = self.is_bad && self.calls.fetch_add(1, Relaxed).is_multiple_of(5);
        if fails { Err(Status::new(Code::Internal, "a bug")) } else { Ok(99) }
    }
}

/// Serves one version until standard input is closed.
pub(crate) async fn serve(version: &str, directory: &str) -> Result<()> {
    let is_bad = version == BAD_VERSION;
    let server = PricesServer::new(move || PriceList { is_bad, calls: AtomicU32::new(0) }).version(version);
    let node = Node::builder(format!("prices-{version}")).identity(Identity::dev(Path::new(directory))?);
    let node = node.serve(server).start().await?;
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    node.shutdown().await;
    Ok(())
}

/// A process that serves one version. It also ends when this is dropped.
pub(crate) struct Instance(Child);

/// Starts a process, and waits until `node` has discovered it.
pub(crate) async fn start(node: &Node, version: &str, directory: &Path) -> Result<Instance> {
    let mut command = Command::new(env::current_exe()?);
    let child = command.arg(version).arg(directory).stdin(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut watch, name) = (node.directory().watch(), format!("prices-{version}"));
    while !node.directory().snapshot().endpoints(SERVICE).iter().any(|instance| instance.name == name) {
        watch.next().await;
    }
    Ok(Instance(child))
}

impl Instance {
    /// Closes the process's standard input, and waits for its exit.
    pub(crate) async fn stop(mut self) -> Result<()> {
        ensure!(self.0.wait().await?.success(), "an instance has failed");
        Ok(())
    }
}
