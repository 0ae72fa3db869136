//! The buffer of outgoing messages.

use std::mem;

use bytes::{Bytes, BytesMut};

use crate::qmux::Message;

/// Writers block while the output holds this many bytes. The last DATA message may exceed the limit.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// The session stops reading while the output holds this many bytes of control messages (all but DATA).
const CONTROL_BYTES_MAX: usize = 1 << 20;
/// Maximum buffer capacity retained for reuse.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// A sequence of complete, encoded messages.
#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: BytesMut,
    /// The size of the control messages in `bytes`.
    control_bytes: usize,
}

// === impl Output ===

impl Output {
    pub(super) fn control(&mut self, message: Message) {
        self.control_bytes += message.header_bytes();
        message.encode(&mut self.bytes);
    }

    pub(super) fn data(&mut self, recipient: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).expect("a payload fits a packet");
        let message = Message::Data { recipient, length };
        self.bytes.reserve(message.header_bytes() + payload.len());
        message.encode(&mut self.bytes);
        self.bytes.extend_from_slice(payload);
    }

    pub(super) fn take(&mut self) -> Bytes {
        self.control_bytes = 0;
        if self.bytes.len() > RETAINED_BYTES_MAX { mem::take(&mut self.bytes) } else { self.bytes.split() }
            .freeze()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn has_room_for_data(&self) -> bool {
        self.bytes.len() < OUTPUT_BYTES_MAX
    }

    pub(super) const fn has_room_for_control(&self) -> bool {
        self.control_bytes < CONTROL_BYTES_MAX
    }
}
