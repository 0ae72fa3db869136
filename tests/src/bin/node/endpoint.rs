//! A node in a process of its own. Its arguments are
//! `<data directory> <name> [<shape>] [<address>]`.
//!
//! The node serves `tests.Work` and `tests.Shapes`. If `<shape>` names a method of `tests.Shapes`, the node
//! serves nothing and makes an endless call to that method. With an address, it listens only there. The process
//! prints `ready` when the node is up, and shuts down when its standard input is closed.

use anyhow::{Context, Result, bail};
use qmesh::{prelude::*, stream};
use qmesh_tests::{
    shapes::{self, ShapesClient, Witness},
    work,
};
use tokio::io::{copy, sink, stdin};

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (data_dir, name) =
        arguments.next().zip(arguments.next()).context("expected a data directory and a name")?;
    let mut builder = Node::builder(name).identity(Identity::dev(data_dir)?);
    let mut shape = None;
    for word in arguments {
        if word.contains(':') {
            builder = builder.listen(word.parse()?);
        } else {
            shape = Some(word);
        }
    }
    if shape.is_none() {
        // The `Witness` records what the handlers observe. This process never reads it.
        builder = builder.serve(work::server()).serve(shapes::server(Witness::default()));
    }
    let node = builder.start().await?;
    announce();
    let calls = async {
        match &shape {
            Some(shape) => call(node.client(), shape).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        ended = calls => ended?,
        ended = end_of_input() => ended?,
    }
    node.shutdown().await;
    Ok(())
}

async fn end_of_input() -> Result<()> {
    copy(&mut stdin(), &mut sink()).await?;
    Ok(())
}

/// Calls the method of `tests.Shapes` that is named `shape`. Returns only if the call ends, which is an
/// error.
async fn call(shapes: ShapesClient, shape: &str) -> Result<()> {
    let (sender, outgoing) = stream(4);
    let sending = async {
        for number in 0.. {
            sender.send(number).await?;
        }
        Ok(())
    };
    match shape {
        "ask" => drop(shapes.ask().await?),
        // Two calls, so that the second is queued behind the first.
        "alter" => drop(tokio::try_join!(shapes.alter(1_u64), shapes.alter(2_u64))?),
        "tell" => {
            for number in 0_u64.. {
                shapes.tell(number).await?;
            }
        }
        "upload" => drop(tokio::try_join!(shapes.upload(outgoing), sending)?),
        "download" => {
            let mut incoming = shapes.download().await?;
            while incoming.recv().await?.is_some() {}
        }
        "both" => {
            let mut incoming = shapes.both(outgoing).await?;
            let listen = async {
                while incoming.recv().await?.is_some() {}
                Ok(())
            };
            tokio::try_join!(sending, listen)?;
        }
        other => bail!("no call has the shape `{other}`"),
    }
    bail!("the call of `{shape}` ended unexpectedly")
}

fn announce() {
    println!("ready");
}
