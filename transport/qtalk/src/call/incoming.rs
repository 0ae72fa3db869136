//! A call that we serve, as a raw handler sees it.

use std::fmt;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use super::{Dialect, FrameError, FrameReader, FrameWriter, Peer, frame, header::Answer};
use crate::{Codec, CodecError};

/// A call of the other side, whose first frame of arguments has arrived.
///
/// If it is dropped without an answer, the caller gets the handler's error, or else an error that says so.
pub struct Call {
    pub(super) peer: Peer,
    pub(super) selector: String,
    pub(super) spelling: String,
    pub(super) dialect: Dialect,
    pub(super) arguments: Bytes,
    pub(super) reader: FrameReader,
    pub(super) writer: Unanswered,
}

/// The writer of a call without an answer. Dropping it returns the writer to the task that serves the channel.
pub(super) struct Unanswered(Option<(FrameWriter, oneshot::Sender<FrameWriter>)>);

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

    /// The dialect of the call, and so of its answer.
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

    /// The first frame of arguments, neither decoded nor checked.
    pub fn arguments(&self) -> &Bytes {
        &self.arguments
    }

    /// Decodes the first frame of arguments.
    ///
    /// # Errors
    ///
    /// As [`Codec::decode`].
    pub fn decode<A: DeserializeOwned>(&self) -> Result<A, CodecError> {
        self.codec().decode(&self.arguments)
    }

    /// Receives a further frame of arguments. Caller and handler must agree on which frame is the last one.
    ///
    /// # Errors
    ///
    /// As [`FrameReader::receive`].
    pub async fn receive(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.reader.receive().await
    }

    /// Waits until the caller has cancelled the call, or the session has ended.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.writer.get().closed()
    }

    /// Answers with one value, and closes the channel.
    ///
    /// # Errors
    ///
    /// The codec cannot express the value, or the caller has gone or does not take the answer.
    pub async fn answer<T: Serialize + ?Sized>(self, value: &T) -> Result<(), FrameError> {
        let frame = frame::of_value(self.codec(), value)?;
        self.succeed([frame], false).await.map(drop)
    }

    /// Answers with several values that are encoded already, and closes the channel. No value is sent as one null.
    ///
    /// # Errors
    ///
    /// The caller has gone or does not take the answer.
    pub async fn answer_frames(self, values: &[Bytes]) -> Result<(), FrameError> {
        if values.is_empty() {
            return self.answer(&()).await;
        }
        let frames = values.iter().map(|value| frame::of_encoded(self.codec(), value));
        let frames = frames.collect::<Result<Vec<_>, _>>()?;
        self.succeed(frames, false).await.map(drop)
    }

    /// Answers with an error, and closes the channel.
    ///
    /// # Errors
    ///
    /// The caller has gone or does not take the answer.
    pub async fn fail(self, text: &str) -> Result<(), FrameError> {
        let frames = Answer::failure(self.codec(), self.dialect, text)?;
        self.writer.take().write_answer(frames, self.peer.0.config.answer_timeout).await
    }

    /// Answers with `Continue` and a first value that is encoded already. The channel stays open for frames or raw
    /// bytes in both directions.
    ///
    /// From then on an error or a panic of the handler just closes the channel. [`FrameWriter::fail`] tells the
    /// caller of an error.
    ///
    /// # Errors
    ///
    /// The caller has gone or does not take the answer.
    pub async fn proceed(self, first: Bytes) -> Result<(FrameReader, FrameWriter), FrameError> {
        let frame = frame::of_encoded(self.codec(), &first)?;
        self.succeed([frame], true).await
    }

    pub(super) async fn succeed(
        self,
        values: impl IntoIterator<Item = Bytes>,
        continues: bool,
    ) -> Result<(FrameReader, FrameWriter), FrameError> {
        let header =
            frame::of_value(self.codec(), &Answer { dialect: self.dialect, error: None, continues })?;
        let mut writer = self.writer.take();
        writer.write_answer([header].into_iter().chain(values), self.peer.0.config.answer_timeout).await?;
        Ok((self.reader, writer))
    }
}

/// Leaves out the arguments, which may be secret.
impl fmt::Debug for Call {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Call").field("selector", &self.selector).finish_non_exhaustive()
    }
}

// === impl Unanswered ===

impl Unanswered {
    pub(super) fn new(writer: FrameWriter, back: oneshot::Sender<FrameWriter>) -> Self {
        Self(Some((writer, back)))
    }

    fn get(&self) -> &FrameWriter {
        &self.0.as_ref().expect("only `take` and `drop` empty it").0
    }

    fn take(mut self) -> FrameWriter {
        self.0.take().expect("only `take` and `drop` empty it").0
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some((writer, back)) = self.0.take() {
            // The task is gone only if the runtime shuts down.
            drop(back.send(writer));
        }
    }
}
