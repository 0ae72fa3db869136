//! Leaves a service's keys to other instances. Such an instance announces weight 0, so that all nodes
//! agree on the owners.
//!
//! An instance yields only to one with a weight, and a yield that has ended does not resume. So if two yield to each
//! other at once, each ends its yield when it sees the other's.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    node::{NodeInner, yields::Successors},
    task::{UserValue, user_code},
};

impl NodeInner {
    /// See [`Context::yield_keys`](crate::Context::yield_keys).
    pub(crate) fn yield_keys(&self, service: &str, to: Successors) -> bool {
        let to = UserValue::new(to);
        let to: Successors = Arc::new(move |record| user_code::call(|| to(record)));
        let Some(successor) = self.successor(service, &to) else { return false };
        let is_new = self.yields().0.lock().insert(service.to_owned(), to).is_none();
        if is_new {
            tracing::info!(target: "qmesh::runtime", service, successor, "this instance yields its keys");
            self.announce_yields();
        }
        // This also makes `end_yields` check the new predicate, whose successor may have just left.
        self.services_changed();
        true
    }

    /// Takes keys again for the services that have no successor left.
    pub(super) fn end_yields(&self) {
        let yields = self.yields().0.lock().clone();
        for (service, to) in yields {
            if self.successor(&service, &to).is_some() {
                continue;
            }
            let mut current = self.yields().0.lock();
            if current.get(&service).is_some_and(|latest| Arc::ptr_eq(latest, &to)) {
                current.remove(&service);
                drop(current);
                tracing::info!(target: "qmesh::runtime", service, "this instance no longer yields its keys");
                self.announce_yields();
                self.services_changed();
            }
        }
    }

    /// The name of another node whose instance takes keys, and which `to` selects.
    fn successor(&self, service: &str, to: &Successors) -> Option<String> {
        let policy = self.policy();
        let snapshot = self.snapshot();
        let successor = snapshot.endpoints(service).iter().find(|record| {
            record.id != self.id()
                && record.service(service).is_some_and(|offered| offered.weight > 0)
                && !policy.is_drained(&record.name, service)
                // The panic hook has reported a panic, which must not stop the node's loop.
                && catch_unwind(AssertUnwindSafe(|| to(record))).unwrap_or(false)
        });
        successor.map(|record| record.name.clone())
    }

    fn announce_yields(&self) {
        // A node that has left announces nothing.
        if !self.is_draining() {
            self.update_weights();
        }
    }
}
