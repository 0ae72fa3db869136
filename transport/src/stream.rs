//! Sessions over byte streams: TCP, Unix sockets, and any other ordered transport.
//!
//! ```text
//! dialer                                            acceptor
//!   |--- ClientHello ---------------------------------->|
//!   |<-- ServerHello, certificate, Finished ------------|
//!   |    checks the acceptor                            |
//!   |--- certificate, Finished; hello ----------------->|
//!   |                           checks the dialer       |
//!   |<-- hello -----------------------------------------|   or a TLS alert
//!   |    dial() resolves                                |
//! ```
//!
//! A hello carries the sender's limits (see `mux`). After that, both sides send multiplexer frames. Each
//! session has one task. A joining host uses the same TLS with another protocol: see `join`. Connections for
//! other protocols never reach this module: see `sniff`.

mod config;
mod connect;
mod dial;
mod driver;
mod endpoint;
mod greeting;
mod join;
mod listen;
mod liveness;
mod reason;
mod relayed;
mod scratch;
mod sessions;
mod side;
mod tcp;
mod tcp_stream;
#[cfg(unix)]
pub(crate) mod unix;
#[cfg(unix)]
mod unix_stream;
mod visit;
mod wire;

#[cfg(all(unix, feature = "stdio"))]
pub(crate) use self::sessions::Sessions;
pub use self::{config::StreamConfig, endpoint::StreamEndpoint, relayed::RelayedChannel};
pub(crate) use self::{join::ask_for_certificate, sessions::Ends};
