//! Turns frames into the items of a stream, on the task that receives them.
//!
//! The channel passes on a *run*: the encoded items of one read. The receiver is therefore woken once for
//! many items, and items are not queued individually. Very large items are decoded on tokio's blocking pool,
//! so that they do not delay other calls. A large `Bytes` item is not copied at all.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::Stream;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::{
    call::{
        Failure, Reason,
        meter::{Charge, Meter, StreamDirection},
        stream::{Receiver, Sender, stream},
    },
    codec::{BadArguments, Codec, FieldNames, OFFLOAD_BYTES, Role},
    task::{self, Offloaded},
    wire::{
        channel_end,
        frame::{Chunk, RawFrame},
    },
};

/// Maximum runs queued for the application. Beyond it, the channel is not read.
const RUNS_MAX: usize = 64;
/// Maximum bytes queued in large runs. [`RUNS_MAX`] small runs can add at most the same number of bytes. A
/// run above this size is queued only after the application has taken all earlier runs.
const RECEIVED_BYTES_MAX: usize = 256 * 1024;
const SMALL_BYTES: usize = RECEIVED_BYTES_MAX / RUNS_MAX;

/// The sink for the frames of a stream that this node receives.
#[derive(Debug)]
pub(crate) struct Incoming {
    runs: Sender<Run>,
    /// Bytes of large runs queued since the queue was last empty.
    waiting_bytes: usize,
    /// The failure reason for an item that cannot be decoded.
    unreadable: Reason,
    meter: Option<(Arc<dyn Meter>, StreamDirection)>,
}

/// Queued item frames.
pub(super) struct Run {
    pub(super) bytes: Bytes,
    /// The reader keeps this until it has read all items.
    pub(super) charge: Option<Box<Charge>>,
}

/// The application has stopped receiving items.
#[derive(Debug)]
pub(in crate::wire) struct ReceiverGone {
    /// The failure of the decoder or of the meter, if that was the cause.
    pub(in crate::wire) unreadable: Option<Failure>,
}

/// Decodes items from runs.
struct ItemDecoder<T> {
    /// `None` after an item that cannot be decoded.
    runs: Option<Receiver<Run>>,
    /// The rest of the current run.
    run: Chunk,
    _charge: Option<Box<Charge>>,
    codec: Codec,
    role: Role,
    /// Set for an upload in JSON, whose items are checked for misspelled keys.
    field_names: Option<Arc<FieldNames>>,
    unreadable: Reason,
    /// An item that is being decoded on the blocking pool.
    offloaded: Option<Offloaded<Result<T, BadArguments>>>,
}

/// Decodes the items of a stream. An item that cannot be decoded ends the stream with the reason
/// `unreadable`.
pub(crate) fn incoming<T: DeserializeOwned + Send + 'static>(
    codec: Codec,
    unreadable: Reason,
) -> (Incoming, Receiver<T>) {
    let (incoming, runs) = Incoming::new(unreadable);
    let role = if unreadable == Reason::BadArguments { Role::UploadItem } else { Role::Value };
    let decoded = ItemDecoder {
        runs: Some(runs),
        run: Chunk::default(),
        _charge: None,
        codec,
        role,
        field_names: FieldNames::current(),
        unreadable,
        offloaded: None,
    };
    (incoming, Receiver::of_source(Box::pin(decoded)))
}

// === impl Incoming ===

impl Incoming {
    /// Creates the sink for frames, and the receiver that yields them in runs.
    pub(super) fn new(unreadable: Reason) -> (Self, Receiver<Run>) {
        let (sender, runs) = stream(RUNS_MAX);
        (Self { runs: sender, waiting_bytes: 0, unreadable, meter: None }, runs)
    }

    /// Reports each run to `meter` before it is queued.
    pub(crate) fn metered(mut self, meter: Option<Arc<dyn Meter>>, direction: StreamDirection) -> Self {
        self.meter = meter.map(|meter| (meter, direction));
        self
    }

