//! An interactive member. It sends each line of standard input, and prints the other members' lines.

use std::process;

use anyhow::{Context as _, Result};
use qmesh::{prelude::*, stream};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::room::{Heard, RoomClient};

/// Joins the room and chats until standard input ends or the room closes.
pub(crate) async fn join(name: &str, directory: &str) -> Result<()> {
    let node = Node::builder(name).identity(Identity::dev(directory)?).start().await?;
    let (outgoing, said) = stream(1);
    let joined = node.client::<RoomClient>().join(name, said).await;
    let mut heard = joined.context("no room is open: start one with `serve`")?;
    println!("{name} is in the room; Ctrl-D leaves it");
    let send_input = async {
        let mut input = BufReader::new(tokio::io::stdin()).lines();
        while let Some(text) = input.next_line().await? {
            if outgoing.send(text).await.is_err() {
                break;
            }
        }
        outgoing.finish();
        anyhow::Ok(())
    };
    let print_incoming = async {
        while let Some(heard) = heard.recv().await? {
            match heard {
                Heard::Said { who, text } => println!("{who}: {text}"),
                Heard::Missed(lines) => println!("({lines} lines were missed)"),
            }
        }
        anyhow::Ok(())
    };
    tokio::pin!(print_incoming);
    // The room finishes the incoming stream when the member leaves or the room closes.
    tokio::select! {
        sent = send_input => {
            sent?;
            print_incoming.await?;
        }
        printed = &mut print_incoming => {
            printed?;
            println!("the room is closed");
        }
    }
    node.shutdown().await;
    // A thread may still be blocked on standard input, which would keep the runtime from shutting down.
    process::exit(0);
}
