//! The server side.

use std::sync::Arc;

use anyhow::Result;
use bytes::BytesMut;
use qmesh_bench_harness::{
    host::Host,
    load::{Counter, ItemsRequest},
};
use tokio::{io::AsyncRead, task::JoinSet};

use super::{
    Writer,
    frames::{self, Frames, ONE_WAY, ORDER},
    outbox::{self, Outbox},
};

/// Items are written once this many bytes are buffered.
const WRITE_BYTES: usize = 64 * 1024;
/// The id of an item. It has no meaning.
const ITEM: u32 = 0;

/// The task that handles a call.
#[derive(Clone, Copy, Debug)]
pub(in crate::systems) enum Handling {
    /// The task that reads the calls.
    InReader,
    /// A new task for each call.
    InTask,
}

/// Serves one stream until the client finishes it or closes the connection.
pub(in crate::systems) async fn serve(
    reader: impl AsyncRead + Unpin,
    writer: impl Writer,
    host: Host,
    handling: Handling,
) {
    let frames = Frames::new(reader);
    let result = match handling {
        Handling::InReader => handle_in_reader(frames, writer, host).await,
        Handling::InTask => handle_in_tasks(frames, writer).await,
    };
    if let Err(error) = result {
        eprintln!("a stream ended: {error:#}");
    }
}

async fn handle_in_reader<R>(mut frames: Frames<R>, mut writer: impl Writer, host: Host) -> Result<()>
where
    R: AsyncRead + Unpin,
{
    let mut counter: Option<Counter> = None;
    let mut replies = BytesMut::new();
    while frames.fill().await? {
        while let Some((id, payload)) = frames.next() {
            match id {
                ONE_WAY => counter.get_or_insert_with(|| host.counter()).handle(&payload).await,
                // `ORDER` is the frame id of a request for items.
                ORDER => return deliver(ItemsRequest::decode(&payload)?, writer).await,
                id => frames::put(&mut replies, id, &payload),
            }
        }
        if !replies.is_empty() {
            writer.write(outbox::take(&mut replies)).await?;
        }
    }
    Ok(())
}

/// Streams the items that the client requested.
async fn deliver(items_request: ItemsRequest, mut writer: impl Writer) -> Result<()> {
    let (mut flow, mut items) = (items_request.flow()?, BytesMut::new());
    while let Some(item) = flow.next() {
        frames::put(&mut items, ITEM, item);
        if items.len() >= WRITE_BYTES {
            writer.write(outbox::take(&mut items)).await?;
        }
    }
    writer.write(items.freeze()).await?;
    writer.finish().await
}

#[expect(clippy::disallowed_methods, reason = "this measures the least cost of a task for each call")]
async fn handle_in_tasks<R>(mut frames: Frames<R>, writer: impl Writer) -> Result<()>
where
    R: AsyncRead + Unpin,
{
    let replies = Arc::<Outbox>::default();
    let mut writing = JoinSet::new();
    writing.spawn({
        let replies = replies.clone();
        // Ignore a write error: the reader of the stream fails too, and reports the reason.
        async move { replies.write_to(writer).await.unwrap_or_default() }
    });
    while frames.fill().await? {
        while let Some((id, payload)) = frames.next() {
            let replies = replies.clone();
            tokio::spawn(async move {
                replies.push(id, &payload);
            });
        }
    }
    Ok(())
}
