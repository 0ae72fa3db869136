//! Streams on a channel: the sender encodes their items, the receiver decodes them.
//!
//! All items that are ready leave in one write. If the receiver's program takes no items, the flow
//! control of the channel stops the sender. The receiver then holds no more than the channel's
//! window, and 64 items with half a MiB or one large item. Very large items are encoded and decoded on
//! threads of tokio's blocking pool, so that other calls need not wait for them.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Sink, future::BoxFuture};
use prost::Message;
use qmesh_transport::{ChannelWriter, ResetCode, WriteError};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use crate::{
    call::{
        Failure, Outcome, Reason,
        stream::{Receiver, Sender, stream},
    },
    codec::{Codec, EncodeError, Role},
    task::{self, Apart},
    wire::{
        channel_end, failure_code,
        frame::{self, Chunk, FrameError, Frames, RawFrame, kind},
        messages::WireFailure,
    },
};

/// Once a write has this many bytes, no further item is added to it.
const WRITE_BYTES: usize = 64 * 1024;
/// How many decoded items may wait for the program to receive them.
const RECEIVED_MAX: usize = 64;
/// A larger item is decoded only after the items before it were received. Otherwise large items
/// would fill the memory.
const LARGE_BYTES: usize = 64 * 1024;
/// How many bytes may wait in items that are neither large nor small. As many small ones have no more.
const RECEIVED_BYTES_MAX: usize = 256 * 1024;
const SMALL_BYTES: usize = RECEIVED_BYTES_MAX / RECEIVED_MAX;
/// How long the reason for a cut stream may take to reach the peer. It is less than a draining node
/// allows.
const CUT_MAX: Duration = Duration::from_millis(400);
/// Larger items are encoded and decoded on the blocking pool. Copying such an item takes about as
/// long as a hundred calls.
const OFFLOAD_BYTES: usize = 256 * 1024;

/// A stream that this node sends on a channel.
pub(crate) trait Outgoing: Send {
    /// Appends the frames of all items that are ready. Returns whether more items may follow.
    fn poll_fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<bool>;
    /// Ends the stream because the peer reads no further items.
    fn give_up(self: Box<Self>, why: Failure);
}

/// A stream that this node receives on a channel.
pub(crate) trait Incoming: Send + Sync {
    /// Waits for room for one item. Returns `false` if the program has dropped its receiver.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<bool>;
    /// Counts an item of this size. Returns whether all items before it have to be received first.
    fn is_too_much(&mut self, bytes: usize) -> bool;
    /// Resolves when the program has received all pushed items, or has dropped its receiver.
    fn all_received(&self) -> BoxFuture<'_, ()>;
    /// Decodes an item and passes it to the program. There must be room for it. Returns `false` if
    /// the program has dropped its receiver.
    ///
    /// # Errors
    /// The item cannot be decoded.
    fn push(&mut self, item: &[u8]) -> Result<bool, Failure>;
    /// As [`push`](Self::push), but decodes the item on the blocking pool.
    fn push_offloaded(&mut self, item: Bytes) -> BoxFuture<'_, Result<bool, Failure>>;
    /// Resolves when the program has dropped its receiver.
    fn closed(&self) -> BoxFuture<'_, ()>;
    /// Marks the stream as complete.
    fn finish(self: Box<Self>);
    /// Ends the stream early.
    fn fail(self: Box<Self>, failure: Failure);
}

/// Encodes the items of `receiver`. Each may have `limit` bytes at most.
pub(crate) fn outgoing<T: Serialize + DeserializeOwned + Send + 'static>(
    receiver: Receiver<T>,
    codec: Codec,
    limit: usize,
) -> Box<dyn Outgoing> {
    Box::new(OutgoingStream { receiver, codec, limit, last_bytes: 0, encoding: None })
}

