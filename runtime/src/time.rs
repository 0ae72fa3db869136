//! Time utilities: duration conversion and formatting, rate limits, and the wall clock of a node.

pub(crate) mod duration;
pub(crate) mod rate_limit;
pub(crate) mod wall_clock;

pub(crate) use wall_clock::WallClock;
