//! Turns the items of a stream into frames.
//!
//! Items are encoded straight into the bytes of the next write. Very large ones are encoded on a thread
//! of tokio's blocking pool, so that other calls need not wait for them. A large item of type `Bytes` is
//! not copied at all.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    call::{Failure, LogSpan, Reason, stream::Receiver},
    codec::{Codec, EncodeError, Encoder, OFFLOAD_BYTES, Role},
    task::{self, Offloaded},
    wire::{
        failure_code,
        frame::{self, HEADER_BYTES, kind},
    },
};

/// Once a write has this many bytes, no further item is added to it.
pub(super) const WRITE_BYTES: usize = 64 * 1024;

/// A stream that this node sends on a channel.
pub(crate) trait Outgoing: Send {
    /// The frames of all items that are ready.
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames>;
    /// Aborts the stream with the failure `why`, because the peer reads no further items.
    fn give_up(self: Box<Self>, why: Failure);
}

/// The frames of one write.
#[derive(Debug, Default)]
pub(crate) struct ItemFrames {
    /// The bytes, in order. The second piece is empty, or the content of a large item that was not copied.
    pub(crate) pieces: [Bytes; 2],
    /// Whether the last frame ends the stream.
    pub(crate) is_last: bool,
}

/// Encodes the items of `receiver`. Each may have `limit` bytes at most.
pub(crate) fn outgoing<T: Serialize + DeserializeOwned + Send + 'static>(
    mut receiver: Receiver<T>,
    codec: Codec,
    limit: usize,
) -> Box<dyn Outgoing> {
    let (format, log_span) = (ItemFormat { codec, limit }, receiver.take_log_span());
    let stream = OutgoingStream { receiver, format, item_bytes: 0, write_bytes: 0, offloaded: None };
    if log_span.is_empty() {
        return Box::new(stream);
    }
    Box::new(Logged { stream: Box::new(stream), log_span })
}

/// A stream whose items are produced within the span of a handler's call.
struct Logged {
    stream: Box<dyn Outgoing>,
    log_span: LogSpan,
}

struct OutgoingStream<T> {
    receiver: Receiver<T>,
    format: ItemFormat,
    /// The size of the last item. It decides whether the next item is offloaded, because that item's size is
    /// not known in advance.
    item_bytes: usize,
    /// The size of the last write. The next one is probably similar.
    write_bytes: usize,
    /// The frame of an item that is being encoded on the blocking pool.
    offloaded: Option<Offloaded<Result<Vec<u8>, Failure>>>,
}

#[derive(Clone, Copy, Debug)]
struct ItemFormat {
    codec: Codec,
    /// Maximum item size in bytes.
    limit: usize,
}

// === impl Logged ===

impl Outgoing for Logged {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        self.log_span.run(|| self.stream.poll_frames(cx))
    }

    fn give_up(self: Box<Self>, why: Failure) {
        self.stream.give_up(why);
    }
}

// === impl OutgoingStream ===

impl<T: Serialize + DeserializeOwned + Send + 'static> Outgoing for OutgoingStream<T> {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        let mut out = Encoder::with_capacity(0);
        while self.offloaded.is_none() {
            let item = match self.receiver.poll_recv(cx) {
                Poll::Ready(Ok(Some(item))) => item,
                Poll::Ready(end) => {
                    return Poll::Ready(ItemFrames::last(out.into_bytes(), end.err().as_ref()));
                }
                Poll::Pending if out.bytes().is_empty() => return Poll::Pending,
                Poll::Pending => return Poll::Ready(self.finish_write(out.into_bytes(), Bytes::new())),
            };
            match self.put(item, &mut out) {
                Ok(None) if out.bytes().len() < WRITE_BYTES => {}
                Ok(content) => {
                    return Poll::Ready(self.finish_write(out.into_bytes(), content.unwrap_or_default()));
                }
                Err(failure) => return Poll::Ready(ItemFrames::last(out.into_bytes(), Some(&failure))),
            }
        }
        // `out` is empty here: offloading starts only after a large item, which ends its write.
        assert!(out.bytes().is_empty(), "the items before the offloaded one would be lost");
        self.poll_offloaded(cx)
    }

    fn give_up(self: Box<Self>, why: Failure) {
        self.receiver.give_up(why);
    }
}