/// Decodes the items of a stream. An item that cannot be decoded ends the stream with the reason
/// `unreadable`.
pub(crate) fn incoming<T: DeserializeOwned + Send + 'static>(
    codec: Codec,
    unreadable: Reason,
) -> (Box<dyn Incoming>, Receiver<T>) {
    let (sender, receiver) = stream(RECEIVED_MAX);
    (Box::new(IncomingStream { sender, has_waited: false, waiting_bytes: 0, codec, unreadable }), receiver)
}

struct OutgoingStream<T> {
    receiver: Receiver<T>,
    codec: Codec,
    limit: usize,
    /// The size of the last item in bytes. It decides where the next item is encoded, whose size is not
    /// known before.
    last_bytes: usize,
    /// The frame of an item that is being encoded on the blocking pool.
    encoding: Option<Apart<Result<BytesMut, Failure>>>,
}

struct IncomingStream<T> {
    sender: Sender<T>,
    /// Whether the last item had to wait for room.
    has_waited: bool,
    /// The bytes of items that are not small, since all of them were received.
    waiting_bytes: usize,
    codec: Codec,
    unreadable: Reason,
}

/// Sends a stream until it is complete, until `cut` resolves with a reason to end it early, or
/// until the peer reads no further items.
pub(crate) async fn send(
    mut items: Box<dyn Outgoing>,
    writer: &mut ChannelWriter,
    cut: impl Future<Output = Failure>,
) -> Result<(), WriteError> {
    let mut buffer = BytesMut::new();
    tokio::pin!(cut);
    loop {
        let filled = poll_fn(|cx| items.poll_fill(cx, &mut buffer));
        let filled = tokio::select! {
            biased;
            why = &mut cut => Err(Unsent::Cut(why)),
            more = filled => Ok(more),
            why = writer.stopped() => Err(Unsent::Stopped(why)),
        };
        let mut bytes = take_all(&mut buffer);
        let sent = match filled {
            Ok(more) => tokio::select! {
                biased;
                written = writer.write(&mut bytes) => written.map(|()| more).map_err(Unsent::Stopped),
                why = &mut cut => Err(Unsent::Cut(why)),
            },
            Err(why) => Err(why),
        };
        match sent {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(Unsent::Cut(why)) => {
                let mut cut = BytesMut::new();
                put_cut(&mut cut, &why);
                let code = channel_end::reset_code(&why);
                items.give_up(why);
                return send_cut(writer, bytes, cut.freeze(), code).await;
            }
            Err(Unsent::Stopped(why)) => {
                let failure = match &why {
                    WriteError::Stopped(code) => {
                        channel_end::from_reset(*code).unwrap_or_else(stopped_reading)
                    }
                    WriteError::Ended => stopped_reading(),
                    other => channel_end::connection_lost(other),
                };
                items.give_up(failure);
                return Err(why);
            }
        }
    }
}

/// Why a stream cannot be sent to its end.
pub(super) fn stopped_reading() -> Failure {
    Failure::unknown(Reason::Cancelled, "the other side stopped reading the stream")
}

/// Why a stream was not sent completely.
enum Unsent {
    Cut(Failure),
    Stopped(WriteError),
}

/// Ends a stream early: writes the rest of its last frames, and the frame `cut` with the reason.
/// Resets the channel with `code` if the peer does not read them in time.
async fn send_cut(
    writer: &mut ChannelWriter,
    rest: Bytes,
    cut: Bytes,
    code: ResetCode,
) -> Result<(), WriteError> {
    let writing = async {
        writer.write_all(rest).await?;
        writer.write_all(cut).await
    };
    if let Ok(written) = timeout(CUT_MAX, writing).await {
        return written;
    }
    writer.reset(code);
    Err(WriteError::Ended)
}

/// Takes all bytes. After a large item, the buffer is replaced by an empty one, so that its memory
/// is freed.
fn take_all(buffer: &mut BytesMut) -> Bytes {
    let all = if buffer.len() > WRITE_BYTES { std::mem::take(buffer) } else { buffer.split() };
    all.freeze()
}

