//! Sends messages on the control channel of a session.

use prost::Message as _;

use crate::wire::{
    frame::{self, kind},
    messages::{Control, control::Kind},
    outbox::Outbox,
};

/// Sends a message to the peer.
pub(crate) fn send(outbox: &Outbox, kind: Kind) {
    let message = Control { kind: Some(kind) };
    // Ignore the error: if the control channel has ended, so has the session.
    let _ended = outbox.push(|buffer| {
        frame::put(buffer, kind::CONTROL, |buffer| message.encode_raw(buffer));
    });
}
