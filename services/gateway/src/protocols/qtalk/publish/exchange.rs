//! Forwards one mesh call to a peer's function: its values, its streams, and its outcome on failure.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use qmesh::{
    Cause, Context, Failure, Outcome, Reason, Receiver,
    raw::{AnswerMetadata, OwnError, RawAnswer, RawBody, RawCall, RawError},
};
use qmesh_ingress::open_ended::OpenEnded;
use qmesh_qtalk::{CallError, FrameError, FrameReader, FrameWriter, Peer, Reply};
use serde::de::IgnoredAny;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{PeerMethod, method::excerpt, values::Converter};

/// Maximum values that a function may return. With more, the call fails with the outcome *unknown* and the
/// reason *too large*.
const RETURN_VALUES_MAX: usize = 64;
/// Maximum total size of a function's return values. Beyond it, the call fails with the outcome *unknown* and
/// the reason *too large*.
const RETURN_BYTES_MAX: usize = 16 << 20;
/// Maximum length of a peer's error message. Longer messages are truncated.
const ERROR_BYTES_MAX: usize = 4096;
/// How qtalk's libraries report a panic. The protocol's errors are strings, without a code.
const PANIC_PREFIX: &str = "panic: ";
/// Timeout for a one-way send to a peer, which has no deadline of its own. After it, the channel is closed.
const ONE_WAY_MAX: Duration = Duration::from_secs(60);
/// Timeout for sending the frame that reports an aborted upload. After it, the channel is closed.
const ABORT_NOTICE_MAX: Duration = Duration::from_secs(1);

/// Reads the frames that a peer sends after its `Continue` response, while the caller's stream is sent to the
/// peer.
struct Frames {
    reader: FrameReader,
    /// The task that sends the caller's stream. `None` once that stream is complete.
    uploading: Option<JoinHandle<Result<(), Failure>>>,
    /// Aborts an unfinished upload when the call ends.
    _abort_upload_on_drop: DropGuard,
}

/// Calls the peer's function for `method`. Dropping the future or the response stream closes the channel, and
/// drops `in_flight_guard`.
///
/// # Errors
/// The peer's error message becomes the service's own error. A failure is *not executed* only if nothing was
/// sent; `call` is then unchanged and can be offered to another peer.
pub(crate) async fn call(
    cx: &Context,
    peer: &Peer,
    method: &PeerMethod,
    call: &mut RawCall,
    in_flight_guard: impl Send + 'static,
) -> Result<RawAnswer, RawError> {
    let has_streams = method.upload || method.download;
    let deadline = cx.deadline().or_else(|| (!has_streams).then(|| Instant::now() + ONE_WAY_MAX));
    let response = exchange(cx, peer, method, call, in_flight_guard);
    let Some(deadline) = deadline else { return response.await };
    timeout_at(deadline, response).await.unwrap_or_else(|_| {
        Err(unknown_outcome(Reason::DeadlineExceeded, "the peer has not answered within the call's time")
            .into())
    })
}

async fn exchange(
    cx: &Context,
    peer: &Peer,
    method: &PeerMethod,
    call: &mut RawCall,
    in_flight_guard: impl Send + 'static,
) -> Result<RawAnswer, RawError> {
    let converter = Converter { mesh: call.codec, peer: peer.codec() };
    let arguments =
        converter.arguments(method.parameters.as_deref(), call.arguments.clone()).map_err(|why| {
            let detail = format!("the service cannot read the arguments of `{}`: {why}", method.name);
            Failure::new(Outcome::NotExecuted, Reason::BadArguments, detail)
        })?;
    let reply = peer.call_frame(&method.selector, arguments).await;
    let Reply { value, continues, reader, writer, .. } =
        reply.map_err(|error| call_error(error, peer, converter))?;
    if continues && !method.upload && !method.download {
        let detail =
            "the peer has answered with Continue, but the method has no streams: publish it with one";
        return Err(unknown_outcome(Reason::BadReply, detail).into());
    }
    let streams = OpenEnded::new(cx.node_ref());
    let upload = call.upload.take().filter(|_| continues).map(|items| streams.upload(items));
    let call_ended = CancellationToken::new();
    // A peer may treat end of input as a cancellation, so the writer stays open even without an upload.
    let (uploading, idle_writer) = match upload {
        Some(items) => (Some(cx.node_ref().spawn(send(items, writer, converter, call_ended.clone()))), None),
        None => (None, Some(writer)),
    };
    let frames = Frames { reader, uploading, _abort_upload_on_drop: call_ended.drop_guard() };
    // `Continue` carries a value. For a method with streams, that value is null unless it is the first item.
    let is_null = |value: &Bytes| matches!(peer.codec().decode::<Option<IgnoredAny>>(value), Ok(None));
    let first = Some(value).filter(|value| !(method.upload || method.download) || !is_null(value));
    if method.download {
        let rest = stream::try_unfold((frames, in_flight_guard, idle_writer), |mut state| async move {
            Ok::<_, Failure>(state.0.next().await?.map(|frame| (frame, state)))
        });
        let frames = stream::iter(first.map(Ok::<_, Failure>)).chain(rest);
        let items = frames.map(move |frame| converter.for_mesh(&frame?).map_err(|why| unreadable(&why)));
        return Ok(RawBody::Items(streams.download(Receiver::from_stream(items))).into());
    }
    let mut values = frames.return_values(first).await?;
    values.extend(values.is_empty().then(|| peer.codec().null()));
    Ok(RawBody::Value(converter.answer(&values).map_err(|why| unreadable(&why))?).into())
}

