//! A node that has a session with its parent over standard input and output. Its argument is a data
//! directory. It responds to a word with that word and the parent's name, and exits when the parent does.
//! The word `exit` makes it exit immediately.

use std::{env, process::exit};

use anyhow::{Context as _, Result};
use bytes::{Bytes, BytesMut};
use qmesh::Identity;
use qmesh_transport::{StdioEndpoint, StreamConfig};

#[tokio::main]
pub(crate) async fn main() -> Result<()> {
    let data_dir = env::args().nth(1).context("expected a data directory")?;
    let credentials = Identity::dev(data_dir)?.credentials("child")?;
    let endpoint = StdioEndpoint::of_parent(credentials, StreamConfig::default())?;
    // Checks that printing does not corrupt the session.
    println!("this goes to standard error");
    let parent =
        endpoint.listener().accept().await.context("the parent did not connect")?.handshake().await?;
    let mut channel = parent.accept().await?;
    let mut word = BytesMut::new();
    channel.reader.read(&mut word, 16).await?;
    if word == "exit" {
        exit(3);
    }
    let response = format!("{} from {}", String::from_utf8_lossy(&word), parent.peer().name());
    channel.writer.write_all(Bytes::from(response)).await?;
    channel.writer.finish()?;
    parent.closed().await;
    Ok(())
}
