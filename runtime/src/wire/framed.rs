//! Protobuf messages in frames, for opening and refusing channels.

use bytes::{Bytes, BytesMut};
use prost::{DecodeError, Message};

use crate::{
    call::{Failure, Reason},
    wire::{
        failure_code,
        frame::{self, FrameError, Frames, RawFrame, kind},
        key_messages::KeyAnswer,
        messages::{Open, Opened, WireFailure, Yielded},
    },
};

/// Reads the first frame of a channel that must be a call channel. `None` if the peer closed the
/// channel without a frame.
pub(crate) async fn read_request(frames: &mut Frames) -> Result<Option<Open>, FrameError> {
    match frames.first().await? {
        Some(RawFrame { kind: kind::OPEN, payload }) => {
            Open::decode(payload).map(Some).map_err(|_bad| FrameError::Malformed(kind::OPEN))
        }
        Some(RawFrame { kind: other, .. }) => Err(FrameError::Unexpected(other)),
        None => Ok(None),
    }
}

/// Decodes an update that a service sends on an open channel: the caller's permissions have changed, or the
/// service has stopped.
pub(crate) fn decode_update(payload: &[u8]) -> Result<Opened, FrameError> {
    Opened::decode(payload).map_err(|_bad| FrameError::Malformed(kind::OPENED))
}

/// Decodes the response to a query about keys.
pub(crate) fn decode_key_answer(payload: Bytes) -> Result<KeyAnswer, FrameError> {
    KeyAnswer::decode(payload).map_err(|_bad| FrameError::Malformed(kind::KEY_ANSWER))
}

/// Decodes the response of an instance that releases a key.
pub(crate) fn decode_yielded(payload: Bytes) -> Result<Yielded, FrameError> {
    Yielded::decode(payload).map_err(|_bad| FrameError::Malformed(kind::YIELDED))
}

/// Encodes a Protobuf message as a frame.
pub(crate) fn encode(kind: u8, message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(frame::HEADER_BYTES + message.encoded_len());
    frame::put(&mut bytes, kind, |buffer| message.encode_raw(buffer));
    bytes.freeze()
}

/// The frame that refuses a channel.
pub(crate) fn encode_refusal(failure: &Failure) -> Bytes {
    encode(kind::REFUSED, &failure_code::to_wire(failure))
}

/// Decodes the payload of a frame that refuses a channel.
pub(crate) fn decode_refusal(payload: Bytes) -> Failure {
    let unreadable = |error: DecodeError| Failure::not_sent(Reason::ConnectionLost, error.to_string());
    WireFailure::decode(payload).map_or_else(unreadable, failure_code::from_wire)
}
