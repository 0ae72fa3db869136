//! Carries an upgraded connection, such as a WebSocket, as the bodies of its request and its response.

use std::future::ready;

use futures_util::{FutureExt as _, StreamExt as _};
use http_body::Frame;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use qmesh::NodeRef;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio_util::{io::ReaderStream, task::AbortOnDropHandle};

use crate::body::Body;

/// The size of the read buffer of an upgraded connection.
const READ_BYTES: usize = 16 << 10;

type Socket = TokioIo<Upgraded>;

/// Returns what the peer sends after the upgrade, and the writing half. `None` if the peer has disconnected.
pub(crate) async fn halves(upgrade: OnUpgrade) -> Option<(Body, WriteHalf<Socket>)> {
    let (reader, writer) = split(TokioIo::new(upgrade.await.ok()?));
    Some((read(reader), writer))
}

/// Peers often close with a reset. That ends the body like an EOF, since the protocol has its own framing.
fn read(reader: ReadHalf<Socket>) -> Body {
    let chunks = ReaderStream::with_capacity(reader, READ_BYTES);
    Body::of(chunks.filter_map(|chunk| ready(chunk.ok().map(|data| Ok(Frame::data(data))))))
}

/// Writes a body until it or the connection ends.
pub(crate) async fn write(body: Body, mut writer: WriteHalf<Socket>) {
    let mut frames = body.frames();
    while let Some(Ok(frame)) = frames.next().await {
        let data = frame.into_data().unwrap_or_default();
        if writer.write_all(&data).await.is_err() || writer.flush().await.is_err() {
            return;
        }
    }
    let _disconnected = writer.shutdown().await;
}

/// Joins a server's connection with `sent`, and returns what the server sends. The connection closes with that body.
pub(crate) fn join_server(node: NodeRef, upgrade: OnUpgrade, sent: Body) -> Body {
    let joining = async move {
        let Some((received, writer)) = halves(upgrade).await else { return Body::empty() };
        let writing = AbortOnDropHandle::new(node.spawn_named("http/upgrades", write(sent, writer)));
        Body::of(received.frames().inspect(move |_| {
            let _held = &writing;
        }))
    };
    Body::of(joining.map(Body::frames).flatten_stream())
}