    /// Passes the trailers in the payload of the last frame to a raw caller.
    pub(super) fn pass_trailers(&self, payload: &[u8]) {
        if let Some((meter, StreamDirection::Download)) = &self.meter
            && let Some(trailers) = super::trailers::read(payload)
        {
            meter.receive_trailers(trailers);
        }
    }

    /// Passes complete item frames to the application. Waits while too many bytes are queued.
    pub(in crate::wire) async fn pass(&mut self, run: Bytes) -> Result<(), ReceiverGone> {
        let mut charge = None;
        if let Some((meter, direction)) = &self.meter {
            let charge = charge.insert(Box::new(Charge::empty(Arc::clone(meter), *direction)));
            charge.resize(run.len()).map_err(|why| ReceiverGone { unreadable: Some(why) })?;
        }
        if run.len() > SMALL_BYTES {
            self.waiting_bytes += run.len();
            if self.waiting_bytes > RECEIVED_BYTES_MAX {
                self.runs.emptied().await;
                self.waiting_bytes = run.len();
            }
        }
        self.runs.send(Run { bytes: run, charge }).await.map_err(|why| self.gone(why))
    }

    /// Resolves when the application stops receiving items.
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

/// Decodes an item, catching panics. A panic in `Deserialize` fails the stream, not the receiving handler.
/// Otherwise a peer could restart a service with a single item.
#[inline]
fn decode_caught<T: DeserializeOwned>(
    codec: Codec,
    item: &[u8],
    role: Role,
    field_names: Option<&Arc<FieldNames>>,
) -> Result<T, BadArguments> {
    let _checked = field_names.map(FieldNames::apply);
    catch_unwind(AssertUnwindSafe(|| codec.read(item, role)))
        .unwrap_or_else(|_panic| Err(BadArguments::panicked()))
}

// === impl ItemDecoder ===

impl<T: DeserializeOwned + Send + 'static> Stream for ItemDecoder<T> {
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
                    // Free the memory now, because the application may spend a long time on this item.
                    (this.run, this._charge) = (Chunk::default(), None);
                }
                match decoded {
                    Some(decoded) => return Poll::Ready(Some(decoded.map_err(|error| this.give_up(&error)))),
                    None => continue,
                }
            }
            let Some(runs) = &mut this.runs else { return Poll::Ready(None) };
            let Some(run) = ready!(runs.poll_recv(cx))? else { return Poll::Ready(None) };
            (this.run, this._charge) = (Chunk::of(run.bytes), run.charge);
        }
    }
}

impl<T: DeserializeOwned + Send + 'static> ItemDecoder<T> {
    /// Decodes the item in this range of the current run. Returns `None` if it was offloaded to the blocking
    /// pool.
    #[inline]
    fn decode(&mut self, range: std::ops::Range<usize>) -> Option<Result<T, BadArguments>> {
        let (codec, role, item) = (self.codec, self.role, &self.run.bytes[range]);
        if let Some(shared) = codec.share(&self.run.bytes, item) {
            return Some(Ok(shared));
        }
        // A stream may also be received on a thread outside tokio, where decoding delays no calls.
        if item.len() <= OFFLOAD_BYTES || Handle::try_current().is_err() {
            return Some(decode_caught(codec, item, role, self.field_names.as_ref()));
        }
        let (item, field_names) = (self.run.bytes.slice_ref(item), self.field_names.clone());
        self.offloaded =
            Some(task::spawn_offloaded(move || decode_caught(codec, &item, role, field_names.as_ref())));
        None
    }

    /// Fails the stream at an undecodable item, and reports the cause to the channel.
    #[cold]
    fn give_up(&mut self, error: &BadArguments) -> Failure {
        let failure =
            Failure::unknown(self.unreadable, format!("an item of the stream cannot be read: {error}"));
        (self.run, self._charge) = (Chunk::default(), None);
        if let Some(runs) = self.runs.take() {
            runs.give_up(failure.clone());
        }
        failure
    }
}
