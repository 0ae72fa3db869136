//! The frames of the protocol. Pure.

mod from_host;
mod from_worker;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    from_host::{HostFrame, Invocation, InvocationContext, Target, describe},
    from_worker::{Answer, Call, Commit, Download, Hello, Language, Options, OutboxCall, WorkerFrame},
};

/// The version of the protocol.
pub(crate) const VERSION: u64 = 1;
/// The items that the sender of a stream may send before it gets credit.
pub(crate) const WINDOW: usize = 32;

/// The first element of a frame.
mod kind {
    pub(super) const HELLO: u64 = 1;
    pub(super) const WELCOME: u64 = 2;
    pub(super) const CALL: u64 = 3;
    pub(super) const INVOKE: u64 = 4;
    pub(super) const REPLY: u64 = 5;
    pub(super) const ERROR: u64 = 6;
    pub(super) const FAILURE: u64 = 7;
    pub(super) const CANCEL: u64 = 8;
    pub(super) const ITEM: u64 = 9;
    pub(super) const END: u64 = 10;
    pub(super) const CREDIT: u64 = 11;
    pub(super) const PING: u64 = 12;
    pub(super) const PONG: u64 = 13;
    pub(super) const LOG: u64 = 14;
}
