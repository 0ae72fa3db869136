//! Durable entities: state that survives crashes and moves, without storage code.
//!
//! [`Server::durable`](crate::Server::durable) turns it on. The crate `qmesh-store` has stores for a file
//! and for PostgreSQL, and `qmesh::testing` has one in memory. The types here are for authors of other stores.
//!
//! Each `&mut self` call or job is a *turn*. When it ends, the entity's state, reminders, outbox and reply
//! join its next commit, and the next turn starts. One writer commits the changes of all entities together,
//! and then releases their replies.

mod admin;
mod backup;
mod barrier;
mod catalog;
mod context;
mod definition;
mod deletion;
mod entity;
mod gated;
mod guard;
mod held;
mod idempotency;
mod jobs;
mod outbox;
mod pause;
mod record;
mod row_ids;
mod rows;
mod scanner;
mod scrub;
mod server;
mod service;
mod store;
mod stored_reply;
mod stuck;
mod turn;
mod waker;
mod work;
mod writer;
mod written;

#[doc(hidden)]
pub use self::guard::{Owned, StoreGuard, StoreId, StoreRecord};
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) use self::{backup::fuzz as fuzz_backup, record::fuzz as fuzz_record};
pub use self::{
    catalog::Catalog,
    definition::{Schedule, State},
    store::{Action, Applied, Listed, Operation, Place, Row, Store, StoreError, StoredReply, Table, Write},
};
