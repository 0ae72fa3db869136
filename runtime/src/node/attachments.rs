//! Attachments: streams of bytes that accompany a plain call or its reply.
//!
//! The sending node holds the stream under a secret token, which travels as metadata. The other node fetches the
//! stream on a channel of its own. That is no call, so rules, limits and a drain do not apply a second time.

pub(super) mod table;

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use qmesh_transport::{Channel, ChannelWriter, NodeId};
use tokio::time::{Instant, timeout_at};

use self::table::gone;
use crate::{
    call::{Failure, Outcome, Reason, stream::Receiver},
    limit::Limit,
    node::NodeInner,
    random,
    supervisor::Work,
    task,
    wire::{
        FRAME_OVERHEAD,
        channel_end::connection_lost,
        frame::{self, Chunk, Frames, kind},
        items::{self, Throttle, verbatim},
        link::Link,
        pipe,
    },
};

/// The key of the metadata entry, and of the response header, that holds the token.
pub(crate) const TOKEN_KEY: &str = "qmesh-attachment";
/// Time in which the attachment of a reply must be fetched. After it, the stream is dropped.
pub(crate) const FETCH_WAIT_MAX: Duration = Duration::from_secs(10);

/// Withdraws an attachment when dropped, unless it was fetched.
pub(crate) struct Offer {
    node: Arc<NodeInner>,
    pub(crate) token: String,
}

impl NodeInner {
    pub(crate) fn offer(self: &Arc<Self>, items: Receiver<Bytes>, cut: BoxFuture<'static, Failure>) -> Offer {
        let token = format!("{}/{:032x}", self.id(), random::secret());
        let items = verbatim::outgoing(items, self.config().limits.message_bytes_max);
        self.attachments.0.lock().insert(token.clone(), (items, cut));
        Offer { node: Arc::clone(self), token }
    }

    /// Fetches an attachment. An unknown token yields an aborted stream.
    pub(crate) async fn fetch(self: Arc<Self>, token: String) -> Result<Receiver<Bytes>, Failure> {
        let holder =
            token.split_once('/').and_then(|(node, _)| node.parse::<NodeId>().ok()).ok_or_else(gone)?;
        let (incoming, receiver) = verbatim::incoming(Reason::BadReply);
        if holder == self.id() {
            let (items, cut) = self.attachments.take(&token);
            task::spawn_in(self.tasks(), pipe::pass(items, incoming, cut));
            return Ok(receiver);
        }
        let (peer, deadline) = (self.known_peer(holder).ok_or_else(gone)?, Instant::now() + FETCH_WAIT_MAX);
        let link = peer.link(&self, deadline).await.map_err(|why| why.with_outcome(Outcome::Unknown))?;
        let session = peer.hold_session(&link);
        let opened = timeout_at(deadline, link.session().open()).await.map_err(connection_lost)?;
        let Channel { id, reader, mut writer } = opened.map_err(connection_lost)?;
        let mut frames = Frames::new(reader, self.config().limits.message_bytes_max + FRAME_OVERHEAD);
        frames.set_shared_memory(link.large_answers(&self.config().limits));
        frames.credit = Some(link.credit.channel(id));
        let work = async move {
            let (_session, header) = (session, frame::header(kind::FETCH, token.len()));
            // If the session has closed, the reading side reports that.
            if writer.write_all([&header, token.as_bytes()].concat().into()).await.is_ok() {
                drop(writer.finish());
            }
            let receiving = items::receive(Chunk::default(), &mut frames, incoming, pending());
            self.drain().watch(receiving).await.map_err(|error| error.to_string())
        };
        peer.start_channel(link.executor(), Box::pin(work)).await.map_err(connection_lost)?;
        Ok(receiver)
    }

    /// Sends the attachment that a peer fetches.
    pub(super) fn send_attachment(
        &self,
        link: &Arc<Link>,
        token: &[u8],
        frames: Frames,
        mut writer: ChannelWriter,
    ) -> Work {
        let (items, mut cut) = self.attachments.take(&String::from_utf8_lossy(token));
        let (streams, pace) = (link.add_streaming_call(), link.stream_pace(&self.config().limits));
        pace.as_ref().inspect(|pace| pace.record_attachment());
        let drain = Arc::clone(self.drain());
        // The attachment counts as a stream. Its call has been admitted, so it also proceeds without a slot.
        let slot = link.stream_slots(self.limiters.get(Limit::SessionStreams)).try_take();
        Box::pin(async move {
            let _slot = slot;
            let (_held, throttle) = (streams, Throttle::new(&frames, pace.as_deref()));
            // `cut` is only lent, because it delays a drain until the stream is delivered.
            if drain.watch(items::send(items, &mut writer, throttle, &mut cut)).await.is_ok()
                && writer.finish().is_ok()
            {
                writer.delivered().await;
            }
            Ok(())
        })
    }
}

// === impl Offer ===

impl Offer {
    pub(crate) fn is_fetched(&self) -> bool {
        !self.node.attachments.0.lock().contains_key(&self.token)
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        drop(self.node.attachments.take(&self.token));
    }
}
