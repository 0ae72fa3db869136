//! The HTTP server.
//!
//! # Modules, in reading order
//! - `body`, `items`, `problem`, `websocket`: bodies, uploads, error responses and
//!   upgrades, which the protocols use
//! - `certificate`, `origins`, `files`: the TLS certificate, CORS and host checks, and static files
//! - `publications`: the hosts and prefixes of published HTTP services
//! - `trusted_proxies`: the proxies in front whose headers are believed
//! - `router`, `connection`: select the protocol for each request, and drive one connection

pub(crate) mod body;
pub(crate) mod certificate;
pub(crate) mod connection;
pub(crate) mod files;
pub(crate) mod items;
pub(crate) mod origins;
mod problem;
pub(crate) mod publications;
pub(crate) mod router;
pub(crate) mod trusted_proxies;
pub(crate) mod websocket;
