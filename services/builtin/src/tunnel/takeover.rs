//! Lets a forwarded port also serve names that are not tunnels.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use qmesh::NodeRef;
use tokio::time::timeout;

use crate::tunnel::socket::{ReadBuffer, Socket, Stream};

/// Time to wait for the first bytes of a client that is refused. It has already waited for an exposer.
const FIRST_BYTES_WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum time for which a refused client's input is discarded. Closing with unread input would reset it.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(2);

/// Serves some connections of a port in place of a tunnel. See
/// [`Forwarding::listen_with`](crate::tunnel::Forwarding::listen_with).
pub trait Takeover: Send + Sync + 'static {
    /// Whether to take a connection to this name. While the connection waits for a tunnel, this is asked again
    /// after each change of the directory.
    fn wants(&self, name: &str) -> bool;

    /// Takes a connection, from which `received` was already read. The port no longer counts, limits or drains it.
    fn take(&self, name: &str, stream: Stream, received: Bytes);

    /// The reply to a client that has sent `received` to a name that no node serves. `None` resets it.
    fn refusal(&self, name: &str, received: &[u8]) -> Option<Vec<u8>>;
}

/// Resolves when the takeover wants the connections to this name.
pub(super) async fn wanted<'a>(
    takeover: Option<&'a dyn Takeover>,
    node: &NodeRef,
    name: &str,
) -> &'a dyn Takeover {
    let Some(takeover) = takeover else { return pending().await };
    let mut directory = node.directory().watch();
    while !takeover.wants(name) {
        directory.next().await;
    }
    takeover
}

/// Sends the takeover's refusal, if it has one.
pub(super) async fn refuse(takeover: &dyn Takeover, name: &str, socket: Socket) {
    let mut buffer = ReadBuffer::new();
    let Ok(Ok(Some(received))) = timeout(FIRST_BYTES_WAIT_MAX, socket.read(&mut buffer)).await else {
        return;
    };
    let Some(reply) = takeover.refusal(name, &received) else { return };
    let replying = async {
        socket.write_all(&reply).await?;
        socket.end_writing()?;
        while socket.read(&mut buffer).await?.is_some() {}
        std::io::Result::Ok(())
    };
    let _disconnected_or_late = timeout(DISCARD_TIME_MAX, replying).await;
    socket.finish();
}
