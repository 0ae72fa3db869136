//! Tracks the outgoing calls that handlers are waiting for, for deadlock detection.

use parking_lot::Mutex;
use slab::Slab;
use tokio::time::Instant;

use crate::{call::inherited::Handler, report::Waiting, time::duration::millis};

/// The maximum number of waits that are recorded. Further ones are only counted.
const WAITING_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Waits(Mutex<WaitTable>);

#[derive(Debug, Default)]
struct WaitTable {
    calls: Slab<Wait>,
    /// The number of current waits that were not recorded because the table was full.
    left_out: u64,
    last_handler_id: u64,
}

/// A call that a handler waits for.
#[derive(Debug)]
pub(super) struct Wait {
    pub(super) handler: Handler,
    /// The service of the handler.
    pub(super) from: String,
    pub(super) service: String,
    pub(super) method: String,
    pub(super) node: String,
    pub(super) since: Instant,
    pub(super) trace: Option<String>,
}

/// The recorded waits, and the number of waits that were left out because the table was full.
pub(super) struct WaitList {
    pub(super) waiting: Vec<Waiting>,
    pub(super) left_out: u64,
}

impl Waits {
    /// Allocates an id for a handler.
    pub(super) fn number(&self) -> u64 {
        let mut table = self.0.lock();
        table.last_handler_id += 1;
        table.last_handler_id
    }

    /// Records that a handler waits, and returns the slot of the wait. If the table is full, only counts the
    /// wait and returns `None`.
    pub(super) fn begin(&self, wait: Wait) -> Option<usize> {
        let mut table = self.0.lock();
        if table.calls.len() >= WAITING_MAX {
            table.left_out += 1;
            return None;
        }
        Some(table.calls.insert(wait))
    }

    /// Records the node to which the call goes.
    pub(super) fn set_target(&self, slot: usize, node: &str) {
        if let Some(wait) = self.0.lock().calls.get_mut(slot) {
            node.clone_into(&mut wait.node);
        }
    }

    pub(super) fn end(&self, slot: Option<usize>) {
        let mut table = self.0.lock();
        match slot {
            Some(slot) => drop(table.calls.try_remove(slot)),
            None => table.left_out = table.left_out.saturating_sub(1),
        }
    }

    /// Returns the recorded waits, and the number of waits that were left out because the table was full.
    pub(super) fn read(&self, now: Instant) -> WaitList {
        let table = self.0.lock();
        let waiting = table.calls.iter().map(|(_, wait)| Waiting {
            from: wait.from.clone(),
            handler: wait.handler.method.name.to_owned(),
            handler_id: wait.handler.number,
            exclusive: wait.handler.method.exclusive,
            service: wait.service.clone(),
            method: wait.method.clone(),
            node: wait.node.clone(),
            for_ms: millis(now.saturating_duration_since(wait.since)),
            trace: wait.trace.clone(),
        });
        WaitList { waiting: waiting.collect(), left_out: table.left_out }
    }
}
