//! A node in a process of its own. Its arguments are
//! `<data directory> <name> [<shape>] [long-timeouts] [<address>]`.
//!
//! The node serves `tests.Work` and `tests.Shapes`. If `<shape>` names a method of `tests.Shapes`, the node
//! serves nothing and makes an endless call to that method. It uses the local preset; with `long-timeouts`,
//! its sessions survive pauses of the machine. With an address, it listens only there. The process prints
//! `ready` when the node is up, and shuts down when its standard input is closed. For each line of input, it
//! prints its longest pause since the previous line, in microseconds.

use anyhow::{Context, Result, bail};
use qmesh::{prelude::*, stream};
use qmesh_tests::{
    LONG_TIMEOUTS, Stalls, TestMesh,
    shapes::{self, ShapesClient, Witness},
    work,
};
use tokio::io::{AsyncBufReadExt as _, BufReader, stdin};

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (data_dir, name) =
        arguments.next().zip(arguments.next()).context("expected a data directory and a name")?;
    let mut builder = Node::builder(name).identity(Identity::dev(data_dir)?).config(Config::local());
    let mut shape = None;
    for word in arguments {
        match word.as_str() {
            LONG_TIMEOUTS => builder = builder.config(TestMesh::quic_config()),
            address if address.contains(':') => builder = builder.listen(address.parse()?),
            _ => shape = Some(word),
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
        ended = report_pauses() => ended?,
    }
    node.shutdown().await;
    Ok(())
}

/// Prints the longest pause for each line of input, and returns when the input ends.
#[expect(clippy::print_stdout, reason = "the test waits for these lines")]
async fn report_pauses() -> Result<()> {
    let (mut lines, mut stalls) = (BufReader::new(stdin()).lines(), Stalls::watch());
    while lines.next_line().await?.is_some() {
        println!("{}", stalls.longest().as_micros());
        stalls = Stalls::watch();
    }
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

#[expect(clippy::print_stdout, reason = "the test waits for this line")]
fn announce() {
    println!("ready");
}
