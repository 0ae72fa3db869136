//! A shared editor, with a list of who is online and a live flag. It needs `npm`, to fetch Yjs.
//!
//! ```sh
//! cargo run --example editor [ADDRESS [DIRECTORY]]
//! ```
//!
//! The command starts two processes and restarts any that dies: a gateway, and a node that stores the data.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::{
    env, fs, future,
    path::Path,
    process::{self, Command},
};

use anyhow::{Context as _, Result, bail, ensure};
use qmesh::prelude::*;
use qmesh_examples::processes::{exit_with_parent, supervise};
use qmesh_gateway::{Callers, Gateway};
use qmesh_replicas::{Event, ReplicaService, Replicas};
use qmesh_store::Configured;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/editor");

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let (address, directory) = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--node", name, address, directory] => return run_node(name, address, Path::new(directory)).await,
        [] => ("127.0.0.1:8080", ".qmesh/editor"),
        [address] => (address, ".qmesh/editor"),
        [address, directory] => (address, directory),
        _ => bail!("usage: editor [ADDRESS [DIRECTORY]], by default 127.0.0.1:8080 and .qmesh/editor"),
    };
    Identity::dev(Path::new(directory))?;
    bundle(&Path::new(directory).join("page"))?;
    supervise(&["gateway", "store"], address, directory).await
}

/// Installs the page's packages into a directory, and bundles them with its script.
fn bundle(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    for file in ["package.json", "package-lock.json", "page/editor.js"].map(Path::new) {
        fs::copy(Path::new(SOURCES).join(file), directory.join(file.file_name().unwrap_or_default()))?;
    }
    let client = format!("--alias:@qmesh/client/replicas={SOURCES}/../../services/js/src/replicas.js");
    let build =
        ["exec", "--", "esbuild", "editor.js", "--bundle", "--format=esm", "--outfile=bundle.js", &client];
    for arguments in [&["ci", "--prefer-offline", "--no-audit", "--no-fund", "--ignore-scripts"][..], &build]
    {
        let npm = if cfg!(windows) { "npm.cmd" } else { "npm" };
        let status = Command::new(npm).args(arguments).current_dir(directory).status();
        ensure!(
            status.context("cannot run npm; install Node.js")?.success(),
            "npm {} has failed",
            arguments[0]
        );
    }
    Ok(())
}

async fn run_node(name: &str, address: &str, directory: &Path) -> Result<()> {
    exit_with_parent();
    let builder = Node::builder(name).identity(Identity::dev(directory)?);
    if name == "store" {
        let node = ReplicaService::new(Configured).serve(builder).start().await?;
        let mut flags = Replicas::new(&node).map::<bool>("flags").await?.watch();
        println!("store is process {0}. Try: kill -9 {0}", process::id());
        println!("Or try: qmesh map set flags large_text true --data-dir {}", directory.display());
        while let Some(event) = flags.next().await {
            if let Event::Put(flag) = event {
                println!("the flag {:?} is now {:?}", flag.key(), flag.value());
            }
        }
        return Ok(());
    }
    let node = builder.start().await?;
    let gateway = Gateway::new(Callers::new())
        .trust_loopback()
        .file("/", "text/html; charset=utf-8", include_str!("page/index.html"))
        .file("/style.css", "text/css; charset=utf-8", include_str!("page/style.css"))
        .file("/bundle.js", "text/javascript; charset=utf-8", fs::read(directory.join("page/bundle.js"))?);
    let _port = gateway.listen(&node, address.parse()?).await?;
    println!("gateway is process {}. Open http://{address} in two windows", process::id());
    future::pending().await
}