/// Sends the caller's stream. If the stream fails, or `call_ended` is cancelled before it completes, the last
/// frame is an error frame.
async fn send(
    items: Receiver<Bytes>,
    mut writer: FrameWriter,
    converter: Converter,
    call_ended: CancellationToken,
) -> Result<(), Failure> {
    let sent = call_ended.run_until_cancelled(send_items(items, &mut writer, converter)).await;
    let sent = sent.unwrap_or_else(|| {
        Err(unknown_outcome(Reason::Cancelled, "the call ended before the caller's stream was complete"))
    });
    // Send an error frame, because the half-close alone would look like the end of a complete stream.
    if let Err(failure) = &sent
        && !matches!(timeout(ABORT_NOTICE_MAX, writer.fail(failure.detail())).await, Ok(Ok(())))
    {
        tracing::debug!(target: "qmesh::gateway", "cannot notify a peer that an upload was aborted");
    }
    sent
}

async fn send_items(
    mut items: Receiver<Bytes>,
    writer: &mut FrameWriter,
    converter: Converter,
) -> Result<(), Failure> {
    let aborted = |aborted: Failure| {
        unknown_outcome(aborted.reason(), format!("the caller's stream was aborted: {}", aborted.detail()))
    };
    let invalid_item = |why: String| {
        unknown_outcome(Reason::BadArguments, format!("an item of the stream cannot be read: {why}"))
    };
    while let Some(item) = items.recv().await.map_err(aborted)? {
        let frame = converter.for_peer(item).map_err(invalid_item)?;
        match writer.send(frame).await {
            Ok(()) => {}
            // The peer has stopped accepting items, or disconnected. The reader detects which.
            Err(FrameError::Channel(_) | FrameError::Session(_)) => break,
            Err(error) => return Err(frame_failure(&error)),
        }
    }
    Ok(())
}

impl Frames {
    /// The next frame. `None` when the peer has ended its stream.
    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        if let Some(uploading) = &mut self.uploading {
            let uploaded = tokio::select! {
                biased;
                uploaded = uploading => uploaded,
                frame = self.reader.receive() => return frame.map_err(|error| frame_failure(&error)),
            };
            self.uploading = None;
            uploaded.map_err(|_cancelled| unknown_outcome(Reason::Unavailable, "the node has stopped"))??;
        }
        self.reader.receive().await.map_err(|error| frame_failure(&error))
    }

    /// Reads all frames, because only the end of the stream shows how many values a function returns.
    async fn return_values(mut self, first: Option<Bytes>) -> Result<Vec<Bytes>, Failure> {
        let mut values = Vec::from_iter(first);
        while let Some(value) = self.next().await? {
            values.push(value);
            if values.len() > RETURN_VALUES_MAX
                || values.iter().map(Bytes::len).sum::<usize>() > RETURN_BYTES_MAX
            {
                let detail = format!(
                    "the peer returns more than {RETURN_VALUES_MAX} values, or {RETURN_BYTES_MAX} bytes"
                );
                return Err(unknown_outcome(Reason::TooLarge, detail));
            }
        }
        Ok(values)
    }
}

/// Converts a failed call to the caller's error. Every message of the peer, even `not found`, is the
/// service's own error.
fn call_error(error: CallError, peer: &Peer, converter: Converter) -> RawError {
    match error {
        CallError::NotSent(why) => {
            let reason = match why {
                _ if peer.session().is_closed() => Reason::Unavailable,
                FrameError::TooLong { .. } => Reason::TooLarge,
                _ => Reason::Overloaded,
            };
            Failure::new(Outcome::NotExecuted, reason, format!("the peer did not get the call: {why}")).into()
        }
        CallError::Unknown(why) => frame_failure(&why).into(),
        CallError::Remote(text) => {
            let text = excerpt(&text, ERROR_BYTES_MAX);
            let cause = text.starts_with(PANIC_PREFIX).then_some(Cause::Uncaught);
            match converter.mesh.encode(&text) {
                Ok(value) => {
                    OwnError { value: value.into(), text, code: None, metadata: AnswerMetadata::default() }
                        .with_cause(cause)
                        .into()
                }
                Err(error) => unreadable(&error.to_string()).into(),
            }
        }
    }
}

/// Builds the failure for a frame error in a call that the peer may have received.
fn frame_failure(error: &FrameError) -> Failure {
    let reason = match error {
        FrameError::Session(_) | FrameError::Channel(_) | FrameError::Missing(_) | FrameError::Cut => {
            Reason::ConnectionLost
        }
        FrameError::Failed(text) => {
            let detail =
                format!("the peer has ended its stream with an error: {}", excerpt(text, ERROR_BYTES_MAX));
            return unknown_outcome(Reason::BadReply, detail);
        }
        FrameError::TooLong { .. } => Reason::TooLarge,
        FrameError::NoRoom { .. } => Reason::Overloaded,
        _ => Reason::BadReply,
    };
    unknown_outcome(reason, format!("the call to the peer failed: {error}"))
}

fn unreadable(why: &str) -> Failure {
    unknown_outcome(Reason::BadReply, format!("the peer's answer cannot be read: {why}"))
}

fn unknown_outcome(reason: Reason, detail: impl Into<String>) -> Failure {
    Failure::new(Outcome::Unknown, reason, detail)
}
