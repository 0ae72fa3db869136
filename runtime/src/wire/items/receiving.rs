//! Reads the frames of a stream from its channel, and finds out how the stream ends.

use prost::Message;
use qmesh_transport::ResetCode;

use super::{
    decoding::{Incoming, ReceiverGone, channel_ended},
    reading::StreamReader,
};
use crate::{
    call::{Failure, Outcome, Reason},
    wire::{
        channel_end, failure_code,
        frame::{Chunk, FrameError, Frames, HEADER_BYTES, RawFrame, kind},
        messages::WireFailure,
    },
};

/// The way in which an incoming stream ended.
pub(in crate::wire) enum IncomingEnd {
    /// The sender ended the stream: completely, or early with a reason. No frame may follow.
    Ended(Result<(), Failure>),
    /// This node stopped reading. The code is sent to the sender. The failure, if any, is passed to the local
    /// receiver.
    Stopped(ResetCode, Option<Failure>),
    /// The channel closed before the stream ended. The failure is passed to the local receiver. The result is
    /// an error if the sender violated the protocol.
    Lost(Failure, Result<(), FrameError>),
}

/// Receives a stream, starting with the rest of `chunk`, until it ends or `cut` resolves with a reason to
/// abort it. Notifies the sender if the application drops its receiver.
///
/// # Errors
/// Fails if the peer violated the protocol. The receiver is always notified of how the stream ended.
pub(crate) async fn receive(
    mut chunk: Chunk,
    frames: &mut Frames,
    mut items: Incoming,
    cut: impl Future<Output = Failure>,
) -> Result<(), FrameError> {
    let end = tokio::select! {
        biased;
        why = cut => IncomingEnd::Stopped(channel_end::reset_code(&why), Some(why)),
        end = receive_items(&mut chunk, frames, &mut items) => end,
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

async fn receive_items(chunk: &mut Chunk, frames: &mut Frames, items: &mut Incoming) -> IncomingEnd {
    let mut reader = StreamReader::new(frames, chunk);
    loop {
        chunk.release();
        if let Some(end) = reader.wait_for(take_items(chunk, items)).await {
            return end;
        }
        let next = tokio::select! {
            biased;
            next = reader.next() => next,
            gone = items.closed() => return gone.into(),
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
pub(in crate::wire) async fn take_items(chunk: &mut Chunk, items: &mut Incoming) -> Option<IncomingEnd> {
    let run = chunk.take_run(kind::ITEM);
    if !run.is_empty()
        && let Err(gone) = items.pass(run).await
    {
        return Some(gone.into());
    }
    if matches!(chunk.kind(), Some(kind::END | kind::CUT)) {
        items.pass_trailers(&chunk.rest()[HEADER_BYTES..]);
    }
    take_end(chunk)
}

/// Returns the failure with which these frames abort their stream, if they do.
pub(crate) fn failure_in(mut chunk: Chunk) -> Option<Failure> {
    chunk.take_run(kind::ITEM);
    if let IncomingEnd::Ended(result) = take_end(&mut chunk)? { result.err() } else { None }
}

fn take_end(chunk: &mut Chunk) -> Option<IncomingEnd> {
    let RawFrame { kind, payload } = chunk.next()?;
    Some(match kind {
        kind::END => IncomingEnd::Ended(Ok(())),
        kind::CUT => match WireFailure::decode(&chunk.bytes[payload]) {
            // The call has started, so its outcome is always unknown.
            Ok(cut) => IncomingEnd::Ended(Err(failure_code::from_wire(cut).with_outcome(Outcome::Unknown))),
            Err(_bad) => protocol_broken(FrameError::Malformed(kind)),
        },
        other => protocol_broken(FrameError::Unexpected(other)),
    })
}

fn protocol_broken(error: FrameError) -> IncomingEnd {
    IncomingEnd::Lost(Failure::unknown(Reason::Protocol, error.to_string()), Err(error))
}

/// Waits until the peer closes its half of the channel, on which no further frame is allowed.
///
/// # Errors
/// Fails if a frame arrives, which violates the protocol.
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

// === impl IncomingEnd ===

impl From<ReceiverGone> for IncomingEnd {
    fn from(gone: ReceiverGone) -> Self {
        // A meter's rejection is not the sender's fault.
        let code = match gone.unreadable.as_ref().map(Failure::reason) {
            Some(Reason::BadArguments | Reason::BadReply) => ResetCode::PROTOCOL,
            _ => ResetCode::DROPPED,
        };
        Self::Stopped(code, gone.unreadable)
    }
}
