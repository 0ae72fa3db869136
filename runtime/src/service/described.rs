//! The description and methods of a service that is defined at run time.

use crate::{call::Method, description::Description};

/// The run-time equivalent of a Rust contract.
#[derive(Clone, Debug)]
pub(crate) struct Described {
    pub(crate) description: Description,
    pub(crate) methods: &'static [Method],
    /// See [`Server::schema_digest`](crate::Server::schema_digest).
    pub(crate) schema_digest: Option<u64>,
}
