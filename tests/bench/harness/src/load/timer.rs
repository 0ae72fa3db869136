//! A high-resolution timer. tokio's own timer has a resolution of 1 ms, which is longer than most calls.

use std::{
    os::fd::{AsFd, AsRawFd, RawFd},
    time::Duration,
};

use anyhow::Result;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::{Interest, unix::AsyncFd};

/// A timerfd, which wakes a task through the runtime's I/O driver, as an incoming request would.
pub(super) struct Timer(AsyncFd<Descriptor>);

struct Descriptor(TimerFd);

// === impl Timer ===

impl Timer {
    #[expect(deprecated, reason = "the replacement is unsafe, and `Descriptor` owns its file descriptor")]
    pub(super) fn new() -> Result<Self> {
        let timer =
            TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
        Ok(Self(AsyncFd::with_interest(Descriptor(timer), Interest::READABLE)?))
    }

    /// Waits for `length`, which must not be zero.
    pub(super) async fn sleep(&mut self, length: Duration) -> Result<()> {
        // Setting the timer also discards its last expiration, so the descriptor is never read.
        self.0.get_ref().0.set(Expiration::OneShot(length.into()), TimerSetTimeFlags::empty())?;
        self.0.readable().await?.clear_ready();
        Ok(())
    }
}

// === impl Descriptor ===

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}
