//! What the machine knows of one channel.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use crate::qmux::window::{ReceiveWindow, SendWindow};

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) stage: Stage,
    pub(super) is_opened_here: bool,
    /// The program has closed the channel. The entry stays only until `unsent` is empty.
    pub(super) is_released: bool,

    pub(super) receive_window: ReceiveWindow,
    pub(super) unread: VecDeque<u8>,
    /// The program reads no more, so input is thrown away.
    pub(super) discards: bool,
    pub(super) has_peer_ended: bool,

    pub(super) send_window: SendWindow,
    /// The rest of the last write.
    pub(super) unsent: Bytes,
    /// `unsent` waits until it can be one DATA.
    pub(super) is_whole: bool,
    /// A write was not taken for lack of window.
    pub(super) wants_window: bool,
    /// A write will never be sent completely.
    pub(super) has_lost_data: bool,
    /// The channel waits in the queue for room in the output.
    pub(super) is_queued: bool,
    /// How long `unsent` has waited for window since the last DATA.
    pub(super) waited: Duration,
    pub(super) eof: Eof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// OPEN has no answer yet. Go can send everything before that answer, even CLOSE.
    Opening {
        has_peer_closed: bool,
    },
    Refused,
    Open {
        remote: u32,
    },
    /// The peer's CLOSE has been answered. Data that arrived before it can still be read.
    Closed,
}

/// This side's end-of-file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eof {
    Unasked,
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
            discards: false,
            has_peer_ended: false,
            send_window: SendWindow::default(),
            unsent: Bytes::new(),
            is_whole: false,
            wants_window: false,
            has_lost_data: false,
            is_queued: false,
            waited: Duration::ZERO,
            eof: Eof::Unasked,
        }
    }

    /// Whether DATA, WINDOW_ADJUST, EOF and CLOSE still mean something.
    pub(super) const fn listens(&self) -> bool {
        matches!(self.stage, Stage::Open { .. } | Stage::Opening { has_peer_closed: false })
    }

    /// Appends to one buffer that is never larger than the window, so that tiny messages cost no
    /// more than their payload.
    pub(super) fn store(&mut self, bytes: &[u8]) {
        let needed = self.unread.len() + bytes.len();
        if needed > self.unread.capacity() {
            let doubled = (2 * self.unread.capacity()).min(self.receive_window.size() as usize);
            self.unread.reserve_exact(needed.max(doubled) - self.unread.len());
        }
        self.unread.extend(bytes);
    }

    pub(super) fn lose_unsent(&mut self) {
        self.has_lost_data |= !self.unsent.is_empty();
        self.unsent = Bytes::new();
    }
}
