//! What the requests of a connection share with its announcer.

use std::sync::atomic::{AtomicU64, AtomicUsize};

use futures_util::task::AtomicWaker;

#[derive(Debug, Default)]
pub(crate) struct Load {
    /// The open requests that only wait.
    pub(crate) waiting: AtomicUsize,
    /// Woken when `waiting` changes.
    pub(crate) announcer: AtomicWaker,
    /// The streams that are announced beyond the limit.
    pub(crate) extra: AtomicUsize,
    /// The highest value of `extra` so far.
    pub(crate) extra_peak: AtomicUsize,
    pub(crate) received_bytes: AtomicU64,
}