impl<T: Serialize + DeserializeOwned + Send + 'static> OutgoingStream<T> {
    /// Appends the frame of an item, or starts encoding it on the blocking pool. Returns the rest of the
    /// frame if it is sent without a copy.
    #[inline]
    fn put(&mut self, item: T, out: &mut Encoder) -> Result<Option<Bytes>, Failure> {
        let (format, before) = (self.format, out.bytes().len());
        if let Some(content) = format.codec.shareable(&item) {
            self.item_bytes = 0;
            return format.put_head(content, out.bytes()).map(|()| Some(content.clone()));
        }
        if self.item_bytes > OFFLOAD_BYTES {
            let mut frame = Encoder::with_capacity(self.item_bytes);
            self.offloaded =
                Some(task::offload(move || format.put(&item, &mut frame).map(|()| frame.into_bytes())));
            return Ok(None);
        }
        if before == 0 {
            out.bytes().reserve(self.write_bytes.min(WRITE_BYTES) + self.item_bytes);
        }
        format.put(&item, out)?;
        self.item_bytes = out.bytes().len() - before;
        Ok(None)
    }

    fn poll_offloaded(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        let encoding = self.offloaded.as_mut().expect("an item is being encoded");
        let encoded = ready!(Pin::new(encoding).poll(cx));
        self.offloaded = None;
        Poll::Ready(match encoded.unwrap_or_else(|| Err(runtime_ended())) {
            Ok(frame) => {
                self.item_bytes = frame.len();
                self.finish_write(frame, Bytes::new())
            }
            Err(failure) => ItemFrames::last(Vec::new(), Some(&failure)),
        })
    }

    /// Completes a write that does not end the stream.
    fn finish_write(&mut self, mut bytes: Vec<u8>, content: Bytes) -> ItemFrames {
        // Exclude the last item, because one large item does not predict how many small ones follow.
        self.write_bytes = bytes.len().saturating_sub(self.item_bytes);
        // Shrink a mostly empty buffer, because the transport holds the whole allocation until the peer has
        // the bytes.
        if bytes.capacity() / 4 > bytes.len() {
            bytes.shrink_to_fit();
        }
        ItemFrames { pieces: [bytes.into(), content], is_last: false }
    }
}

// === impl ItemFormat ===

impl ItemFormat {
    /// Appends the frame of an item. After an error, nothing is appended.
    #[inline]
    fn put<T: Serialize + DeserializeOwned>(self, item: &T, out: &mut Encoder) -> Result<(), Failure> {
        let start = out.bytes().len();
        out.bytes().extend_from_slice(&[0; HEADER_BYTES]);
        match self.codec.encode_into(item, Role::Value, out) {
            Ok(()) => self.end_frame(out.bytes(), start, 0),
            Err(error) => {
                out.bytes().truncate(start);
                Err(not_encoded(&error))
            }
        }
    }

    /// Appends the start of the frame for a `Bytes` item: everything but its `content`, which is sent without
    /// a copy.
    fn put_head(self, content: &Bytes, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        let start = bytes.len();
        bytes.extend_from_slice(&[0; HEADER_BYTES]);
        bytes.extend_from_slice(&Codec::head_of_shared(content));
        self.end_frame(bytes, start, content.len())
    }

    /// Fills in the header of the frame at `start`. `missing` is the number of payload bytes that are sent
    /// separately from `bytes`. Removes a frame that is too large.
    #[inline]
    fn end_frame(self, bytes: &mut Vec<u8>, start: usize, missing: usize) -> Result<(), Failure> {
        let length = bytes.len() - start - HEADER_BYTES + missing;
        if length > self.limit {
            bytes.truncate(start);
            return Err(too_large(length, self.limit));
        }
        bytes[start..start + HEADER_BYTES].copy_from_slice(&frame::header(kind::ITEM, length));
        Ok(())
    }
}

// === impl ItemFrames ===

impl ItemFrames {
    /// Returns the frames in `bytes`, followed by the stream's final frame: `CUT` if `cut` holds a failure,
    /// and `END` otherwise.
    pub(crate) fn last(mut bytes: Vec<u8>, cut: Option<&Failure>) -> Self {
        let (kind, payload) = match cut {
            Some(failure) => (kind::CUT, failure_code::encode(failure)),
            None => (kind::END, Vec::new()),
        };
        bytes.extend_from_slice(&frame::header(kind, payload.len()));
        bytes.extend_from_slice(&payload);
        Self { pieces: [bytes.into(), Bytes::new()], is_last: true }
    }

    pub(crate) const fn len(&self) -> usize {
        self.pieces[0].len() + self.pieces[1].len()
    }

    /// The bytes in one piece.
    pub(crate) fn into_bytes(self) -> Bytes {
        let [first, second] = self.pieces;
        if second.is_empty() { first } else { [first, second].concat().into() }
    }
}

#[cold]
pub(super) fn too_large(bytes: usize, limit: usize) -> Failure {
    let detail = format!("an item of a stream is {bytes} bytes; the limit is {limit}");
    Failure::unknown(Reason::TooLarge, detail)
}

#[cold]
fn not_encoded(error: &EncodeError) -> Failure {
    Failure::unknown(Reason::BadReply, format!("an item of a stream cannot be encoded: {error}"))
}

fn runtime_ended() -> Failure {
    Failure::unknown(Reason::Cancelled, "the tokio runtime of this node has shut down")
}
