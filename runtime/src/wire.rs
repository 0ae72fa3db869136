//! The bytes of a channel: frames, the buffers in front of the transport, and the messages that
//! open and control channels.

pub(crate) mod channel_end;
pub(crate) mod control;
pub(crate) mod credit;
pub(crate) mod delegated_caller;
pub(crate) mod failure_code;
pub(crate) mod frame;
pub(crate) mod framed;
pub(crate) mod head;
pub(crate) mod items;
pub(crate) mod key_messages;
pub(crate) mod link;
pub(crate) mod messages;
pub(crate) mod methods;
pub(crate) mod notes;
pub(crate) mod outbox;
pub(crate) mod path_kind;
pub(crate) mod pipe;
pub(crate) mod priority;
pub(crate) mod rank;
pub(crate) mod rest_offers;
pub(crate) mod stream_pace;
mod trace;
pub(crate) mod unread;

use crate::config::Limits;

/// When more bytes than this wait to be written on a channel, one-way sends wait, and a service reads no
/// further calls from the channel. `try_send` fails.
pub(crate) const HIGH_WATER: usize = 256 * 1024;

/// The largest payload of a frame that a caller sends.
pub(crate) const fn request_bytes_max(limits: &Limits) -> usize {
    limits.message_bytes_max + FRAME_OVERHEAD + head::bytes_max(limits)
}

/// Bytes in the payload of a frame beside the head of a call and its arguments or answer.
pub(crate) const FRAME_OVERHEAD: usize = 64;