/// How a stream ended that this node received.
pub(super) enum IncomingEnd {
    /// The sender ended it: completely, or early with a reason. No frame may follow.
    Ended(Result<(), Failure>),
    /// We stopped reading. The code goes to the sender; the failure, if any, to the receiver.
    Stopped(ResetCode, Option<Failure>),
    /// The channel ended first. The failure goes to the receiver. The result is an error if the
    /// sender broke the protocol.
    Lost(Failure, Result<(), FrameError>),
}

/// Receives a stream, beginning with the rest of `chunk`, until it ends or `cut` resolves with a
/// reason to end it early. Tells the sender if the program has dropped its receiver.
///
/// # Errors
/// The peer broke the protocol. The receiver learns in any case how the stream ended.
pub(crate) async fn receive(
    mut chunk: Chunk,
    frames: &mut Frames,
    mut items: Box<dyn Incoming>,
    cut: impl Future<Output = Failure>,
) -> Result<(), FrameError> {
    let end = tokio::select! {
        biased;
        why = cut => IncomingEnd::Stopped(channel_end::reset_code(&why), Some(why)),
        end = receive_items(&mut chunk, frames, &mut *items) => end,
    };
    match end {
        IncomingEnd::Ended(result) => {
            match result {
                Ok(()) => items.finish(),
                Err(cut) => items.fail(cut),
            }
            expect_end(chunk, frames).await
        }
        IncomingEnd::Stopped(code, why) => {
            frames.stop(code);
            if let Some(why) = why {
                items.fail(why);
            }
            Ok(())
        }
        IncomingEnd::Lost(why, result) => {
            items.fail(why);
            result
        }
    }
}

async fn receive_items(chunk: &mut Chunk, frames: &mut Frames, items: &mut dyn Incoming) -> IncomingEnd {
    loop {
        chunk.release();
        if let Some(end) = take_items(chunk, items).await {
            return end;
        }
        let next = tokio::select! {
            biased;
            next = frames.next() => next,
            () = items.closed() => return IncomingEnd::Stopped(ResetCode::DROPPED, None),
        };
        match next {
            Ok(Some(next)) => *chunk = next,
            Ok(None) => return IncomingEnd::Lost(channel_ended(), Ok(())),
            Err(error) => {
                let failure = channel_end::from_read_error(&error);
                let result = if matches!(error, FrameError::Read(_)) { Ok(()) } else { Err(error) };
                return IncomingEnd::Lost(failure, result);
            }
        }
    }
}

/// Passes the items of a chunk to the program. Returns how the stream ended, if it did.
pub(super) async fn take_items(chunk: &mut Chunk, items: &mut dyn Incoming) -> Option<IncomingEnd> {
    while let Some(RawFrame { kind, payload }) = chunk.next() {
        match kind {
            kind::ITEM => {
                if items.is_too_much(payload.len()) {
                    items.all_received().await;
                }
                if !poll_fn(|cx| items.poll_room(cx)).await {
                    return Some(IncomingEnd::Stopped(ResetCode::DROPPED, None));
                }
                let pushed = if payload.len() > OFFLOAD_BYTES {
                    items.push_offloaded(chunk.bytes.slice(payload)).await
                } else {
                    items.push(&chunk.bytes[payload])
                };
                match pushed {
                    Ok(true) => {}
                    Ok(false) => return Some(IncomingEnd::Stopped(ResetCode::DROPPED, None)),
                    Err(failure) => return Some(IncomingEnd::Stopped(ResetCode::PROTOCOL, Some(failure))),
                }
            }
            kind::END => return Some(IncomingEnd::Ended(Ok(()))),
            kind::CUT => {
                return Some(match WireFailure::decode(&chunk.bytes[payload]) {
                    // This call has begun, whatever outcome the failure had at its source.
                    Ok(cut) => {
                        IncomingEnd::Ended(Err(failure_code::from_wire(cut).with_outcome(Outcome::Unknown)))
                    }
                    Err(_bad) => protocol_broken(FrameError::Malformed(kind)),
                });
            }
            other => return Some(protocol_broken(FrameError::Unexpected(other))),
        }
    }
    None
}

