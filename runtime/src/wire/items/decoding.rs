//! Turns frames into the items of a stream, on the task that receives them.
//!
//! The channel passes on a *run*: all items of one read, as bytes. So the receiver is woken once for many
//! items, and an item passes no queue. Very large items are decoded on a thread of tokio's blocking
//! pool, so that other calls need not wait for them. A large item of type `Bytes` is not copied at all.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::Stream;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::{
    call::{
        Failure, Reason,
        stream::{Receiver, Sender, stream},
    },
    codec::{BadArguments, Codec, OFFLOAD_BYTES},
    task::{self, Apart},
    wire::{
        channel_end,
        frame::{Chunk, RawFrame},
    },
};

/// How many runs may wait for the program to receive their items. Beyond it, the channel is not read.
const RUNS_MAX: usize = 64;
/// How many bytes may wait in runs that are not small. As many small ones have no more. A larger run is
/// passed on only after the runs before it were taken.
const RECEIVED_BYTES_MAX: usize = 256 * 1024;
const SMALL_BYTES: usize = RECEIVED_BYTES_MAX / RUNS_MAX;

/// A stream that this node receives on a channel: where the frames of its items go.
#[derive(Debug)]
pub(crate) struct Incoming {
    runs: Sender<Bytes>,
    /// The bytes of runs that are not small, since all of them were taken.
    waiting_bytes: usize,
    unreadable: Reason,
}

/// The program takes no further items.
#[derive(Debug)]
pub(in crate::wire) struct ReceiverGone {
    /// The failure of an item that could not be decoded, if that is why.
    pub(in crate::wire) unreadable: Option<Failure>,
}

/// The items of the runs.
struct Decoded<T> {
    /// `None` after an item that cannot be decoded.
    runs: Option<Receiver<Bytes>>,
    /// The rest of the run in hand.
    run: Chunk,
    codec: Codec,
    unreadable: Reason,
    /// An item that is being decoded on the blocking pool.
    offloaded: Option<Apart<Result<T, BadArguments>>>,
}

/// Decodes the items of a stream. An item that cannot be decoded ends the stream with the reason
/// `unreadable`.
pub(crate) fn incoming<T: DeserializeOwned + Send + 'static>(
    codec: Codec,
    unreadable: Reason,
) -> (Incoming, Receiver<T>) {
    let (incoming, runs) = Incoming::new(unreadable);
    let decoded = Decoded { runs: Some(runs), run: Chunk::default(), codec, unreadable, offloaded: None };
    (incoming, Receiver::of_source(Box::pin(decoded)))
}

// === impl Incoming ===

impl Incoming {
    /// Where the frames go, and where they come out in runs.
    pub(super) fn new(unreadable: Reason) -> (Self, Receiver<Bytes>) {
        let (sender, runs) = stream(RUNS_MAX);
        (Self { runs: sender, waiting_bytes: 0, unreadable }, runs)
    }

    /// Passes complete frames of items to the program. Waits while too many bytes wait for it.
    pub(in crate::wire) async fn pass(&mut self, run: Bytes) -> Result<(), ReceiverGone> {
        if run.len() > SMALL_BYTES {
            self.waiting_bytes += run.len();
            if self.waiting_bytes > RECEIVED_BYTES_MAX {
                self.runs.emptied().await;
                self.waiting_bytes = run.len();
            }
        }
        self.runs.send(run).await.map_err(|why| self.gone(why))
    }

    /// Resolves when the program takes no further items.
    pub(in crate::wire) async fn closed(&self) -> ReceiverGone {
        self.runs.closed().await;
        self.gone(self.runs.gone())
    }

    fn gone(&self, why: Failure) -> ReceiverGone {
        ReceiverGone { unreadable: (why.reason() == self.unreadable).then_some(why) }
    }

    /// Marks the stream as complete.
    pub(in crate::wire) fn finish(mut self) {
        self.runs.set_finished();
    }

    /// Ends the stream early.
    pub(in crate::wire) fn fail(self, failure: Failure) {
        self.runs.cut(failure);
    }
}

impl Drop for Incoming {
    /// A stream that is dropped before `finish` or `fail` has lost its channel.
    fn drop(&mut self) {
        self.runs.cut(channel_ended());
    }
}

pub(super) fn channel_ended() -> Failure {
    channel_end::connection_lost("the channel ended before the stream was complete")
}

/// Decodes an item. A `Deserialize` that panics ends the stream, and not the handler that receives it: a peer
/// could otherwise restart a service by one item.
#[inline]
fn decode_caught<T: DeserializeOwned>(codec: Codec, item: &[u8]) -> Result<T, BadArguments> {
    catch_unwind(AssertUnwindSafe(|| codec.decode(item)))
        .unwrap_or_else(|_panic| Err(BadArguments::panicked()))
}

// === impl Decoded ===

impl<T: DeserializeOwned + Send + 'static> Stream for Decoded<T> {
    type Item = Result<T, Failure>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(decoding) = &mut this.offloaded {
                let decoded = ready!(Pin::new(decoding).poll(cx));
                this.offloaded = None;
                let decoded = decoded.ok_or_else(channel_ended)?;
                return Poll::Ready(Some(decoded.map_err(|error| this.give_up(&error))));
            }
            if let Some(RawFrame { payload, .. }) = this.run.next() {
                let decoded = this.decode(payload);
                if this.run.kind().is_none() {
                    // Frees the memory now: the program may work on this item for long.
                    this.run = Chunk::default();
                }
                match decoded {
                    Some(decoded) => return Poll::Ready(Some(decoded.map_err(|error| this.give_up(&error)))),
                    None => continue,
                }
            }
            let Some(runs) = &mut this.runs else { return Poll::Ready(None) };
            let Some(run) = ready!(runs.poll_recv(cx))? else { return Poll::Ready(None) };
            this.run = Chunk::of(run);
        }
    }
}

impl<T: DeserializeOwned + Send + 'static> Decoded<T> {
    /// Decodes the item at this place of the run in hand. `None` if that goes on in the blocking pool.
    #[inline]
    fn decode(&mut self, place: std::ops::Range<usize>) -> Option<Result<T, BadArguments>> {
        let (codec, item) = (self.codec, &self.run.bytes[place]);
        if let Some(shared) = codec.share(&self.run.bytes, item) {
            return Some(Ok(shared));
        }
        // A thread outside of tokio may receive a stream, too, and holds up no calls.
        if item.len() <= OFFLOAD_BYTES || Handle::try_current().is_err() {
            return Some(decode_caught(codec, item));
        }
        let item = self.run.bytes.slice_ref(item);
        self.offloaded = Some(task::spawn_apart(move || decode_caught(codec, &item)));
        None
    }

    /// Ends the stream at an item that cannot be decoded, and tells the channel why.
    #[cold]
    fn give_up(&mut self, error: &BadArguments) -> Failure {
        let failure =
            Failure::unknown(self.unreadable, format!("an item of the stream cannot be read: {error}"));
        self.run = Chunk::default();
        if let Some(runs) = self.runs.take() {
            runs.give_up(failure.clone());
        }
        failure
    }
}
