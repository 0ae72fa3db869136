//! Calls by method name with encoded arguments and replies, for gateways and tools without a compiled
//! contract.

mod attached;
mod call;
mod client;
mod method_routes;
mod record;
mod streams;

pub use self::{
    attached::{ProxyReply, RawMethod, StreamStatus},
    client::{RawClient, RawRequest},
};
pub(crate) use self::{
    call::{StreamingCall, call, call_with_streams},
    method_routes::{MethodRoutes, attempts_by_name, route_to_method, route_to_signature},
    record::names,
    streams::{EncodedStreams, ReplyWithStream, StartedStreams},
};
