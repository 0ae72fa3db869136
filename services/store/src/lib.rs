//! Stores for [durable](qmesh::Server::durable) entities and for mailboxes: a file ([`Embedded`]) or a database
//! (`Postgres`). [`Configured`] selects one of them by a setting of the node, and [`Cron`] schedules jobs.
//!
//! ```
//! use qmesh::prelude::*;
//! use qmesh_store::Configured;
//!
//! #[qmesh::service(name = "docs.Counter")]
//! trait Counter {
//!     async fn add(&mut self) -> u64;
//! }
//!
//! #[derive(Default, Serialize, Deserialize, Describe)]
//! struct Count(u64);
//!
//! impl Counter for Count {
//!     async fn add(&mut self) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//! }
//!
//! let server = CounterServer::per_key(|_key| Count::default()).durable(Configured);
//! ```
//!
//! Without the default feature `postgres`, the crate has only the file.

// The hidden modules are shared with the mailbox service. They are not a stable API.
#[doc(hidden)]
pub mod checksums;
mod configured;
mod cron;
mod embedded;
#[doc(hidden)]
pub mod encoding;
mod format;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod mailbox;
mod position;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod sharded;
#[doc(hidden)]
pub mod sorted;
#[cfg(any(test, feature = "__testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

#[cfg(feature = "postgres")]
pub use self::postgres::Postgres;
pub use self::{
    configured::Configured,
    cron::{Cron, InvalidCron},
    embedded::{DamagedRow, Embedded, Verification},
};
