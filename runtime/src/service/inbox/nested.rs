//! The nested calls in an inbox, which may have to leave it early to resolve a deadlock.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use crate::{
    call::{Failure, waiter::Waiter},
    service::{
        Batch, CallScope, Envelope, Inbox,
        deadlocks::{self, graph::WaitQueue},
    },
};

impl Inbox {
    /// Adds a call to the wait-for graph if it is nested. For entities, their manager does that.
    #[inline]
    pub(super) fn add_if_nested(self: &Arc<Self>, scope: &CallScope, call: &mut Envelope) {
        if let Some(waiter) =
            call.conditions.head.labels.waiter().filter(|_| !scope.core.has_entities).cloned()
        {
            self.add_nested(scope, call, waiter, None);
        }
    }

    #[inline(never)]
    pub(in crate::service) fn add_nested(
        self: &Arc<Self>,
        scope: &CallScope,
        call: &mut Envelope,
        waiter: Waiter,
        key: Option<&Arc<str>>,
    ) {
        deadlocks::add_call(scope, call, waiter, key, Arc::<Self>::downgrade(self));
    }

    /// Takes a call that must run before the `&mut self` call or job for which the actor waits.
    pub(in crate::service) fn take_overtaking(&self) -> Option<Batch> {
        let mut queue = self.queue.lock();
        while let Some(number) = queue.overtaking.pop() {
            let found = queue.waiting.iter_mut().find_map(|batch| {
                let index = batch.calls.iter().position(|call| has_number(call, number))?;
                Some(Batch::of_one(Arc::clone(&batch.scope), batch.calls.remove(index)?, batch.queued_at))
            });
            if found.is_some() {
                queue.waiting.retain(|batch| batch.len() > 0);
                self.throughput.calls_waiting.fetch_sub(1, Relaxed);
                return found;
            }
        }
        None
    }
}

impl WaitQueue for Inbox {
    fn reject(&self, number: u64, failure: &Failure) {
        self.refuse_where(|call, _| has_number(call, number).then(|| failure.clone()));
    }

    fn let_overtake(&self, number: u64) {
        self.queue.lock().overtaking.insert(0, number);
        self.overtaken.notify_one();
    }
}

fn has_number(call: &Envelope, number: u64) -> bool {
    call.conditions.head.labels.edge().is_some_and(|edge| edge.number() == number)
}
