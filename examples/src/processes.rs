//! Runs the nodes of an example as child processes, and restarts those that are killed.

use std::{
    env,
    io::{self, Read as _},
    net::{SocketAddr, TcpListener},
    path::Path,
    process::{self, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use qmesh::Identity;

/// Runs this program with `--node NAME ADDRESS DIRECTORY` for each name.
///
/// # Errors
/// The address is not a free one on loopback, or a node has failed.
pub async fn supervise(names: &[&'static str], address: &str, directory: &str) -> Result<()> {
    // Bind early, to report a port in use right away and to resolve port 0 to a port that survives restarts.
    let address = TcpListener::bind(address).and_then(|listener| listener.local_addr());
    let address = address.context("cannot listen on this address; name another as the first argument")?;
    ensure!(address.ip().is_loopback(), "this example has no TLS and no tokens: use a loopback address");
    Identity::dev(Path::new(directory))?;
    try_join_all(names.iter().map(|name| keep_running(name, address, directory.to_owned()))).await.map(drop)
}

/// If the node exits with an error, the whole example stops.
#[expect(clippy::print_stdout, reason = "examples print their results")]
async fn keep_running(name: &'static str, address: SocketAddr, directory: String) -> Result<()> {
    let (failed, failure) = tokio::sync::oneshot::channel();
    let run = move || loop {
        let mut command = process::Command::new(env::current_exe()?);
        let mut child =
            command.args(["--node", name, &address.to_string(), &directory]).stdin(Stdio::piped()).spawn()?;
        // Hold the pipe open, because the child exits when the pipe closes. `wait` would close the pipe if it
        // were left in `child`.
        let _stdin_pipe = child.stdin.take();
        let status = child.wait()?;
        ensure!(status.code() != Some(1), "{name} has failed");
        println!("{name} has died ({status}), and starts again in a second");
        thread::sleep(Duration::from_secs(1));
    };
    thread::spawn(move || failed.send(run()));
    failure.await?
}

/// Makes a node's process exit when its parent does, even if that is killed.
pub fn exit_with_parent() {
    thread::spawn(|| {
        drop(io::stdin().read_to_end(&mut Vec::new()));
        process::exit(0)
    });
}
