//! A chat between two processes. A member joins a room by passing a stream of its own lines, and receives a
//! stream of the other members' lines. A member that stops reading does not block the room, and later learns
//! how many lines it missed.
//!
//! To try it by hand, start the room and each member in separate terminals:
//!
//! ```sh
//! cargo run --example chat -- serve
//! cargo run --example chat -- join ada
//! ```

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod member;
mod room;

use std::{env, io, path::Path, process, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use qmesh::{prelude::*, stream};
use tokio::time::sleep;

use room::{Heard, Members, RoomClient, RoomServer};

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [] => run_demo().await,
        ["serve"] => serve(DATA_DIRECTORY).await,
        ["serve", directory] => serve(directory).await,
        ["join", name] => member::join(name, DATA_DIRECTORY).await,
        ["join", name, directory] => member::join(name, directory).await,
        _ => bail!("usage: chat [serve [DIRECTORY] | join NAME [DIRECTORY]]"),
    }
}

/// The shared data directory, which lets the room and its members discover each other.
const DATA_DIRECTORY: &str = ".qmesh";

async fn serve(directory: &str) -> Result<()> {
    let identity = Identity::dev(directory)?;
    let room =
        Node::builder("room").identity(identity).serve(RoomServer::new(Members::default)).start().await?;
    println!("the room is open; press Enter to close it");
    io::stdin().read_line(&mut String::new())?;
    room.shutdown().await;
    Ok(())
}

/// Starts the room in another process, and its members in this one.
async fn run_demo() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut room = process::Command::new(env::current_exe()?);
    let mut room = room.arg("serve").arg(directory.path()).stdin(process::Stdio::piped()).spawn()?;
    let result = run_members(directory.path()).await;
    drop(room.stdin.take());
    ensure!(room.wait()?.success(), "the room exits successfully");
    result
}

/// Three members join. One of them does not read.
async fn run_members(directory: &Path) -> Result<()> {
    let node = Node::builder("members").identity(Identity::dev(directory)?).start().await?;
    let room = node.client::<RoomClient>();
    let join = async |name: &str| -> Result<_> {
        let (outgoing, said) = stream(1);
        Ok((outgoing, room.join(name, said).await?))
    };
    let ((ada, mut to_ada), (grace, mut to_grace), (mute, mut to_mute)) =
        tokio::try_join!(join("ada"), join("grace"), join("mute"))?;

    grace.send("hello".to_owned()).await?;
    println!("ada hears {:?}", to_ada.recv().await?.context("ada's stream ended early")?);
    // Send long lines, so that they fill every buffer between the room and `mute`, the member that does not
    // read.
    for number in 0..600 {
        let text = format!("{number} {}", "la".repeat(8000));
        ada.send(text.clone()).await?;
        let heard = to_grace.recv().await?.context("grace's stream ended early")?;
        ensure!(heard == Heard::Said { who: "ada".to_owned(), text }, "grace hears every line");
    }
    println!("grace heard 600 lines from ada, while mute read none");

    let catch_up = async {
        let mut heard = 0;
        loop {
            match to_mute.recv().await?.context("mute's stream ended early")? {
                Heard::Said { .. } => heard += 1,
                Heard::Missed(missed) => return anyhow::Ok((heard, missed)),
            }
        }
    };
    // The room reports the gap to `mute` just before the next line that fits in its buffer.
    let keep_sending = async {
        while ada.send("and on".to_owned()).await.is_ok() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let (heard, missed) = tokio::select! {
        caught_up = catch_up => caught_up?,
        () = keep_sending => bail!("the room is closed"),
    };
    println!("mute reads again: {heard} lines were buffered for it, and it missed {missed}");
    ensure!(missed > 0 && heard + missed >= 601, "lines were lost: {heard} received, {missed} missed");

    for sender in [ada, grace, mute] {
        sender.finish();
    }
    while to_ada.recv().await?.is_some() {}
    node.shutdown().await;
    Ok(())
}
