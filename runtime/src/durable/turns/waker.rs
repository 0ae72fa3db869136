//! Queues wake-ups for the entities of a durable service, without knowing its contract.

use std::sync::{Arc, Weak};

use tokio::time::Instant;

use super::gated::{Gated, GatedCall};
use crate::{
    call::{Caller, Labels, inherited::Allowance, key::CallKey},
    durable::service::Wake,
    service::{CallScope, Conditions, Contract, Endpoint, Envelope},
    wire::head::Head,
};

/// Wraps a wake-up as a call of the service's contract.
pub(in crate::durable) type WrapWake = fn(Wake, Conditions) -> Envelope;

pub(in crate::durable) struct Waker {
    endpoint: Weak<Endpoint>,
    wrap: WrapWake,
    scope: Arc<CallScope>,
}

pub(in crate::durable) fn wrap<C: Contract>(wake: Wake, conditions: Conditions) -> Envelope {
    Envelope::local::<Gated<C>>(GatedCall::Wake(wake), usize::MAX, conditions)
}

impl Waker {
    pub(in crate::durable) fn new(endpoint: &Arc<Endpoint>, caller: Caller, wrap: WrapWake) -> Self {
        let scope =
            Arc::new(CallScope { caller, guest: None, core: Arc::clone(&endpoint.core), replies: None });
        Self { endpoint: Arc::downgrade(endpoint), wrap, scope }
    }

    /// Activates an entity, and queues the wake-up. Drops it if the queue is full.
    pub(in crate::durable) fn push(&self, key: &str, wake: Wake) {
        if let Some(endpoint) = self.endpoint.upgrade().filter(|endpoint| endpoint.inbox.try_admit(1)) {
            let head = Head::new(Allowance::USUAL, Labels::new(None, Some(CallKey::new(key))));
            let envelope = (self.wrap)(wake, Conditions::one_way(head));
            endpoint.inbox.push_one(&self.scope, envelope, Instant::now());
        }
    }
}
