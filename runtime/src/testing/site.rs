//! Per-node test state, which survives restarts of the node.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::contract::{Code, Status};

/// How often a stalled reader checks whether its fault has been cleared.
const STALL_POLL: Duration = Duration::from_millis(100);

/// A gray failure of a node's program, while the node itself stays healthy. It affects only code that
/// consults the node's [`Site`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "gray failure")]
pub enum Sickness {
    /// [`Site::dependency`] fails after a millisecond.
    FailsFast,
    /// [`Site::dependency`] never returns.
    Hangs,
    /// [`Site::before_read`] waits.
    StalledReader,
    /// Calls made from this node carry a request that makes the handler panic. The test's calling code must
    /// check [`Site::sickness`] and send such requests itself.
    PoisonCalls,
}

/// A node's slot in a test mesh: its number, its name, and the faults injected into its program. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct Site {
    number: usize,
    name: Arc<str>,
    /// The delay that `be_slow` adds to a handler.
    slowness: Arc<Mutex<Duration>>,
    /// The injected gray failure, if any.
    sickness: Arc<Mutex<Option<Sickness>>>,
}

impl Site {
    pub(super) fn new(number: usize) -> Self {
        Self {
            number,
            name: format!("node-{number}").into(),
            slowness: Arc::default(),
            sickness: Arc::default(),
        }
    }

    /// Returns the node's number, starting at 0.
    #[must_use]
    pub const fn number(&self) -> usize {
        self.number
    }

    /// The name of the node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sleeps for the delay set by the [`Slow`](super::Fault::Slow) fault, which is initially zero. Call it
    /// in handlers that this fault should slow down.
    pub async fn be_slow(&self) {
        let slowness = *self.slowness.lock();
        if !slowness.is_zero() {
            sleep(slowness).await;
        }
    }

    /// Returns the gray failure set by the [`Sick`](super::Fault::Sick) fault, if any.
    #[must_use]
    pub fn sickness(&self) -> Option<Sickness> {
        *self.sickness.lock()
    }

    /// Simulates a call to a dependency that only this node uses, such as its database connection. Call it in
    /// handlers.
    ///
    /// # Errors
    /// [`Code::Unavailable`], while the node [fails fast](Sickness::FailsFast).
    pub async fn dependency(&self) -> Result<(), Status> {
        match self.sickness() {
            Some(Sickness::FailsFast) => {
                sleep(Duration::from_millis(1)).await;
                Err(Status::new(Code::Unavailable, format!("{} has lost a dependency", self.name)))
            }
            Some(Sickness::Hangs) => std::future::pending().await,
            _ => Ok(()),
        }
    }

    /// Waits while the node's [readers are stalled](Sickness::StalledReader). Call it before reading from a stream.
    pub async fn before_read(&self) {
        while self.sickness() == Some(Sickness::StalledReader) {
            sleep(STALL_POLL).await;
        }
    }

    pub(super) fn set_sickness(&self, sickness: Option<Sickness>) {
        *self.sickness.lock() = sickness;
    }

    pub(super) fn slow_down(&self, by: Duration) {
        *self.slowness.lock() = by;
    }
}
