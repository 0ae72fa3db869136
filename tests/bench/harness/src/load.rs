//! The load of a driver: calls in a closed loop, or numbered messages at full speed.

mod calls;
mod counter;
mod flow;
mod lifetimes;

pub(crate) use self::calls::{Window, closed_loop};
pub(crate) use self::{
    counter::SharedCounts,
    flow::{End, sequence},
};
pub use self::{
    counter::{Counter, Tally},
    flow::{Flow, ItemsRequest},
    lifetimes::{LifetimeGuard, Lifetimes},
};
