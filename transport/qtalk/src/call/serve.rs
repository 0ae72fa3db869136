//! Serves one channel: reads the call, runs its handler, and answers if the handler did not.

use std::{any::Any, panic::AssertUnwindSafe, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::{sync::oneshot, time::timeout};

use super::{
    Call, Dialect, FrameError, FrameReader, FrameWriter, Peer, clean_selector,
    header::{Answer, CALL_HEADER_BYTES_MAX, CallHeader},
    incoming::Unanswered,
};
use crate::{Channel, ChannelReader};

/// Maximum gap in the remainder of a rejected frame, which is discarded so that a Go caller gets to read the
/// error. After it, or after `request_timeout`, the channel is closed.
const REST_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum length of a handler's error message. Longer messages are truncated.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// A call that still needs an answer, and the error that it gets.
struct Failure {
    writer: FrameWriter,
    text: String,
    /// The other half, if the caller may still be writing a frame that was refused.
    rest: Option<ChannelReader>,
}

pub(super) async fn channel(peer: Peer, channel: Channel) {
    let mut dialect = peer.dialect();
    let Some(Failure { mut writer, text, rest }) = run(&peer, channel, &mut dialect).await else { return };
    let answer = async {
        let frames = Answer::failure(peer.codec(), dialect, &text)?;
        writer.write_answer(frames, peer.0.config.answer_timeout).await
    };
    if let Err(why) = answer.await {
        tracing::debug!(%why, "the error of a call did not reach its caller");
    } else if let Some(rest) = rest {
        writer.close_write();
        if timeout(peer.0.config.request_timeout, skip(rest)).await.is_err() {
            tracing::debug!("a caller went on with a refused frame until the timeout");
        }
    }
}

/// Throws the rest of a refused frame away. A caller in Go reads the error only if its write succeeds.
async fn skip(mut rest: ChannelReader) {
    while let Ok(Ok(Some(_))) = timeout(REST_PAUSE_MAX, rest.read()).await {}
}

async fn run(peer: &Peer, channel: Channel, dialect: &mut Dialect) -> Option<Failure> {
    let (mut reader, writer) = peer.frames(channel);
    let (state, time) = (&peer.0, peer.0.config.request_timeout);
    let mut held = peer.hold();
    let request = timeout(time, read(peer, &mut reader, dialect)).await;
    let request = request.unwrap_or(Err(FrameError::Stalled(time))).and_then(|(spelling, arguments)| {
        held.grow_to(arguments.len() + reader.waiting())?;
        Ok((spelling, arguments))
    });
    let (spelling, arguments) = match request {
        Ok(request) => request,
        Err(why) => {
            let is_refused = matches!(why, FrameError::TooLong { .. } | FrameError::NoRoom { .. });
            let rest = is_refused.then(|| reader.into_channel());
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

    let (tx, unanswered) = oneshot::channel();
    let (peer, dialect, writer) = (peer.clone(), *dialect, Unanswered::new(writer, tx));
    let call = Call { peer, selector, spelling, dialect, arguments, reader, writer };
    let error = match AssertUnwindSafe(async { handler.run(call).await }).catch_unwind().await {
        Ok(result) => result.err().map(|why| shortened(why.to_string())),
        Err(panic) => Some(format!("panic: {}", message(&*panic))),
    };
    // The handler may have given the call to another task.
    match (unanswered.await, error) {
        (Ok(writer), Some(text)) => Some(Failure { writer, text, rest: None }),
        (Ok(writer), None) => {
            Some(Failure { writer, text: "the function ended without an answer".to_owned(), rest: None })
        }
        (Err(_), Some(why)) => {
            tracing::debug!(why, "a handler failed after it began to answer");
            None
        }
        (Err(_), None) => None,
    }
}

/// Reads the selector and the first frame of arguments.
///
/// Even a call that will be refused is read that far: a caller in Go that cannot write its arguments does not read
/// the error.
async fn read(
    peer: &Peer,
    reader: &mut FrameReader,
    dialect: &mut Dialect,
) -> Result<(String, Bytes), FrameError> {
    let header = reader.require("the header", CALL_HEADER_BYTES_MAX).await?;
    let CallHeader { dialect: heard, selector } = CallHeader::decode(peer.codec(), &header)?;
    // The header would keep its whole chunk in memory.
    drop(header);
    *dialect = heard;
    peer.0.heard_short.store(heard == Dialect::Short, Relaxed);
    let arguments = reader.require("the arguments", usize::MAX).await?;
    // The arguments count for as long as the handler runs, and must not count twice.
    reader.release();
    Ok((selector, arguments))
}

/// The text of a handler's error may come from the other side, and nothing counts it while it waits for window.
fn shortened(text: String) -> String {
    if text.len() <= ERROR_BYTES_MAX {
        return text;
    }
    format!("{}…", &text[..text.floor_char_boundary(ERROR_BYTES_MAX)])
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("the panic has no text")
}
