//! This node's part of the wait-for graph: the entities that are waiting for local entities.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use qmesh_transport::NodeId;

use crate::{
    call::{
        Cancel,
        waiter::{EntityWork, StoppingHook, Waiter},
    },
    wire::key_messages::{Waiters, WaitingCall},
};

/// Maximum calls per entity that cycle detection follows, oldest first. A cycle that involves a call beyond
/// this limit may last until a deadline expires.
const LISTED_MAX: usize = 256;

/// The calls from entities that are queued or running at this node's entities. Each call holds an inbox slot
/// of the called service, which limits their number.
#[derive(Debug, Default)]
pub(crate) struct EntityWaits {
    calls: Mutex<BTreeMap<WaitId, Wait>>,
    next_number: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WaitId {
    /// The address (the numeric id) of the called entity.
    called: u64,
    number: u64,
}

/// A call from one entity to another.
#[derive(Clone, Debug)]
pub(super) struct Wait {
    /// The node of the calling entity.
    pub(super) node: NodeId,
    /// The calling entity.
    pub(super) waiter: Waiter,
    /// The service of the called entity.
    pub(super) service: Arc<str>,
    pub(super) called: Arc<dyn CalledEntity>,
    /// Whether the called method takes `&mut self`.
    pub(super) is_exclusive: bool,
    pub(super) cancel: Arc<Cancel>,
}

/// The entity at which a call waits or runs.
pub(super) trait CalledEntity: fmt::Debug + Send + Sync {
    fn key(&self) -> &str;
    /// The number of calls queued or running at the entity, from any caller.
    fn calls(&self) -> usize;
}

/// Keeps a call in the graph until it is dropped.
pub(super) struct WaitGuard {
    waits: Arc<EntityWaits>,
    id: WaitId,
}

impl EntityWaits {
    pub(super) fn add(self: &Arc<Self>, called: u64, wait: Wait) -> WaitGuard {
        let id = WaitId { called, number: self.next_number.fetch_add(1, Relaxed) };
        self.calls.lock().insert(id, wait);
        WaitGuard { waits: Arc::clone(self), id }
    }

    /// The name of the entity with this address, and the calls from other entities that are queued or running
    /// there.
    pub(crate) fn of(&self, called: u64) -> Waiters {
        let waits = self.at(called);
        Waiters {
            name: waits.first().map(Wait::name).unwrap_or_default(),
            calls: waits.iter().map(Wait::call).collect(),
        }
    }

    /// The local `stopping` hook that is waiting for the entity with this address, if any.
    pub(super) fn stopping_hook_at(&self, called: u64) -> Option<Arc<StoppingHook>> {
        self.at(called).into_iter().find_map(|wait| wait.waiter.stopping_hook)
    }

    fn at(&self, called: u64) -> Vec<Wait> {
        let calls = self.calls.lock();
        let waits = calls.range(WaitId { called, number: 0 }..=WaitId { called, number: u64::MAX });
        waits
            .map(|(_, wait)| wait)
            .filter(|wait| !wait.cancel.is_cancelled())
            .take(LISTED_MAX)
            .cloned()
            .collect()
    }
}

impl Wait {
    /// The human-readable name of the called entity.
    pub(super) fn name(&self) -> String {
        format!("{} `{}`", self.service, self.called.key())
    }

    pub(super) fn call(&self) -> WaitingCall {
        WaitingCall {
            node: self.node.as_bytes().to_vec(),
            entity: self.waiter.entity,
            blocks_caller: self.waiter.work != EntityWork::Shared,
            awaits_all: self.is_exclusive || self.called.calls() == 1,
        }
    }
}

// === impl WaitGuard ===

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let wait = self.waits.calls.lock().remove(&self.id);
        // Drop the call outside the lock, because this may release a key.
        drop(wait);
    }
}
