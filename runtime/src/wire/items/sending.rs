//! Writes the frames of a stream to its channel, and notifies the peer if the stream is aborted.

use std::{future::poll_fn, time::Duration};

use bytes::Bytes;
use qmesh_transport::{ChannelWriter, WriteError};
use tokio::time::timeout;

use super::encoding::{ItemFrames, Outgoing};
use crate::{
    call::{Failure, Reason},
    wire::{
        channel_end,
        credit::SendCredit,
        frame::Frames,
        stream_pace::{Slice, StreamPace},
    },
};

/// Time for an aborted stream to send its reason before the channel is reset. It is shorter than the grace
/// period of a draining node.
const ABORT_TIMEOUT: Duration = Duration::from_millis(400);

/// The credit and pacing that throttle a stream, in addition to the transport.
#[derive(Debug)]
pub(crate) struct Throttle<'a> {
    pace: Option<&'a StreamPace>,
    credit: Option<SendCredit>,
}

/// Why a stream was not sent completely.
enum Interruption {
    /// This node aborted the stream.
    Cut(Failure),
    /// The peer stopped reading, or the channel failed.
    Stopped(WriteError),
}

/// Sends a stream until it is complete, until `cut` resolves with a reason to end it early, or
/// until the peer reads no further items.
pub(crate) async fn send(
    mut items: Box<dyn Outgoing>,
    writer: &mut ChannelWriter,
    throttle: Throttle<'_>,
    cut: impl Future<Output = Failure>,
) -> Result<(), WriteError> {
    let mut frames = ItemFrames::default();
    tokio::pin!(cut);
    let interruption = loop {
        frames = tokio::select! {
            biased;
            why = &mut cut => break Interruption::Cut(why),
            frames = poll_fn(|cx| items.poll_frames(cx)) => frames,
            why = writer.stopped() => break Interruption::Stopped(why),
        };
        tokio::select! {
            biased;
            written = write(&mut frames, writer, &throttle) => match written {
                Ok(()) if frames.is_last => {
                    drop(items);
                    tokio::select! {
                        biased;
                        () = throttle.settle(writer) => return Ok(()),
                        _ = cut => return Ok(()),
                    }
                }
                Ok(()) => {}
                Err(why) => break Interruption::Stopped(why),
            },
            why = &mut cut => break Interruption::Cut(why),
        }
    };
    match interruption {
        Interruption::Cut(why) => {
            items.give_up(why.clone());
            send_cut(writer, frames, &why).await
        }
        Interruption::Stopped(why) => {
            items.give_up(match &why {
                WriteError::Stopped(code) => channel_end::from_reset(*code).unwrap_or_else(stopped_reading),
                WriteError::Ended => stopped_reading(),
                other => channel_end::connection_lost(other),
            });
            Err(why)
        }
    }
}

/// Writes frames. If this is cancelled, `frames` holds the bytes that are not written yet.
async fn write(
    frames: &mut ItemFrames,
    writer: &mut ChannelWriter,
    throttle: &Throttle<'_>,
) -> Result<(), WriteError> {
    for piece in &mut frames.pieces {
        throttle.write(writer, piece).await?;
        // Drop the empty piece, which would otherwise keep its allocation while the stream waits for its next
        // item.
        drop(std::mem::take(piece));
    }
    Ok(())
}

/// The failure for a stream whose receiver stopped reading.
pub(in crate::wire) fn stopped_reading() -> Failure {
    Failure::unknown(Reason::Cancelled, "the other side stopped reading the stream")
}

/// Aborts a stream: writes the `rest` of its last frames, and then the reason unless those frames already end
/// the stream. Resets the channel if the peer does not read them in time.
async fn send_cut(writer: &mut ChannelWriter, mut rest: ItemFrames, why: &Failure) -> Result<(), WriteError> {
    let unthrottled = Throttle { pace: None, credit: None };
    let writing = async {
        write(&mut rest, writer, &unthrottled).await?;
        if rest.is_last {
            return Ok(());
        }
        write(&mut ItemFrames::last(Vec::new(), Some(why)), writer, &unthrottled).await
    };
    if let Ok(written) = timeout(ABORT_TIMEOUT, writing).await {
        return written;
    }
    writer.reset(channel_end::reset_code(why));
    Err(WriteError::Ended)
}

// === impl Throttle ===

impl<'a> Throttle<'a> {
    /// Creates the throttle for the stream that this node sends on the channel of `frames`.
    pub(crate) fn new(frames: &Frames, pace: Option<&'a StreamPace>) -> Self {
        Self { pace, credit: frames.credit.clone().map(SendCredit::new) }
    }

    /// Writes bytes of the stream. If this is cancelled, `bytes` holds the part that is not written yet.
    pub(crate) async fn write(
        &self,
        writer: &mut ChannelWriter,
        bytes: &mut Bytes,
    ) -> Result<(), WriteError> {
        while !bytes.is_empty() {
            let length = match &self.credit {
                Some(credit) => tokio::select! {
                    biased;
                    length = credit.take(bytes.len()) => length,
                    why = writer.stopped() => return Err(why),
                },
                None => bytes.len(),
            };
            let mut slice = Slice::new(bytes, length);
            match self.pace {
                Some(pace) => pace.write(writer, &mut slice.unwritten).await?,
                None => writer.write(&mut slice.unwritten).await?,
            }
        }
        Ok(())
    }

    /// After the last write, waits until the receiver has consumed or dropped the bytes that the stream
    /// borrowed from the session's budget. They occupy the session's window until then.
    pub(crate) async fn settle(&self, writer: &mut ChannelWriter) {
        let Some(credit) = &self.credit else { return };
        tokio::select! {
            biased;
            () = credit.repaid() => {}
            _ = writer.stopped() => {}
        }
    }
}
