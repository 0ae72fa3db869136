//! One type for any store, so that the owners are compiled in this crate instead of in each program.

use std::sync::Arc;

use async_trait::async_trait;
use qmesh::durable::{Place, Store, StoreError, Table};

/// The store of maps and documents.
#[derive(Clone)]
pub(crate) struct SharedStore(Arc<dyn Store>);

// === impl SharedStore ===

impl SharedStore {
    pub(crate) fn new(store: impl Store) -> Self {
        Self(Arc::new(store))
    }
}

#[async_trait]
impl Store for SharedStore {
    async fn open(&self, place: Place<'_>) -> Result<Arc<dyn Table>, StoreError> {
        self.0.open(place).await
    }

    fn uses_setting(&self) -> bool {
        self.0.uses_setting()
    }
}
