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

use std::{env, future, path::Path, process};

use anyhow::{Result, bail};
use qmesh::prelude::*;
use qmesh_examples::processes::{exit_with_parent, supervise};

const NODES: &[&str] = &["gateway", "list-a", "list-b"];
const USAGE: &str = "usage: web [ADDRESS [DIRECTORY]], by default 127.0.0.1:8080 and .qmesh/web";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--node", name, address, directory] => run_node(name, address, Path::new(directory)).await,
        [] => supervise(NODES, "127.0.0.1:8080", ".qmesh/web").await,
        [address] => supervise(NODES, address, ".qmesh/web").await,
        [address, directory] => supervise(NODES, address, directory).await,
        _ => bail!(USAGE),
    }
}

async fn run_node(name: &str, address: &str, directory: &Path) -> Result<()> {
    exit_with_parent();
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
