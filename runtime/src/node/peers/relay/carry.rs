//! The relay, which copies a session between two other nodes from one channel to another.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::BytesMut;
use qmesh_transport::{Channel, ChannelReader, ChannelWriter, NodeId};
use tokio::time::timeout;

use crate::{
    call::{Failure, Reason},
    events::MeshEvent,
    node::{
        NodeInner,
        peers::{
            accept,
            relay::{TOO_EARLY, usage::Permit},
        },
    },
    supervisor::Work,
    wire::{
        frame::{Frames, kind},
        framed,
        link::Link,
        messages::Relay,
    },
};

/// Maximum bytes copied at once. The next read waits for the write, so a slow receiver applies backpressure
/// to the sender.
const COPY_BYTES_MAX: usize = 64 * 1024;

/// The channel to the node that is dialled.
struct TargetChannel {
    link: Arc<Link>,
    channel: Channel,
    permit: Permit,
}

/// Reports the end of a relayed session when dropped.
struct RelayGuard {
    node: Arc<NodeInner>,
    from: String,
    to: String,
    _permit: Permit,
}

impl NodeInner {
    /// Handles a peer's request to relay a session to another node. An error is a protocol violation.
    pub(crate) async fn carry(
        self: &Arc<Self>,
        from: &Arc<Link>,
        request: Relay,
        frames: Frames,
        mut writer: ChannelWriter,
    ) -> Result<(), String> {
        let to =
            request.node.try_into().map(NodeId::from_bytes).map_err(|_bytes| "the request names no node")?;
        let reader = frames.into_reader().ok_or(TOO_EARLY)?;
        let dialler = self.peer(from.session().peer().id());
        let opened =
            timeout(self.config().limits.opening_timeout, self.open_to_target(dialler.id(), to)).await;
        let TargetChannel { link, channel, permit } =
            match opened.unwrap_or(Err("the peer accepts no more channels")) {
                Ok(target) => target,
                Err(why) => {
                    accept::refuse(self, &mut writer, &Failure::not_executed(Reason::Unavailable, why)).await;
                    return Ok(());
                }
            };
        let holds = [dialler.hold_session(from), self.peer(to).hold_session(&link)];
        let guard = RelayGuard::begin(self, [dialler.id(), to], permit);
        let work: Work = Box::pin(async move {
            let _holds = holds;
            tokio::join!(biased; guard.copy(reader, channel.writer), guard.copy(channel.reader, writer));
            Ok(())
        });
        // The sessions of other nodes depend on this work, so it continues during a stall.
        dialler.start_own_channel(from.executor(), Box::pin(qmesh_transport::schedule_session(work))).await
    }

    /// Opens a channel to the node `to`, for a session that the node `from` has requested.
    async fn open_to_target(&self, from: NodeId, to: NodeId) -> Result<TargetChannel, &'static str> {
        const NO_SESSION: &str = "the relay has no session with the peer";
        if !self.config().relay || self.is_draining() {
            return Err("the node does not relay");
        }
        let link = self.direct_link(to).filter(|_| from != to).ok_or(NO_SESSION)?;
        let Some(permit) = self.relay_usage.admit(from, self.config().limits.relayed_sessions) else {
            self.relay_usage.refused.fetch_add(1, Relaxed);
            let event = || MeshEvent::RelayFull { from: self.name_of(from), to: self.name_of(to) };
            self.events().emit_limited(&self.events().refused_peers, event);
            return Err("the relay is full");
        };
        let mut channel = link.session().open().await.map_err(|_ended| NO_SESSION)?;
        channel.writer.write_all(framed::encode(kind::RELAYED, &())).await.map_err(|_ended| NO_SESSION)?;
        Ok(TargetChannel { link, channel, permit })
    }
}

impl RelayGuard {
    fn begin(node: &Arc<NodeInner>, ends: [NodeId; 2], permit: Permit) -> Self {
        let [from, to] = ends.map(|id| node.name_of(id));
        let event = || MeshEvent::RelayStarted { from: from.clone(), to: to.clone() };
        node.events().emit_limited(&node.events().sessions, event);
        Self { node: Arc::clone(node), from, to, _permit: permit }
    }

    /// Copies one direction. On error, both halves are dropped and thereby reset, and the two nodes report
    /// the end of their session.
    async fn copy(&self, mut reader: ChannelReader, mut writer: ChannelWriter) {
        loop {
            let mut bytes = BytesMut::new();
            match reader.read(&mut bytes, COPY_BYTES_MAX).await {
                Ok(0) => return drop(writer.finish()),
                Ok(length) => self.node.relay_usage.bytes.fetch_add(length as u64, Relaxed),
                Err(_reset) => return,
            };
            if writer.write_all(bytes.freeze()).await.is_err() {
                return;
            }
        }
    }
}

// === impl RelayGuard ===

impl Drop for RelayGuard {
    fn drop(&mut self) {
        let events = self.node.events();
        events.emit_limited(&events.sessions, || MeshEvent::RelayEnded {
            from: self.from.clone(),
            to: self.to.clone(),
        });
    }
}
