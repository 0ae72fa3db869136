//! An incoming call, as passed to a raw handler.

use std::fmt;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use super::{Dialect, FrameError, FrameReader, FrameWriter, Peer, frame, header::OutgoingHeader};
use crate::{Codec, CodecError};

/// An incoming call whose first argument frame has arrived.
///
/// If it is dropped without a response, the caller receives the handler's error, or else an error saying that
/// there was no response.
pub struct Call {
    pub(super) peer: Peer,
    pub(super) selector: String,
    /// The selector as the caller wrote it, before it was cleaned.
    pub(super) spelling: String,
    pub(super) dialect: Dialect,
    /// The first argument frame, not decoded.
    pub(super) arguments: Bytes,
    pub(super) reader: FrameReader,
    pub(super) writer: PendingWriter,
}

/// The writer of a call that has no response yet. Dropping it returns the writer to the task that serves the
/// channel.
pub(super) struct PendingWriter(Option<(FrameWriter, oneshot::Sender<FrameWriter>)>);

// === impl Call ===

impl Call {
    /// The selector, [cleaned](super::clean_selector): `/chat/Chat/History`.
    pub fn selector(&self) -> &str {
        &self.selector
    }

    /// The selector as the caller wrote it: `chat.Chat.History`.
    pub fn spelling(&self) -> &str {
        &self.spelling
    }

    /// The dialect of the call and of its response.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// The codec of all frames.
    pub fn codec(&self) -> Codec {
        self.peer.codec()
    }

    /// The peer that serves the call. It can call the caller while this call is open.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The first argument frame, neither decoded nor validated.
    pub fn arguments(&self) -> &Bytes {
        &self.arguments
    }

    /// Decodes the first argument frame.
    ///
    /// # Errors
    ///
    /// As [`Codec::decode`].
    pub fn decode<A: DeserializeOwned>(&self) -> Result<A, CodecError> {
        self.codec().decode(&self.arguments)
    }

    /// Receives the next argument frame. Caller and handler must agree on which frame is the last.
    ///
    /// # Errors
    ///
    /// As [`FrameReader::receive`].
    pub async fn receive(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.reader.receive().await
    }

    /// Discards all further input on this channel. A handler that reads no further frames
    /// should call this before it waits, since the session otherwise buffers up to a window of them.
    pub fn discard_input(&mut self) {
        self.reader.discard_input();
    }

    /// Waits until the caller has cancelled the call, or the session has ended.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.writer.get().closed()
    }

    /// Responds with one value, and closes the channel.
    ///
    /// # Errors
    ///
    /// The value cannot be encoded, or the caller has disconnected or is not reading.
    pub async fn answer<T: Serialize + ?Sized>(self, value: &T) -> Result<(), FrameError> {
        let frame = frame::from_value(self.codec(), value)?;
        self.respond_ok([frame], false).await.map(drop)
    }

    /// Responds with several already encoded values, and closes the channel. An empty slice is sent as one
    /// null.
    ///
    /// # Errors
    ///
    /// The caller has disconnected or is not reading.
    pub async fn answer_frames(self, values: &[Bytes]) -> Result<(), FrameError> {
        if values.is_empty() {
            return self.answer(&()).await;
        }
        let frames = values.iter().map(|value| frame::from_encoded(self.codec(), value));
        let frames = frames.collect::<Result<Vec<_>, _>>()?;
        self.respond_ok(frames, false).await.map(drop)
    }

    /// Responds with an error, and closes the channel.
    ///
    /// # Errors
    ///
    /// The caller has disconnected or is not reading.
    pub async fn fail(mut self, text: &str) -> Result<(), FrameError> {
        self.discard_input();
        let frames = OutgoingHeader::failure(self.codec(), self.dialect, text)?;
        self.writer.take().write_response(frames, self.peer.0.config.answer_timeout).await
    }

    /// Responds with `Continue` and an already encoded first value. The channel stays open for frames or raw
    /// bytes in both directions.
    ///
    /// After this, a handler error or panic only closes the channel. Use [`FrameWriter::fail`] to report an
    /// error to the caller.
    ///
    /// # Errors
    ///
    /// The caller has disconnected or is not reading.
    pub async fn proceed(self, first: Bytes) -> Result<(FrameReader, FrameWriter), FrameError> {
        let frame = frame::from_encoded(self.codec(), &first)?;
        self.respond_ok([frame], true).await
    }

    pub(super) async fn respond_ok(
        mut self,
        values: impl IntoIterator<Item = Bytes>,
        continues: bool,
    ) -> Result<(FrameReader, FrameWriter), FrameError> {
        if !continues {
            self.discard_input();
        }
        let header = frame::from_value(
            self.codec(),
            &OutgoingHeader { dialect: self.dialect, error: None, continues },
        )?;
        let mut writer = self.writer.take();
        writer.write_response([header].into_iter().chain(values), self.peer.0.config.answer_timeout).await?;
        Ok((self.reader, writer))
    }
}

/// Omits the arguments, which may be secret.
impl fmt::Debug for Call {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Call").field("selector", &self.selector).finish_non_exhaustive()
    }
}

// === impl PendingWriter ===

impl PendingWriter {
    pub(super) fn new(writer: FrameWriter, return_tx: oneshot::Sender<FrameWriter>) -> Self {
        Self(Some((writer, return_tx)))
    }

    fn get(&self) -> &FrameWriter {
        &self.0.as_ref().expect("the writer is present until `take` or `drop`").0
    }

    fn take(mut self) -> FrameWriter {
        self.0.take().expect("the writer is present until `take` or `drop`").0
    }
}

impl Drop for PendingWriter {
    fn drop(&mut self) {
        if let Some((writer, return_tx)) = self.0.take() {
            // Ignore a failed send, which happens only if the runtime is shutting down.
            drop(return_tx.send(writer));
        }
    }
}
