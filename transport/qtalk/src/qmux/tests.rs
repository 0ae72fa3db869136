//! Test harness: the test acts as the state machine's peer, with messages written in hexadecimal.

mod bounds;
mod endings;
mod probes;
mod quirks;
mod sessions;
mod vectors;
mod windows;

use std::task::Poll;

use bytes::Bytes;

use super::{ChannelId, Machine, Message, SessionError, Violation};
use crate::Config;

/// The OPEN message that qtalk-go and qtalk-js send to open a channel with the id 7.
const OPEN_7: &str = "64 00000007 40000000 01000000";
/// The confirmation of `OPEN_7`. This side's first channel has a window of 2 MiB and packets of 1 MiB.
const CONFIRM_7: &str = "65 00000007 00000000 00200000 00100000";
/// This side's id for its first channel.
const FIRST: ChannelId = ChannelId(0);

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<_> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    digits.chunks(2).map(|pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

/// The bytes of a message, with zeros as its payload.
fn bytes_of(message: Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    [bytes, vec![0; message.payload_bytes()]].concat()
}

/// # Panics
/// If `bytes` ends in the middle of a message.
fn messages(mut bytes: &[u8]) -> Vec<Message> {
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let message = Message::decode(bytes).unwrap().expect("a whole message");
        bytes = &bytes[message.header_bytes() + message.payload_bytes()..];
        messages.push(message);
    }
    messages
}

#[track_caller]
fn ready<T, E: std::fmt::Debug>(poll: Poll<Result<T, E>>) -> T {
    let Poll::Ready(result) = poll else { panic!("the operation is still pending") };
    result.unwrap()
}

impl Machine {
    /// Creates a machine with the default settings.
    fn fresh() -> Self {
        Self::new(Config::default())
    }

    /// Creates a machine that has accepted the peer's channel as [`FIRST`].
    fn accepted(open: &str) -> Self {
        let mut machine = Self::fresh();
        machine.receives(open).assert_sent(CONFIRM_7);
        assert_eq!(ready(machine.accept()), FIRST);
        machine
    }

    fn receives(&mut self, text: &str) -> &mut Self {
        self.receive(&hex(text));
        self
    }

    /// Asserts that the output is exactly `text`, and that the session is still open.
    #[track_caller]
    fn assert_sent(&mut self, text: &str) -> &mut Self {
        assert!(self.reason().is_none(), "{:?}", self.reason());
        assert_eq!(self.take_output(), hex(text));
        self
    }

    #[track_caller]
    fn writes(&mut self, id: ChannelId, data: impl Into<Bytes>) -> &mut Self {
        ready(self.write(id, &mut data.into()));
        self
    }

    /// Asserts that the session has ended without sending a message.
    #[track_caller]
    fn assert_violation(&mut self, expected: Violation) {
        let reason = self.reason();
        assert!(matches!(reason, Some(SessionError::Protocol(found)) if *found == expected), "{reason:?}");
        assert!(!self.has_output() && !self.wants_input());
    }
}
