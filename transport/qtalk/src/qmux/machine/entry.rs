//! Per-channel state.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use crate::qmux::window::{ReceiveWindow, SendWindow};

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) stage: Stage,
    /// Whether this side opened the channel.
    pub(super) is_opened_here: bool,
    /// The application has closed the channel. The entry is kept only until `unsent` is empty.
    pub(super) is_released: bool,

    pub(super) receive_window: ReceiveWindow,
    /// Received data that the application has not read yet.
    pub(super) unread: VecDeque<u8>,
    /// The application has stopped reading, so input is discarded.
    pub(super) discards_input: bool,
    pub(super) has_received_eof: bool,

    pub(super) send_window: SendWindow,
    /// The rest of the last write.
    pub(super) unsent: Bytes,
    /// `unsent` is held back until it fits in one DATA message.
    pub(super) must_not_split: bool,
    /// A write is blocked on flow control.
    pub(super) wants_window: bool,
    /// A write will never be sent completely.
    pub(super) has_lost_data: bool,
    /// The channel is queued for space in the output.
    pub(super) is_queued: bool,
    /// How long `unsent` has waited for window since the last DATA.
    pub(super) blocked_for: Duration,
    pub(super) eof: Eof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// This side has sent OPEN, and has no response yet. A Go peer may send any message before that response,
    /// even CLOSE.
    Opening {
        has_peer_closed: bool,
    },
    Refused,
    Open {
        /// The peer's id for this channel.
        remote: u32,
    },
    /// The peer has sent CLOSE, and this side has responded. Data that arrived before the CLOSE can still be
    /// read.
    Closed,
}

/// Progress of the outgoing EOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eof {
    NotRequested,
    AfterUnsent,
    Sent,
}

// === impl Entry ===

impl Entry {
    pub(super) fn new(stage: Stage, receive_window: ReceiveWindow) -> Self {
        Self {
            stage,
            is_opened_here: matches!(stage, Stage::Opening { .. }),
            is_released: false,
            receive_window,
            unread: VecDeque::new(),
            discards_input: false,
            has_received_eof: false,
            send_window: SendWindow::default(),
            unsent: Bytes::new(),
            must_not_split: false,
            wants_window: false,
            has_lost_data: false,
            is_queued: false,
            blocked_for: Duration::ZERO,
            eof: Eof::NotRequested,
        }
    }

    /// Whether the channel still processes DATA, WINDOW_ADJUST, EOF and CLOSE.
    pub(super) const fn accepts_input(&self) -> bool {
        matches!(self.stage, Stage::Open { .. } | Stage::Opening { has_peer_closed: false })
    }

    /// Appends to a single buffer that never exceeds the window, so that tiny messages add no memory
    /// overhead.
    pub(super) fn store(&mut self, bytes: &[u8]) {
        let needed = self.unread.len() + bytes.len();
        if needed > self.unread.capacity() {
            let doubled = (2 * self.unread.capacity()).min(self.receive_window.size() as usize);
            self.unread.reserve_exact(needed.max(doubled) - self.unread.len());
        }
        self.unread.extend(bytes);
    }

    pub(super) fn discard_unsent(&mut self) {
        self.has_lost_data |= !self.unsent.is_empty();
        self.unsent = Bytes::new();
    }
}
