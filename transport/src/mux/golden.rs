//! The golden vectors of this format.

use bytes::BytesMut;
use qmesh_test_support::golden;

use super::{
    Hello, Limits,
    frame::{Decoder, Header},
    varint::Decoded,
};
use crate::{CloseCode, ResetCode};

/// One frame of each kind, with its payload.
const FRAMES: [(Header, &[u8]); 9] = [
    (Header::Data { channel: 0, length: 5, is_last: false }, b"hello"),
    (Header::Data { channel: 0, length: 1, is_last: true }, b"!"),
    (Header::Reset { channel: 2, code: ResetCode::CANCELLED }, b""),
    (Header::Stop { channel: 2, code: ResetCode::DROPPED }, b""),
    (Header::Credit { channel: 4, bytes: 625_000 }, b""),
    (Header::Room { bytes: 32 << 20 }, b""),
    (Header::Ping { number: 1 }, b""),
    (Header::Pong { number: 1 }, b""),
    (Header::Close { code: CloseCode::SHUTDOWN, length: 13 }, b"shutting down"),
];

fn hello() -> Hello {
    Hello::new(Limits { channel_window: 1_250_000, session_window: 64 << 20, channels_max: 4096 })
}

#[test]
fn encodings_match_the_golden_vectors() {
    let (mut first, mut others) = (BytesMut::new(), BytesMut::new());
    hello().put(&mut first);
    for (header, payload) in FRAMES {
        header.put(&mut others);
        others.extend_from_slice(payload);
    }
    golden::compare("stream", [("stream_hello", first.to_vec()), ("stream_frames", others.to_vec())]);
}

#[test]
fn the_golden_vectors_decode() {
    let [first, others] = ["stream_hello", "stream_frames"].map(|name| golden::vector("stream", name));
    assert_eq!(Hello::get(&first), Ok(Some(Decoded { value: hello(), end: first.len() })));
    let mut rest = &others[..];
    for (header, payload) in FRAMES {
        assert_eq!(Decoder::default().next(&mut rest), Ok(Some(header)));
        rest = rest.strip_prefix(payload).unwrap();
    }
    assert!(rest.is_empty());
}