fn protocol_broken(error: FrameError) -> IncomingEnd {
    IncomingEnd::Lost(Failure::unknown(Reason::Protocol, error.to_string()), Err(error))
}

/// Waits until the peer closes its half of the channel, on which no further frame is allowed.
///
/// # Errors
/// A frame arrived: the peer broke the protocol.
pub(crate) async fn expect_end(mut chunk: Chunk, frames: &mut Frames) -> Result<(), FrameError> {
    let more = match chunk.next() {
        Some(RawFrame { kind, .. }) => Some(kind),
        None => match frames.next().await {
            Ok(chunk) => chunk.and_then(|chunk| chunk.kind()),
            Err(FrameError::Read(_)) => None,
            Err(error) => return Err(error),
        },
    };
    more.map_or(Ok(()), |kind| Err(FrameError::Unexpected(kind)))
}

// === impl OutgoingStream ===

impl<T: Serialize + DeserializeOwned + Send + 'static> Outgoing for OutgoingStream<T> {
    fn poll_fill(&mut self, cx: &mut Context<'_>, buffer: &mut BytesMut) -> Poll<bool> {
        while buffer.len() < WRITE_BYTES {
            if let Some(encoding) = &mut self.encoding {
                // The encoding began after a large item, which was the last one of its write.
                assert!(buffer.is_empty(), "the items in the buffer would be overwritten");
                let encoded = ready!(Pin::new(encoding).poll(cx));
                self.encoding = None;
                match encoded.unwrap_or_else(|| Err(runtime_ended())) {
                    Ok(frame) => *buffer = frame,
                    Err(failure) => {
                        put_cut(buffer, &failure);
                        return Poll::Ready(false);
                    }
                }
                self.last_bytes = buffer.len();
                continue;
            }
            match self.receiver.poll_recv(cx) {
                Poll::Pending if buffer.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Ok(Some(item))) => {
                    if self.last_bytes > OFFLOAD_BYTES {
                        let (codec, limit, expected) = (self.codec, self.limit, self.last_bytes);
                        self.encoding = Some(task::apart(move || encode(&item, codec, limit, expected)));
                    } else if let Err(failure) = self.put_item(&item, buffer) {
                        put_cut(buffer, &failure);
                        return Poll::Ready(false);
                    }
                }
                Poll::Ready(Ok(None)) => {
                    frame::put(buffer, kind::END, |_| {});
                    return Poll::Ready(false);
                }
                Poll::Ready(Err(failure)) => {
                    put_cut(buffer, &failure);
                    return Poll::Ready(false);
                }
            }
        }
        Poll::Ready(true)
    }

    fn give_up(self: Box<Self>, why: Failure) {
        self.receiver.give_up(why);
    }
}

impl<T: Serialize + DeserializeOwned> OutgoingStream<T> {
    fn put_item(&mut self, item: &T, buffer: &mut BytesMut) -> Result<(), Failure> {
        if buffer.is_empty() && self.last_bytes >= WRITE_BYTES {
            // The item is likely to fill a write, so it is encoded where it stays.
            *buffer = encode(item, self.codec, self.limit, self.last_bytes)?;
            self.last_bytes = buffer.len() - frame::HEADER_BYTES;
            return Ok(());
        }
        let written = self.codec.encode_in_scratch(item, Role::Value, |bytes| {
            check_size(bytes.len(), self.limit)?;
            self.last_bytes = bytes.len();
            frame::put(buffer, kind::ITEM, |buffer| buffer.put_slice(bytes));
            Ok(())
        });
        written.unwrap_or_else(|error| Err(not_encoded(&error)))
    }
}

