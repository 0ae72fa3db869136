//! Serves one channel: reads the call, runs its handler, and responds if the handler did not.

use std::{panic::AssertUnwindSafe, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::{sync::oneshot, time::timeout};

use super::{
    Call, Dialect, FrameError, FrameReader, FrameWriter, Peer, clean_selector,
    header::{CALL_HEADER_BYTES_MAX, CallHeader, OutgoingHeader},
    incoming::PendingWriter,
};
use crate::{Channel, ChannelReader, qmux::panic_message};

/// Idle timeout while discarding the rest of a rejected frame. Discarding lets a Go caller finish its write
/// and read the error. The channel is closed after this timeout, or after `request_timeout` in total.
const DISCARD_IDLE_MAX: Duration = Duration::from_secs(1);
/// Maximum length of a handler's error message. Longer messages are truncated.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// An error response that has yet to be sent.
struct Failure {
    writer: FrameWriter,
    text: String,
    /// The read half, if the caller may still be writing a rejected frame.
    rest: Option<ChannelReader>,
}

/// Serves the call on an incoming channel, and sends the error response if the call fails.
pub(super) async fn channel(peer: Peer, channel: Channel) {
    let mut dialect = peer.dialect();
    let Some(Failure { mut writer, text, rest }) = run(&peer, channel, &mut dialect).await else { return };
    let send_error = async {
        let frames = OutgoingHeader::failure(peer.codec(), dialect, &text)?;
        writer.write_response(frames, peer.0.config.answer_timeout).await
    };
    if let Err(why) = send_error.await {
        tracing::debug!(%why, "the error of a call did not reach its caller");
    } else if let Some(rest) = rest {
        writer.close_write();
        if timeout(peer.0.config.request_timeout, discard_rest(rest)).await.is_err() {
            tracing::debug!("a caller kept sending a refused frame until the timeout");
        }
    }
}

/// Closes a channel that does not fit into memory. The error is sent only if that is possible without
/// waiting.
pub(super) fn shed(peer: &Peer, channel: Channel) {
    let (_reader, mut writer) = peer.frame_halves(channel);
    let send_error = async {
        let text = "the call was not run: there is no memory for further channels; try again later";
        let frames = OutgoingHeader::failure(peer.codec(), peer.dialect(), text)?;
        writer.write_response(frames, peer.0.config.answer_timeout).await
    };
    if !matches!(send_error.now_or_never(), Some(Ok(()))) {
        tracing::debug!("a channel that does not fit into memory was closed without an error");
    }
}

/// Discards the rest of a rejected frame. A Go caller reads the error only if its write succeeds.
async fn discard_rest(mut rest: ChannelReader) {
    while let Ok(Ok(Some(_))) = timeout(DISCARD_IDLE_MAX, rest.read()).await {}
}

/// Reads the call and runs its handler. Returns the error response that remains to be sent, if any.
async fn run(peer: &Peer, channel: Channel, dialect: &mut Dialect) -> Option<Failure> {
    let (mut reader, writer) = peer.frame_halves(channel);
    let (state, time_limit) = (&peer.0, peer.0.config.request_timeout);
    let mut reservation = peer.new_reservation();
    let request = timeout(time_limit, read_request(peer, &mut reader, dialect)).await;
    let request =
        request.unwrap_or(Err(FrameError::Stalled(time_limit))).and_then(|(spelling, arguments)| {
            reservation.grow_to(arguments.len() + reader.waiting())?;
            Ok((spelling, arguments))
        });
    let (spelling, arguments) = match request {
        Ok(request) => request,
        Err(why) => {
            let is_refused = matches!(why, FrameError::TooLong { .. } | FrameError::NoRoom { .. });
            let rest = reader.into_channel().filter(|_| is_refused);
            return Some(Failure { writer, text: format!("the call was not read: {why}"), rest });
        }
    };

    let selector = clean_selector(&spelling);
    let callback = state.callbacks.lock().get(&selector).cloned();
    let Some(handler) = callback.as_ref().or_else(|| state.handlers.find(&selector)) else {
        return Some(Failure { writer, text: format!("not found: {selector}"), rest: None });
    };
    let Ok(_running) = state.calls.try_acquire() else {
        let limit = state.config.calls_max;
        let text =
            format!("the call was not run: {limit} calls of this session are running; try again later");
        return Some(Failure { writer, text, rest: None });
    };

    let (tx, returned_writer) = oneshot::channel();
    let (peer, dialect, writer) = (peer.clone(), *dialect, PendingWriter::new(writer, tx));
    let call = Call { peer, selector, spelling, dialect, arguments, reader, writer };
    let error = match AssertUnwindSafe(async { handler.run(call).await }).catch_unwind().await {
        Ok(result) => result.err().map(|why| truncate(why.to_string())),
        Err(panic) => Some(format!("panic: {}", panic_message(&*panic))),
    };
    // Wait until the writer is returned or used for a response, since the handler may have passed the call to
    // another task.
    match (returned_writer.await, error) {
        (Ok(writer), Some(text)) => Some(Failure { writer, text, rest: None }),
        (Ok(writer), None) => {
            Some(Failure { writer, text: "the function ended without a response".to_owned(), rest: None })
        }
        (Err(_), Some(why)) => {
            tracing::debug!(why, "a handler failed after it started to respond");
            None
        }
        (Err(_), None) => None,
    }
}

/// Reads the selector and the first argument frame.
///
/// The arguments are read even for a call that will be rejected, because a Go caller that cannot write its
/// arguments never reads the error.
async fn read_request(
    peer: &Peer,
    reader: &mut FrameReader,
    dialect: &mut Dialect,
) -> Result<(String, Bytes), FrameError> {
    let header = reader.require("the header", CALL_HEADER_BYTES_MAX).await?;
    let CallHeader { dialect: received_dialect, selector } = CallHeader::decode(peer.codec(), &header)?;
    // Drop the header, which would keep its whole chunk in memory.
    drop(header);
    *dialect = received_dialect;
    peer.0.last_call_was_short.store(received_dialect == Dialect::Short, Relaxed);
    let arguments = reader.require("the arguments", usize::MAX).await?;
    // Release the reader's reservation. `run` charges the arguments to the budget, and they must not be
    // charged twice.
    reader.release();
    Ok((selector, arguments))
}

/// Truncates a handler's error message. The remote side may control the length of the message, and no memory
/// budget covers it while the response is blocked on flow control.
fn truncate(text: String) -> String {
    if text.len() <= ERROR_BYTES_MAX {
        return text;
    }
    format!("{}…", &text[..text.floor_char_boundary(ERROR_BYTES_MAX)])
}
