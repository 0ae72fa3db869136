//! Binary Protobuf, for the messages that are generated from a Rust contract's types.
//!
//! [`crate::protobuf`] describes how each type is laid out in a message.

pub(super) mod reader;
pub(super) mod value;
pub(super) mod wire;
pub(super) mod writer;
