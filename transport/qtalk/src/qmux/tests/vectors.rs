//! The bytes that qtalk-go's encoder writes for each message.

use super::hex;
use crate::qmux::{Decoder, Message, Piece};

/// Each entry has a message, its payload, and the encoding of both in hexadecimal.
const VECTORS: [(Message, &str, &str); 9] = [
    (Message::Open { sender: 10, window: 1024, packet_max: 1 << 31 }, "", "64 0000000a 00000400 80000000"),
    (Message::Open { sender: 0, window: 1 << 30, packet_max: 1 << 24 }, "", "64 00000000 40000000 01000000"),
    (
        Message::OpenConfirmation { recipient: 20, sender: 10, window: 1024, packet_max: 1 << 31 },
        "",
        "65 00000014 0000000a 00000400 80000000",
    ),
    (Message::OpenFailure { recipient: 20 }, "", "66 00000014"),
    (Message::WindowAdjust { recipient: 20, bytes: 1024 }, "", "67 00000014 00000400"),
    (Message::Data { recipient: 10, length: 5 }, "Hello", "68 0000000a 00000005 48656c6c6f"),
    (Message::Data { recipient: 1, length: 0 }, "", "68 00000001 00000000"),
    (Message::Eof { recipient: 10 }, "", "69 0000000a"),
    (Message::Close { recipient: 10 }, "", "6a 0000000a"),
];

#[test]
fn each_message_is_written_as_its_vector() {
    for (message, payload, vector) in VECTORS {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        assert_eq!((bytes.len(), payload.len()), (message.header_bytes(), message.payload_bytes()));
        assert_eq!([&bytes, payload.as_bytes()].concat(), hex(vector), "{message:?}");
    }
}

#[test]
fn the_vectors_are_read_wherever_the_stream_is_split() {
    let stream = hex(&VECTORS.map(|(_, _, vector)| vector).concat());
    for chunk_bytes in 1..=stream.len() {
        let (mut decoder, mut messages, mut payload) = (Decoder::default(), Vec::new(), Vec::<u8>::new());
        for mut part in stream.chunks(chunk_bytes) {
            while let Some(piece) = decoder.decode(&mut part).unwrap() {
                match piece {
                    Piece::Message(message) => messages.push(message),
                    Piece::Payload { recipient: 10, bytes } => payload.extend(bytes),
                    Piece::Payload { .. } => panic!("{piece:?}"),
                }
            }
        }
        assert_eq!(messages, VECTORS.map(|(message, ..)| message));
        assert_eq!(payload, b"Hello");
    }
}
