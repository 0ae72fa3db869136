//! qtalk's RPC layer. Each call uses one channel, which carries a header and framed values, first from the
//! caller and then from the responder.

mod callback;
mod config;
mod error;
mod frame;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod handlers;
mod header;
mod incoming;
mod peer;
mod reader;
mod request;
mod room;
mod serve;
mod writer;

pub use self::{
    callback::{Callback, FunctionPointer},
    config::PeerConfig,
    error::{CallError, FrameError, HandlerError},
    handlers::Handlers,
    header::{Dialect, clean_selector},
    incoming::Call,
    peer::Peer,
    reader::FrameReader,
    request::{Reply, Request},
    room::Room,
    writer::FrameWriter,
};

#[cfg(test)]
mod tests;
