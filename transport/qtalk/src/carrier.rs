//! Transports ("carriers") for sessions, and their addresses.
//!
//! - `address`: address parsing
//! - `dialer`, `listener`: the client and server sides
//! - `tcp`, `websocket`, `child`, `stdio`: byte streams and messages, which carry qmux, qtalk's protocol for
//!   multiplexing channels
//! - `quic`: qtalk's binding to QUIC, whose streams are the channels

mod address;
mod child;
mod dialer;
mod listener;
pub(crate) mod quic;
mod stdio;
mod tcp;
mod websocket;

use std::{io, time::Duration};

pub use qmesh_transport::{Credentials, PeerIdentity, outside::PortCertificate};

pub use self::{
    address::{Address, AddressError, HostPort, Target},
    dialer::Dialer,
    listener::{Arrival, ListenOptions, Listener, Visitor},
    websocket::UpgradeCheck,
};

/// Timeout for connecting, including all handshakes. After it, the connection is closed.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);

/// Applies the handshake timeout.
async fn with_handshake_timeout<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_elapsed| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no handshake within {} s", HANDSHAKE_TIME_MAX.as_secs()),
        )
    };
    tokio::time::timeout(HANDSHAKE_TIME_MAX, Box::pin(handshake)).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests;
