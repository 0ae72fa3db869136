//! Time utilities: duration conversion and formatting, timeouts, rate limits, and the wall clock of a node.

pub(crate) mod clock_watch;
pub(crate) mod duration;
#[cfg_attr(not(feature = "run"), expect(unreachable_pub, dead_code, reason = "only `run` exports it"))]
pub mod own_delay;
pub(crate) mod rate_limit;
pub(crate) mod wall_clock;

pub(crate) use clock_watch::ClockWatch;
pub(crate) use wall_clock::WallClock;
