//! The trailers in the last frame of a stream. They are a further Protobuf field of `END` or `CUT`, which earlier
//! versions skip.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use prost::Message;

use super::encoding::{ItemFrames, Outgoing};
use crate::{
    call::{
        Failure,
        notes::{AnswerMetadata, ResponseMetadataBuffer, Section},
    },
    wire::{
        frame::{self, Chunk, HEADER_BYTES, RawFrame},
        messages::WireEntry,
    },
};

/// Maximum size of a stream's last frame from which trailers are read.
const LAST_FRAME_BYTES_MAX: usize = 20 << 10;

#[derive(Message)]
struct WireTrailers {
    #[prost(message, repeated, tag = "15")]
    entries: Vec<WireEntry>,
}

/// A stream that ends with the trailers that were added after its reply.
pub(crate) struct WithTrailers {
    pub(crate) items: Box<dyn Outgoing>,
    pub(crate) buffer: Arc<ResponseMetadataBuffer>,
    /// The size limit of a frame.
    pub(crate) bytes_max: usize,
}

/// Reads the trailers of a last frame. Returns `None` if it has none, or if they are invalid.
pub(super) fn read(payload: &[u8]) -> Option<Vec<(String, String)>> {
    let wire = (payload.len() <= LAST_FRAME_BYTES_MAX).then(|| WireTrailers::decode(payload).ok())??;
    let mut metadata = AnswerMetadata::default();
    for WireEntry { key, value } in wire.entries {
        metadata.add(Section::Trailers, key, value).ok()?;
    }
    Some(metadata.trailers).filter(|trailers| !trailers.is_empty())
}

// === impl WithTrailers ===

impl Outgoing for WithTrailers {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        let frames = ready!(self.items.poll_frames(cx));
        let Some(written) = frames.is_last.then(|| self.buffer.take()).flatten() else {
            return Poll::Ready(frames);
        };
        let entries = written.metadata.trailers.into_iter().map(|(key, value)| WireEntry { key, value });
        let mut trailers = WireTrailers { entries: entries.collect() }.encode_to_vec();
        let mut chunk = Chunk::of(frames.into_bytes());
        let items = chunk.take_run(frame::kind::ITEM);
        let RawFrame { kind, payload } = chunk.next().expect("the last frames end the stream");
        if HEADER_BYTES + payload.len() + trailers.len() > self.bytes_max {
            tracing::debug!(target: "qmesh::service", "omitted trailers that exceed the message limit");
            trailers.clear();
        }
        let header = frame::header(kind, payload.len() + trailers.len());
        let last = [&items[..], &header, &chunk.bytes[payload], &trailers].concat();
        Poll::Ready(ItemFrames { pieces: [last.into(), Bytes::new()], is_last: true })
    }

    fn give_up(self: Box<Self>, why: Failure) {
        self.items.give_up(why);
    }
}
