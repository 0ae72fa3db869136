//! Carries gossip over sessions. Each direction has one channel, opened by its writer and prioritized over
//! calls and streams.

use std::{
    future::ready,
    pin::pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll},
};

use bytes::Bytes;
use qmesh_discovery::{Carrier, Compressor, Decompressor, GossipStopped, Rejection};
use qmesh_transport::{Channel, NodeId, ResetCode};
use tokio::time::{Instant, timeout_at};

use crate::{
    events::{self, MeshEvent},
    node::{NodeInner, peers::arrivals},
    task::Panic,
    wire::{
        frame::{FrameError, Frames, RawFrame, kind},
        framed,
        link::Link,
        priority,
    },
};

/// The transport for gossip: sends a message on the peer's session, or drops it if there is none.
#[derive(Debug, Default)]
pub(crate) struct GossipCarrier(OnceLock<Weak<NodeInner>>);

impl GossipCarrier {
    fn node(&self) -> Option<Arc<NodeInner>> {
        self.0.get()?.upgrade()
    }

    pub(crate) fn connect(&self, node: &Arc<NodeInner>) {
        // `set` cannot fail, because the builder calls this only once.
        drop(self.0.set(Arc::downgrade(node)));
    }
}

impl Carrier for GossipCarrier {
    fn send(&self, to: NodeId, message: Bytes) {
        let Some(node) = self.node() else { return };
        let peer = node.peer(to);
        match peer.current() {
            Some(link) => link.gossip.put(message),
            // Do not dial just for gossip. The peer gets the message from the nodes that have a session with
            // the peer.
            None if !peer.is_persistent() && node.snapshot().node(to).is_some() => {}
            None => peer.request_session(&node),
        }
    }

    fn send_to_any(&self, preferred: NodeId, message: Bytes) {
        let Some(node) = self.node() else { return };
        let any = || {
            let links = node.links();
            links.get(node.random().below(links.len())).cloned()
        };
        match node.known_peer(preferred).and_then(|peer| peer.current()).or_else(any) {
            Some(link) => link.gossip.put(message),
            None => self.send(preferred, message),
        }
    }

    fn reaches(&self, peer: NodeId) -> bool {
        self.node().and_then(|node| node.known_peer(peer)).is_some_and(|peer| peer.is_connected())
    }

    fn dial(&self, peer: NodeId) {
        if let Some(node) = self.node().filter(|node| !node.is_draining()) {
            node.peer(peer).request_session(&node);
        }
    }

    #[cfg(feature = "testing")]
    fn is_simulated(&self) -> bool {
        self.node().is_some_and(|node| node.process.is_simulated())
    }

    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.node().map_or(Poll::Ready(()), |node| pin!(node.process.run(ready(()))).poll(cx))
    }

    fn rejected(&self, from: NodeId, reason: Rejection) {
        let Some(node) = self.node() else { return };
        let event = || MeshEvent::RecordRejected { from: node.name_of(from), reason: label(reason) };
        node.events().emit_limited(&node.events().rejected_records, event);
    }
}

/// The reason for a rejection, as the label of a metric.
pub(crate) fn label(reason: Rejection) -> String {
    reason.to_string().replace(' ', "_")
}

/// Writes gossip to a peer until the session ends. Returns why it ended.
pub(crate) async fn write(link: &Link) -> String {
    let Channel { reader: _reader, mut writer, .. } = match link.session().open().await {
        Ok(channel) => channel,
        Err(closed) => return closed.to_string(),
    };
    writer.set_priority(priority::GOSSIP);
    let mut compressor = Compressor::default();
    loop {
        let message = match compressor.reset_at() {
            Some(reset_at) => timeout_at(reset_at, link.gossip.take()).await.ok(),
            None => Some(link.gossip.take().await),
        };
        // Compress only now: a message that was replaced while it waited must not enter the history.
        let payload = match message {
            Some(message) => compressor.compress(message, Instant::now()),
            None => compressor.reset(),
        };
        if let Err(error) = writer.write_all(framed::raw(kind::GOSSIP, &payload)).await {
            return error.to_string();
        }
    }
}

/// Reads gossip from a peer until the channel ends.
pub(crate) async fn read(
    node: Arc<NodeInner>,
    peer: NodeId,
    first: Bytes,
    mut frames: Frames,
) -> Result<(), String> {
    let broken = |error: FrameError| {
        if !matches!(error, FrameError::Read(_)) {
            node.counters().broken_channels.increment();
        }
        error.to_string()
    };
    let mut decompressor = Decompressor::default();
    let mut receive = |payload, frames: &mut Frames| {
        let message = decompressor.decompress(payload).map_err(|rejection| {
            frames.stop(ResetCode::PROTOCOL);
            node.counters().broken_channels.increment();
            format!("compressed gossip is invalid: {rejection}")
        })?;
        if let Some(message) = message {
            node.gopher_map().received(peer, message);
        }
        Ok::<_, String>(())
    };
    receive(first, &mut frames)?;
    while let Some(mut chunk) = frames.next().await.map_err(broken)? {
        while let Some(RawFrame { kind, payload }) = chunk.next() {
            if kind != kind::GOSSIP {
                frames.stop(ResetCode::PROTOCOL);
                return Err(broken(FrameError::Unexpected(kind)));
            }
            receive(chunk.bytes.slice(payload), &mut frames)?;
        }
        frames.free_buffer();
    }
    Ok(())
}

/// Restarts the gossip component (`GopherMap`) whenever it stops, until it stops gracefully (`InOrder`)
/// because the node leaves.
pub(crate) async fn supervise(node: Arc<NodeInner>) -> Result<(), String> {
    loop {
        let stopped = tokio::select! {
            biased;
            never = arrivals::report(&node) => match never {},
            stopped = node.gopher_map().stopped() => stopped,
        };
        match stopped {
            GossipStopped::InOrder => return Ok(()),
            why => {
                let cause = match why {
                    GossipStopped::Superseded { .. } => {
                        format!("{why}; the clock went back, or another process uses its key")
                    }
                    _ => why.to_string(),
                };
                node.events().emit(MeshEvent::GossipRestarted { why: events::why(cause) });
                node.gopher_map().restart().await.map_err(|error| error.to_string())?;
                if let Some(message) = node.gopher_map().take_panic() {
                    node.tree().panics.record("node/gossip", &Panic::of(&message));
                }
                if !matches!(why, GossipStopped::Superseded { .. }) {
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            }
        }
    }
}
