//! Tests of the transports through their public API.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod conformance;
mod insecure_tls;
mod joining;
mod memory;
mod quic;
mod streams;
#[cfg(feature = "websocket")]
mod websocket;
