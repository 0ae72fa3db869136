//! A start with another store than before, while the earlier one has data.
//!
//! A node cannot tell a lost setting from the middle of a move by export and import. So it pauses the service, and
//! keeps its record of the earlier store, until an import or an operator ends the pause.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use super::{StoreGuard, StoreId, StoreRecord};
use crate::durable::{service::Service, store::StoreError};

pub(in crate::durable) struct StoreChange {
    current: StoreRecord,
    earlier: StoreId,
    is_confirmed: AtomicBool,
}

impl StoreChange {
    /// A database that has entities is no change: other nodes have moved there already.
    pub(in crate::durable) fn find(
        guard: &StoreGuard,
        current: &StoreRecord,
        is_empty: bool,
    ) -> Option<Self> {
        let earlier = guard.left_behind(current).filter(|_| is_empty || !current.is_database())?.id;
        Some(Self { current: current.clone(), earlier, is_confirmed: AtomicBool::new(false) })
    }

    /// Whether the instance has a file that may be a mistake. It then gives way to any other instance.
    pub(in crate::durable) fn has_unconfirmed_file(&self) -> bool {
        !self.current.is_database() && !self.is_confirmed.load(Relaxed)
    }

    /// With an unconfirmed file, the id of the earlier store, so that instances with that one do not give way.
    pub(in crate::durable) fn announced_id(&self) -> StoreId {
        if self.has_unconfirmed_file() { self.earlier } else { self.current.id }
    }

    /// Waits for the end of the pause, and then records and announces the new store.
    pub(in crate::durable) async fn finish(
        &self,
        service: &Service,
        announced_id: &Mutex<Option<String>>,
    ) -> Result<(), StoreError> {
        service.pause.ended().await;
        self.is_confirmed.store(true, Relaxed);
        *announced_id.lock() = Some(self.current.id.to_string());
        service.node.announce_services().map_err(StoreError::new)?;
        service.guard.remember(self.current.clone()).await
    }
}
