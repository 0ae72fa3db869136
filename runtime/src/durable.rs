//! Durable entities: state that survives crashes and moves, without storage code.
//!
//! ```
//! # use std::time::Duration;
//! use qmesh::{prelude::*, testing::MemoryStore};
//!
//! #[qmesh::service(name = "docs.Cart")]
//! trait Cart {
//!     async fn add(&mut self, cx: &Context, item: String) -> usize;
//! }
//!
//! #[derive(Default, Serialize, Deserialize, Describe)]
//! struct Basket(Vec<String>);
//!
//! impl Cart for Basket {
//!     async fn add(&mut self, cx: &Context, item: String) -> usize {
//!         cx.remind("expire", Duration::from_secs(3600));
//!         self.0.push(item);
//!         self.0.len()
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = CartServer::per_key(|_| Basket::default())
//!     .durable(MemoryStore::new())
//!     .reminder("expire", async |_: &mut Basket, cx: &Context| cx.delete_entity());
//! let cart = CartClient::local(server).await?.by_key("ada");
//! assert_eq!(cart.add("a pear").idempotency_key("click-7").await?, 1);
//! assert_eq!(cart.add("a pear").idempotency_key("click-7").await?, 1);
//! # Ok(())
//! # }
//! ```
//!
//! Each `&mut self` call or job is a *turn*: its state, reminders and outbox commit together, before its reply
//! leaves. [`cx.remind`](crate::Context::remind) compiles in any handler, but **panics outside a `&mut self`
//! method or job of a durable entity**. So do `after_commit`, `put_row` and `delete_entity`.
//!
//! [`Server::durable`](crate::Server::durable) has the guarantees. In production, pass it `Configured` from the
//! crate `qmesh-store`, for a file or PostgreSQL. [`Store`] and [`Table`] are for authors of other stores.

mod admin;
mod commits;
mod definition;
mod derives;
mod format;
mod guard;
mod idempotency;
mod index;
mod raw;
mod scanner;
mod server;
mod service;
mod shards;
mod store;
mod turns;

#[doc(hidden)]
pub use self::derives::DerivesSerdeAndDescribe;
#[doc(hidden)]
pub use self::{
    definition::UNSTORED_KEYWORDS,
    format::record::DUE_NOW,
    guard::{Owned, StoreGuard, StoreId, StoreRecord},
};
pub use self::{
    definition::{Schedule, State},
    format::terms::{COVERAGE, terms},
    index::{
        catalog::Catalog,
        find::{Find, Keys},
    },
    raw::{RawEntities, RawState},
    store::{
        Action, Applied, Found, Listed, Operation, Place, Row, Store, StoreError, StoredReply, Table, Write,
    },
    turns::activation::Activation,
};
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) use self::{
    format::{backup::fuzz as fuzz_backup, record::fuzz as fuzz_record},
    turns::rows::preview as preview_row,
};
#[doc(hidden)]
pub use crate::report::STATE_PREFIX;
pub use crate::{
    client::{Storable, StoredCall, StoredResponse},
    service::shard_of,
};

/// Waits until the earlier turns of the entity whose handler calls this are stored, and returns at once elsewhere.
///
/// Calls, streams and topics wait by themselves. Await this before you show the state in any other way.
///
/// # Errors
/// The entity can store no further change: *not sent*.
pub fn output_gate() -> impl Future<Output = Result<(), crate::Failure>> {
    crate::call::output_gate::open()
}
