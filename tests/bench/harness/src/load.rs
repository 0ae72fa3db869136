//! The load of a driver: calls in a closed or an open loop, or numbered messages at full speed.

mod calls;
mod counter;
mod flow;
mod lifetimes;
mod paced;
mod timer;

pub(crate) use self::calls::{Window, closed_loop};
pub(crate) use self::{
    counter::SharedCounts,
    flow::{End, sequence},
    paced::open_loop,
};
pub use self::{
    counter::{Counter, Tally},
    flow::{Flow, ItemsRequest},
    lifetimes::{LifetimeGuard, Lifetimes},
};
