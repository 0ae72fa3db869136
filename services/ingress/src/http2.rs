//! The limit on the requests of an HTTP/2 connection, which streams and long polls do not use up.
//!
//! A client queues the requests beyond `SETTINGS_MAX_CONCURRENT_STREAMS`. That is the right backpressure for a batch,
//! but a health check must not queue behind subscriptions. The announced value therefore follows the number of requests
//! that only wait. h2 cannot change it on an open connection, so `announcer` sends it between h2's `frames`.

mod announcer;
mod frames;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod load;
mod pace;

pub use self::announcer::Announcer;
pub(crate) use self::{
    load::Load,
    pace::{BATCH_LATENCIES, Pace},
};
