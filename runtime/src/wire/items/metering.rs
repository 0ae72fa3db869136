//! Keeps an upload charged to its caller's [`Meter`] until the handler on another node has read it.
//!
//! The caller's node charges the frames before it sends them. The service's node reports with `Read` how many
//! bytes have left the handler's queue. `Consumed` counts the bytes that enter that queue.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::encoding::{ItemFrames, Outgoing};
use crate::{
    call::{
        Failure,
        meter::{Meter, StreamDirection},
    },
    wire::{
        control,
        credit::ChannelCredit,
        messages::{Consumed, control::Kind},
    },
};

/// A handler's node reports its progress in a metered upload once it has read this many further bytes.
const REPORT_BYTES_MIN: u64 = 2 << 10;

/// The charge for an upload. It must live as long as the call, because items may stay unread long after the
/// last one was sent.
#[derive(Debug)]
pub(crate) struct RemoteUpload(ChannelCredit);

/// Charges frames before they are sent.
struct Charged {
    items: Box<dyn Outgoing>,
    channel: ChannelCredit,
}

/// The meter on the service's node, which reports to the caller's node.
#[derive(Debug)]
pub(crate) struct ReadReporter {
    channel: ChannelCredit,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    read: u64,
    reported: u64,
}

// === impl RemoteUpload ===

impl RemoteUpload {
    pub(crate) fn new(channel: ChannelCredit, meter: Arc<dyn Meter>) -> Self {
        channel.session.uploads.insert(channel.channel, meter);
        Self(channel)
    }

    /// Wraps the upload's items.
    pub(crate) fn charge(&self, items: Box<dyn Outgoing>) -> Box<dyn Outgoing> {
        Box::new(Charged { items, channel: self.0.clone() })
    }
}

impl Drop for RemoteUpload {
    fn drop(&mut self) {
        self.0.session.uploads.remove(self.0.channel);
    }
}

// === impl Charged ===

impl Outgoing for Charged {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<ItemFrames> {
        let frames = ready!(self.items.poll_frames(cx));
        let ChannelCredit { session, channel } = &self.channel;
        let bytes = frames.pieces.iter().map(Bytes::len).sum();
        Poll::Ready(match session.uploads.add_sent(*channel, bytes, session.is_supported()) {
            Ok(()) => frames,
            Err(why) => ItemFrames::last(Vec::new(), Some(&why)),
        })
    }

    fn give_up(self: Box<Self>, why: Failure) {
        // The handler has dropped its stream, but the call may continue.
        self.channel.session.uploads.remove(self.channel.channel);
        self.items.give_up(why);
    }
}

// === impl ReadReporter ===

impl ReadReporter {
    pub(crate) fn new(channel: ChannelCredit) -> Self {
        Self { channel, progress: Mutex::default() }
    }
}

impl Meter for ReadReporter {
    fn charge_reply(&self, _: usize) -> Result<(), Failure> {
        Ok(())
    }

    fn resize_items(&self, _: StreamDirection, from: usize, to: usize) -> Result<(), Failure> {
        let (ChannelCredit { session, channel }, mut progress) = (&self.channel, self.progress.lock());
        progress.read += from.saturating_sub(to) as u64;
        if progress.read >= progress.reported + REPORT_BYTES_MIN {
            progress.reported = progress.read;
            control::send(
                &session.control,
                Kind::Read(Consumed { channel: channel.0, bytes: progress.read }),
            );
        }
        Ok(())
    }
}
