//! Flow control for streams, so that stalled streams cannot fill the window that all channels of a session
//! share.
//!
//! The receiver reports its consumed bytes on the control channel. The sender may run ahead of that count by:
//!
//! - the stream's *own window*. A stalled receiver moves this much out of the transport, so it uses none of
//!   the session's window, regardless of how many streams stall;
//! - plus what it borrows from the shared *budget*, which is half of the session's window. Borrowing lets a
//!   stream saturate a high-latency link.

mod ledger;
mod uploads;

use std::{future::poll_fn, sync::Arc};

use parking_lot::Mutex;
use qmesh_transport::ChannelId;

use self::{ledger::Ledger, uploads::Uploads};
use crate::wire::{messages::Consumed, outbox::Outbox};

/// How many unconsumed bytes each stream may have without borrowing. This value is part of the protocol.
/// Streams borrow from half of `session_window`. Without credit, the sender waits.
pub(super) const OWN_WINDOW_BYTES: u64 = 256 * 1024;

/// The flow control of all streams of one session.
#[derive(Debug)]
pub(crate) struct SessionCredit {
    /// The control channel's outbox, which carries the reports.
    pub(super) control: Arc<Outbox>,
    ledger: Mutex<Ledger>,
    pub(super) uploads: Uploads,
}

/// The flow control of the streams on one channel.
#[derive(Clone, Debug)]
pub(crate) struct ChannelCredit {
    pub(super) session: Arc<SessionCredit>,
    pub(super) channel: ChannelId,
}

/// The credit of a stream that this node sends. Dropping it returns what the stream has borrowed.
#[derive(Debug)]
pub(crate) struct SendCredit(ChannelCredit);

impl SessionCredit {
    pub(crate) fn new(control: Arc<Outbox>) -> Self {
        Self { control, ledger: Mutex::default(), uploads: Uploads::default() }
    }

    pub(crate) fn handle_budget(&self, bytes: u64) {
        self.ledger.lock().set_budget(bytes);
    }

    /// Whether the peer supports stream credit, in which case the peer's streams wait for credit.
    pub(super) fn is_supported(&self) -> bool {
        self.ledger.lock().has_budget()
    }

    pub(crate) fn handle_consumed(&self, consumed: &Consumed) {
        self.ledger.lock().consumed(ChannelId(consumed.channel), consumed.bytes);
    }

    pub(crate) fn handle_read(&self, read: &Consumed) {
        self.uploads.read(ChannelId(read.channel), read.bytes);
    }

    pub(crate) fn channel(self: &Arc<Self>, channel: ChannelId) -> ChannelCredit {
        ChannelCredit { session: Arc::clone(self), channel }
    }
}

// === impl SendCredit ===

impl SendCredit {
    pub(crate) const fn new(channel: ChannelCredit) -> Self {
        Self(channel)
    }

    /// Waits for credit, and takes at most `wanted` bytes of it.
    pub(crate) async fn take(&self, wanted: usize) -> usize {
        let ChannelCredit { session, channel } = &self.0;
        let taken = poll_fn(|cx| session.ledger.lock().poll_take(cx, *channel, wanted as u64)).await;
        usize::try_from(taken).expect("the credit is at most `wanted`")
    }

    /// Waits until the receiver has consumed all bytes that the stream borrowed from the budget.
    pub(crate) async fn repaid(&self) {
        poll_fn(|cx| self.0.session.ledger.lock().poll_repaid(cx, self.0.channel)).await;
    }
}

impl Drop for SendCredit {
    fn drop(&mut self) {
        self.0.session.ledger.lock().remove(self.0.channel);
    }
}