/// Encodes the frame of an item. `expected` is the estimated size of the item in bytes.
fn encode<T: Serialize + DeserializeOwned>(
    item: &T,
    codec: Codec,
    limit: usize,
    expected: usize,
) -> Result<BytesMut, Failure> {
    let mut frame = Vec::with_capacity(frame::HEADER_BYTES + expected);
    frame.resize(frame::HEADER_BYTES, 0);
    codec.encode_into(item, Role::Value, &mut frame).map_err(|error| not_encoded(&error))?;
    check_size(frame.len() - frame::HEADER_BYTES, limit)?;
    if frame.len() < OFFLOAD_BYTES {
        frame.shrink_to_fit();
    }
    Ok(frame::with_header(kind::ITEM, frame))
}

fn check_size(bytes: usize, limit: usize) -> Result<(), Failure> {
    if bytes <= limit {
        return Ok(());
    }
    let detail = format!("an item of a stream is {bytes} bytes; the limit is {limit}");
    Err(Failure::unknown(Reason::TooLarge, detail))
}

fn not_encoded(error: &EncodeError) -> Failure {
    Failure::unknown(Reason::BadReply, format!("an item of a stream cannot be encoded: {error}"))
}

fn runtime_ended() -> Failure {
    Failure::unknown(Reason::Cancelled, "the tokio runtime of this node has ended")
}

fn put_cut(buffer: &mut BytesMut, failure: &Failure) {
    frame::put(buffer, kind::CUT, |buffer| {
        failure_code::to_wire(failure).encode_raw(buffer);
    });
}

// === impl IncomingStream ===

impl<T: DeserializeOwned + Send + 'static> Incoming for IncomingStream<T> {
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        // `poll_ready` costs several times as much as sending an item for which there is room.
        self.has_waited = self.has_waited || !self.sender.has_room();
        if !self.has_waited {
            return Poll::Ready(!self.sender.is_closed());
        }
        Poll::Ready(ready!(Pin::new(&mut self.sender).poll_ready(cx)).is_ok())
    }

    fn is_too_much(&mut self, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES {
            return false;
        }
        self.waiting_bytes += bytes;
        let is_too_much = bytes > LARGE_BYTES || self.waiting_bytes > RECEIVED_BYTES_MAX;
        if is_too_much {
            self.waiting_bytes = bytes;
        }
        is_too_much
    }

    fn all_received(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.sender.emptied())
    }

    fn push(&mut self, item: &[u8]) -> Result<bool, Failure> {
        let item = decode(self.codec, item, self.unreadable)?;
        Ok(self.pass_on(item))
    }

    fn push_offloaded(&mut self, item: Bytes) -> BoxFuture<'_, Result<bool, Failure>> {
        let (codec, unreadable) = (self.codec, self.unreadable);
        let decoded = task::apart(move || decode(codec, &item, unreadable));
        Box::pin(async move {
            match decoded.await {
                Some(item) => Ok(self.pass_on(item?)),
                None => Ok(false),
            }
        })
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.sender.closed())
    }

    fn finish(mut self: Box<Self>) {
        self.sender.set_finished();
    }

    fn fail(self: Box<Self>, failure: Failure) {
        self.sender.cut(failure);
    }
}

impl<T: Send + 'static> IncomingStream<T> {
    /// Passes an item to the program. Returns `false` if the program has dropped its receiver.
    fn pass_on(&mut self, item: T) -> bool {
        if std::mem::take(&mut self.has_waited) {
            return Pin::new(&mut self.sender).start_send(item).is_ok();
        }
        // There is room, and this is the only sender. So this fails only if the receiver was
        // dropped.
        self.sender.try_send(item).is_ok()
    }
}

fn decode<T: DeserializeOwned>(codec: Codec, item: &[u8], unreadable: Reason) -> Result<T, Failure> {
    codec.decode(item).map_err(|error| {
        Failure::unknown(unreadable, format!("an item of the stream cannot be read: {error}"))
    })
}

impl<T> Drop for IncomingStream<T> {
    /// A stream that is dropped before `finish` or `fail` has lost its channel.
    fn drop(&mut self) {
        self.sender.cut(channel_ended());
    }
}

fn channel_ended() -> Failure {
    channel_end::connection_lost("the channel ended before the stream was complete")
}
