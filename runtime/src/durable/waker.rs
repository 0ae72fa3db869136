//! Queues wake-ups for the entities of a durable service, without knowing its contract.

use std::sync::{Arc, Weak};

use tokio::time::Instant;

use super::{
    gated::{Gated, GatedCall},
    service::Wake,
};
use crate::{
    call::{Caller, Labels, inherited::Allowance, key::CallKey},
    service::{CallScope, Conditions, Contract, Endpoint, Envelope},
    wire::head::Head,
};

/// Wraps a wake-up as a call of the service's contract.
pub(super) type WrapWake = fn(Wake, Conditions) -> Envelope;

pub(super) struct Waker {
    endpoint: Weak<Endpoint>,
    wrap: WrapWake,
    scope: Arc<CallScope>,
}

pub(super) fn wrap<C: Contract>(wake: Wake, conditions: Conditions) -> Envelope {
    Envelope::local::<Gated<C>>(GatedCall::Wake { _queued: wake }, usize::MAX, conditions)
}

impl Waker {
    pub(super) fn new(endpoint: &Arc<Endpoint>, caller: Caller, wrap: WrapWake) -> Self {
        let scope =
            Arc::new(CallScope { caller, guest: None, core: Arc::clone(&endpoint.core), replies: None });
        Self { endpoint: Arc::downgrade(endpoint), wrap, scope }
    }

    /// Activates an entity, and runs its due reminders. Does nothing if the queue is full.
    pub(super) fn wake(&self, wake: Wake) {
        if let Some(endpoint) = self.endpoint.upgrade().filter(|endpoint| endpoint.inbox.try_admit(1)) {
            let head = Head::new(Allowance::USUAL, Labels::new(None, Some(CallKey::new(&wake.key))));
            let envelope = (self.wrap)(wake, Conditions::one_way(head));
            endpoint.inbox.push_one(&self.scope, envelope, Instant::now());
        }
    }
}
