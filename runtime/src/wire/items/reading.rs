//! Reads the frames of a stream, and reports to the sender what was consumed.

use std::{future::pending, time::Duration};

use tokio::time::sleep;

use crate::wire::{
    control,
    credit::{ChannelCredit, OWN_WINDOW_BYTES},
    frame::{Chunk, FrameError, Frames},
    messages::{Consumed, control::Kind},
};

/// A consumer that takes longer than this has stalled. Reading ahead for a fast consumer would only add a
/// copy.
const STALL_AFTER: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct StreamReader<'a> {
    frames: &'a mut Frames,
    credit: Option<ChannelCredit>,
    /// The bytes of all complete frames so far.
    taken: u64,
    /// The number of consumed bytes that was last reported to the sender.
    reported: u64,
}

impl<'a> StreamReader<'a> {
    /// Reads a stream that begins with the rest of `first`.
    pub(crate) fn new(frames: &'a mut Frames, first: &Chunk) -> Self {
        Self { credit: frames.credit.clone(), frames, taken: first.rest().len() as u64, reported: 0 }
    }

    /// Like [`Frames::next`]. All earlier frames count as consumed, and so does the start of an incomplete
    /// frame, which may be larger than the window.
    pub(crate) async fn next(&mut self) -> Result<Option<Chunk>, FrameError> {
        loop {
            match self.next_unless_crowded().await {
                // Too many frames are waiting for memory. With stream credit, wait anyway, because such a
                // frame uses none of the session's window.
                Err(FrameError::Crowded)
                    if self.credit.as_ref().is_some_and(|it| it.session.is_supported()) =>
                {
                    let memory = Box::pin(self.wait_for(self.frames.queue_for_memory())).await;
                    self.frames.grant(memory.ok_or(FrameError::Crowded)?);
                }
                read => return read,
            }
        }
    }

    async fn next_unless_crowded(&mut self) -> Result<Option<Chunk>, FrameError> {
        let Some(ChannelCredit { session, channel }) = &self.credit else { return self.frames.next().await };
        session.control.wait_for_room().await;
        let report = |incomplete: usize| {
            let bytes = self.taken + incomplete as u64;
            if bytes >= self.reported + OWN_WINDOW_BYTES / 2 {
                self.reported = bytes;
                control::send(&session.control, Kind::Consumed(Consumed { channel: channel.0, bytes }));
            }
        };
        let chunk = self.frames.next_with(report).await?;
        Ok(chunk.inspect(|chunk| self.taken += chunk.bytes.len() as u64))
    }

    /// Waits for the consumer. If the consumer stalls, reads ahead by up to the stream's own window (the
    /// bytes that it may always have in flight). These bytes then stop occupying the window that all channels
    /// of the session share.
    pub(crate) async fn wait_for<T>(&mut self, consumer: impl Future<Output = T>) -> T {
        let read_ahead = async {
            if self.credit.is_some() {
                sleep(STALL_AFTER).await;
                let bytes = (self.reported + OWN_WINDOW_BYTES).saturating_sub(self.taken);
                self.frames
                    .read_ahead(
                        usize::try_from(bytes).expect("the size is at most one window plus one frame"),
                    )
                    .await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            done = consumer => done,
            never = read_ahead => never,
        }
    }
}
