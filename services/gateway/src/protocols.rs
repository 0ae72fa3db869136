//! One adapter for each protocol. An adapter decodes a request, passes it to `dispatch`, and encodes the
//! reply.
//!
//! # Modules, in reading order
//! - `cbor`: the reader and writer that `browser` and `qtalk` share
//! - `json`: HTTP with JSON
//! - `grpc`: gRPC, gRPC-Web and Connect
//! - `graphql`: GraphQL, with live queries
//! - `browser`: resumable sessions over WebSocket, with binary frames
//! - `yjs`: documents for `y-websocket` clients
//! - `proxy`: published HTTP services
//! - `qtalk`, `gopherpipe`: protocols with ports of their own

pub(crate) mod browser;
mod cbor;
pub(crate) mod gopherpipe;
pub(crate) mod graphql;
pub(crate) mod grpc;
pub(crate) mod json;
pub(crate) mod proxy;
pub mod qtalk;
pub(crate) mod yjs;

use futures_util::{future::BoxFuture, stream::BoxStream};

/// The incoming connections of one port, each as the future that serves it.
pub(crate) type IncomingConnections = BoxStream<'static, BoxFuture<'static, ()>>;
