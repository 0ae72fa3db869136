//! The same data on every node and in browsers, kept current: [maps](Map), [presence](Presence) and, with the
//! feature `documents`, Yjs documents.
//!
//! Each name has one *owner*, an entity on a node that runs the [`ReplicaService`]. The owner orders and stores
//! the changes. A node that opens the name keeps a *replica*, which all its readers share.
//!
//! ```
//! use qmesh::{Authority, MemoryNetwork, prelude::*, testing::MemoryStore};
//! use qmesh_replicas::{ReplicaService, Replicas};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let identity = Identity::issued_by(&Authority::ephemeral("example")?);
//! let node = Node::builder("web").identity(identity).memory(&MemoryNetwork::new(1));
//! let node = ReplicaService::new(MemoryStore::new()).serve(node).start().await?;
//!
//! let flags = Replicas::new(&node).map::<bool>("flags").await?;
//! flags.set("checkout", &true).await?;
//! assert_eq!(flags.get("checkout")?, Some(true));
//! # Ok(())
//! # }
//! ```
//!
//! # Modules, in reading order
//! - `error`, `limits`, `feed`, `lib0`, `census`, `access`, `authorizer`: shared parts
//! - `protocol`: the contracts between replicas and owners
//! - `owner`: the entities
//! - `replica`: a node's copy of one name, and the tasks that keep it current
//! - `watch`, `map`, `presence`, [`relay`], `document`, `replicas`: the Rust API
//! - [`front`]: the services for external clients
//! - `inspect`: the views for operators
//! - `shared_store`, `service`: add all services to a node

mod access;
mod authorizer;
mod census;
#[cfg(feature = "documents")]
mod document;
mod error;
mod feed;
pub mod front;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod inspect;
mod lib0;
mod limits;
mod map;
mod owner;
mod presence;
mod protocol;
pub mod relay;
mod replica;
mod replicas;
mod service;
mod shared_store;
mod watch;

#[cfg(feature = "documents")]
pub use yrs;

#[cfg(feature = "documents")]
pub use crate::document::Document;
pub use crate::{
    access::Right,
    authorizer::{AccessRequest, DataKind},
    error::Error,
    map::{Map, Write},
    presence::{Member, Membership, Presence},
    replicas::Replicas,
    service::{OWNED_BYTES_MAX, ReplicaService},
    watch::{Entry, Event, Watch},
};
