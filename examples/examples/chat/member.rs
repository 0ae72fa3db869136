//! An interactive member. It sends each line of standard input, and prints the other members' lines.

use std::process;

use anyhow::{Context as _, Result};
use qmesh::{prelude::*, stream};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::room::{Heard, RoomClient};

/// Joins the room and chats until standard input ends or the room closes.
pub(crate) async fn join(name: &str, directory: &str) -> Result<()> {
    let node = Node::builder(name).identity(Identity::dev(directory)?).start().await?;
    let (say, said) = stream(1);
    let joined = node.client::<RoomClient>().join(name, said).await;
    let mut heard = joined.context("no room is open: `serve` opens one")?;
    println!("{name} is in the room; Ctrl-D leaves it");
    let talk = async {
        let mut typed = BufReader::new(tokio::io::stdin()).lines();
        while let Some(text) = typed.next_line().await? {
            if say.send(text).await.is_err() {
                break;
            }
        }
        say.finish();
        anyhow::Ok(())
    };
    let listen = async {
        while let Some(heard) = heard.recv().await? {
            match heard {
                Heard::Said { who, text } => println!("{who}: {text}"),
                Heard::Missed(lines) => println!("({lines} lines were missed)"),
            }
        }
        anyhow::Ok(())
    };
    tokio::pin!(listen);
    // The room finishes this stream when the member leaves or the room closes.
    tokio::select! {
        talked = talk => {
            talked?;
            listen.await?;
        }
        listened = &mut listen => {
            listened?;
            println!("the room is closed");
        }
    }
    node.shutdown().await;
    // A thread may still be blocked on standard input, which would keep the runtime from shutting down.
    process::exit(0);
}
