//! The description and methods of a service that is defined at run time.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{
    call::Method,
    description::{Description, ProtobufOrigin},
};

/// The run-time equivalent of a Rust contract.
#[derive(Clone, Debug)]
pub(crate) struct Described {
    pub(crate) description: Description,
    pub(crate) methods: &'static [Method],
    /// See [`Server::schema_digest`](crate::Server::schema_digest).
    pub(crate) schema_digest: Option<u64>,
    /// Replaces the description's files and the digest. See [`NodeRef::revise_schema`](crate::NodeRef::revise_schema).
    pub(crate) revised: Arc<Mutex<Option<(ProtobufOrigin, u64)>>>,
    pub(crate) select_submethod: Option<SelectSubmethod>,
}

/// See [`Server::submethods`](crate::Server::submethods).
#[derive(Clone)]
pub(crate) struct SelectSubmethod(pub(crate) Arc<Select>);

type Select = dyn Fn(usize, &[u8]) -> usize + Send + Sync;

impl_debug!(SelectSubmethod);

impl Described {
    pub(crate) fn current(&self) -> Description {
        let mut description = self.description.clone();
        if let Some((files, _)) = &*self.revised.lock() {
            description.protobuf = Some(files.clone());
        }
        description
    }

    pub(crate) fn current_digest(&self) -> Option<u64> {
        self.revised.lock().as_ref().map(|(_, digest)| *digest).or(self.schema_digest)
    }
}
