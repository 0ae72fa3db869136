//! Whole messages in frames, for opening and refusing channels.

use bytes::{Buf, Bytes, BytesMut};
use prost::{DecodeError, Message};

use crate::{
    call::{Failure, Reason},
    wire::{
        failure_code,
        frame::{self, FrameError, Frames, RawFrame, kind},
        messages::{Open, WireFailure},
    },
};

/// Reads the first frame of a channel that must be a call channel. `None` if the peer closed the
/// channel without a frame.
pub(crate) async fn read_request(frames: &mut Frames) -> Result<Option<Open>, FrameError> {
    match frames.first().await? {
        Some(RawFrame { kind: kind::OPEN, payload }) => decode(kind::OPEN, payload).map(Some),
        Some(RawFrame { kind: other, .. }) => Err(FrameError::Unexpected(other)),
        None => Ok(None),
    }
}

/// Decodes the payload of a frame of this kind.
pub(crate) fn decode<M: Message + Default>(kind: u8, payload: impl Buf) -> Result<M, FrameError> {
    M::decode(payload).map_err(|_bad| FrameError::Malformed(kind))
}

/// Encodes a Protobuf message as a frame.
pub(crate) fn encode(kind: u8, message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(frame::HEADER_BYTES + message.encoded_len());
    frame::put(&mut bytes, kind, |buffer| message.encode_raw(buffer));
    bytes.freeze()
}

/// Frames a payload that is already encoded.
pub(crate) fn raw(kind: u8, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(frame::HEADER_BYTES + payload.len());
    frame::put(&mut bytes, kind, |buffer| buffer.extend_from_slice(payload));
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
