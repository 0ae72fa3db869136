//! The CPU time of a thread.

use std::time::Duration;

#[cfg(unix)]
use rustix::time::{ClockId, clock_gettime};

/// Returns the CPU time that this thread has used so far, with nanosecond resolution.
#[cfg(unix)]
pub(super) fn cpu_time() -> anyhow::Result<Duration> {
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}

/// Returns the elapsed time instead, which is an upper bound. It is close on an idle host, because a thread
/// in virtual time never sleeps.
#[cfg(not(unix))]
pub(super) fn cpu_time() -> anyhow::Result<Duration> {
    Ok(std::time::UNIX_EPOCH.elapsed()?)
}
