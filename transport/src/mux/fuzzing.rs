//! Fuzz targets for the frames that a peer sends over a byte stream. See [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target panics where something is wrong")]

use std::task::{Context, Waker};

use bytes::{Bytes, BytesMut};

use super::{Batch, Hello, Limits, Mux, SideRole, Waiter, varint::Decoded};

/// Fuzzes the decoder of the hello frame.
pub fn transport_mux_hello(bytes: &[u8]) {
    if let Ok(Some(Decoded { value: hello, end: length })) = Hello::get(bytes) {
        assert!(length <= bytes.len());
        let mut again = BytesMut::new();
        hello.put(&mut again);
        assert_eq!(Hello::get(&again), Ok(Some(Decoded { value: hello, end: again.len() })));
    }
}

/// Fuzzes a session with the bytes that a peer sends after its hello, in chunks with a `u8` length prefix.
/// The receiving side reads and writes a little after each chunk.
pub fn transport_mux_session(mut bytes: &[u8]) {
    let limits = Limits { channel_window: 64, session_window: 128, channels_max: 4 };
    let mut side = Mux::new(SideRole::Acceptor, limits, limits, 256);
    let cx = Context::from_waker(Waker::noop());
    let mut buffer = BytesMut::new();
    while let Some((length, rest)) = bytes.split_first() {
        let (piece, rest) = rest.split_at(rest.len().min((*length).into()));
        side.receive(piece);
        bytes = rest;
        drop(side.poll_accept(Waiter::noop()));
        for channel in 0..4 {
            buffer.clear();
            drop(side.poll_read(channel, &cx, &mut buffer, 16));
            drop(side.poll_write(channel, &cx, &mut Bytes::from_static(b"word")));
        }
        side.assert_within_limits();
        side.take(&mut Batch::default(), 64);
        drop(side.take_woken());
    }
}
