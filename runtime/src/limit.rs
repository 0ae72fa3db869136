//! The named limits on a request's way: connections, calls and streams.
//!
//! An operator sets a [`Limit`] with `--limit NAME=N`, and a program with
//! [`Config::set_limit`](crate::Config::set_limit). The code that enforces it takes a [`Limiter`] from its node,
//! which reports to the log, to `qmesh doctor` and to the metric `qmesh.limit.reached`. [`Slots`] let a burst wait.
//!
//! ```
//! use qmesh::limit::{Limit, Slots};
//!
//! # async fn serve(node: qmesh::NodeRef) -> Result<(), qmesh::Failure> {
//! let connections = Slots::new(node.limiter(Limit::TcpConnections));
//! let slot = connections.take().await?;
//! # Ok(())
//! # }
//! ```

mod limiter;
mod names;
mod slots;

pub use self::{
    limiter::Limiter,
    names::Limit,
    slots::{Slot, Slots},
};
pub(crate) use self::{limiter::Limiters, names::VALUE_MAX};

#[cfg(test)]
mod tests;
