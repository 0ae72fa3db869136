//! The fuzz target for unary gRPC requests.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use connectrpc::envelope::{Envelope, flags};

use super::{only_message, parse_grpc_timeout};

/// Reads the bytes as a request body, and as the value of `grpc-timeout`.
///
/// # Panics
/// `connectrpc` reads another message, or the timeout is longer than gRPC can express.
pub fn gateway_unary(bytes: &[u8]) {
    let mut rest = BytesMut::from(bytes);
    let envelope = Envelope::decode(&mut rest).ok().flatten();
    let expected = envelope.filter(|envelope| envelope.flags == flags::DATA && rest.is_empty());
    assert_eq!(only_message(&Bytes::copy_from_slice(bytes)), expected.map(|envelope| envelope.data));
    assert!(parse_grpc_timeout(bytes).is_none_or(|timeout| timeout < Duration::from_hours(100_000_000)));
}
