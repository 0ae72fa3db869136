//! Service names that differ from their contracts' names.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::call::inherited::Handler;

/// The names, keyed by the memory address that identifies each local service.
#[derive(Debug, Default)]
pub(super) struct ServiceNames(Mutex<BTreeMap<usize, Arc<str>>>);

impl ServiceNames {
    pub(super) fn set(&self, address: usize, name: Arc<str>) {
        self.0.lock().insert(address, name);
    }

    pub(super) fn remove(&self, address: usize) {
        self.0.lock().remove(&address);
    }

    /// Returns the name of the service that `handler` belongs to.
    pub(super) fn of(&self, handler: Handler) -> String {
        let names = self.0.lock();
        names.get(&handler.service).map_or(*handler.contract, AsRef::as_ref).to_owned()
    }
}
