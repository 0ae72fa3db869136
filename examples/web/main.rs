//! A list that several browsers edit and watch live, and that survives a crash of any of its nodes.
//!
//! ```sh
//! cargo run --example web [ADDRESS [DIRECTORY]]
//! ```
//!
//! The command starts three processes and restarts any that dies: a gateway, and two nodes for the list. One
//! node serves the list from a file. The other is a standby that waits for the file lock.

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod gateway;
pub mod list;
mod store;

use std::{
    env, future,
    io::{self, Read},
    path::Path,
    process::{self, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use qmesh::prelude::*;

const USAGE: &str = "usage: web [ADDRESS [DIRECTORY]], by default 127.0.0.1:8080 and .qmesh/web";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--node", name, address, directory] => run_node(name, address, Path::new(directory)).await,
        [] => supervise("127.0.0.1:8080", ".qmesh/web").await,
        [address] => supervise(address, ".qmesh/web").await,
        [address, directory] => supervise(address, directory).await,
        _ => bail!(USAGE),
    }
}

async fn supervise(address: &str, directory: &str) -> Result<()> {
    // Bind early, to report a port in use right away and to resolve port 0 to a port that survives restarts.
    let address = std::net::TcpListener::bind(address).and_then(|listener| listener.local_addr());
    let address = address.with_context(|| format!("cannot listen on this address\n{USAGE}"))?;
    ensure!(address.ip().is_loopback(), "this example has no TLS and no tokens: use a loopback address");
    Identity::dev(Path::new(directory))?;
    let supervise_node = |name| keep_running(name, address.to_string(), directory.to_owned());
    tokio::try_join!(supervise_node("gateway"), supervise_node("list-a"), supervise_node("list-b"))?;
    Ok(())
}

/// Runs a node in a child process, and restarts it when it is killed. If the node exits with an error, the
/// whole example stops.
async fn keep_running(name: &'static str, address: String, directory: String) -> Result<()> {
    let (failed, failure) = tokio::sync::oneshot::channel();
    let run = move || loop {
        let mut command = process::Command::new(env::current_exe()?);
        let mut child = command.args(["--node", name, &address, &directory]).stdin(Stdio::piped()).spawn()?;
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

async fn run_node(name: &str, address: &str, directory: &Path) -> Result<()> {
    // The pipe closes when the parent process exits, even if it is killed.
    thread::spawn(|| {
        drop(io::stdin().read_to_end(&mut Vec::new()));
        process::exit(0)
    });
    let builder = Node::builder(name).identity(Identity::dev(directory)?);
    if name == "gateway" {
        let node = builder.start().await?;
        let _port = gateway::listen(&node, address.parse()?).await?;
        println!("gateway is process {}. Open http://{address} in two windows", process::id());
        future::pending().await
    } else {
        let store = tokio::task::block_in_place(|| store::Store::lock_and_load(directory))?;
        let _node =
            builder.serve(list::ListServer::new(move || list::StoredList(store.clone()))).start().await?;
        println!("{name} serves the list. Try: kill -9 {}", process::id());
        future::pending().await
    }
}
