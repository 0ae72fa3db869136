//! The wire format of a channel: frames, transport buffers, and the messages that open and control channels.

pub(crate) mod channel_end;
pub(crate) mod control;
pub(crate) mod credit;
pub(crate) mod delegated_caller;
pub(crate) mod failure_code;
pub(crate) mod frame;
pub(crate) mod framed;
pub(crate) mod head;
pub(crate) mod idle_close_offers;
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
pub(crate) mod proofs;
pub(crate) mod rank;
pub(crate) mod stream_pace;
mod trace;
pub(crate) mod unread;

use crate::config::Limits;

/// Backpressure threshold for a channel's unwritten bytes. Above it, one-way sends wait, `try_send` fails,
/// and a service stops reading calls from the channel.
pub(crate) const HIGH_WATER: usize = 256 * 1024;

/// The largest payload of a frame that a caller sends.
pub(crate) const fn request_bytes_max(limits: &Limits) -> usize {
    limits.message_bytes_max + FRAME_OVERHEAD + head::bytes_max(limits)
}

/// Allowance for the bytes in a frame's payload other than the call's head (its metadata, trace and limits)
/// and its arguments or reply.
pub(crate) const FRAME_OVERHEAD: usize = 64;
