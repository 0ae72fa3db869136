//! Calls between entities. Calls from `stopping` hooks are served even while keys move or the node stops.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use super::EntityManager;
use crate::{
    call::{Failure, Reason, waiter::Waiter},
    service::{Envelope, entities::entity::Entity},
};

/// Maximum chain of `stopping` hooks that activate further entities during shutdown. Beyond it, calls are
/// *not executed: too many hops*.
pub(super) const DEPTH_MAX: u32 = 8;
/// Total time that activations during shutdown wait for other instances that are also shutting down. After
/// it, calls are *not executed: deadline exceeded*.
const OTHER_INSTANCES_WAIT_MAX: Duration = Duration::from_secs(2);

impl EntityManager {
    /// Returns the handler or job that made this call, together with the `stopping` hook on whose behalf the
    /// call is made.
    pub(super) fn waiter_of(&self, envelope: &Envelope) -> Option<Waiter> {
        let mut waiter = envelope.conditions.head.labels.waiter()?.clone();
        if waiter.stopping_hook.is_none() && self.is_stopping {
            waiter.stopping_hook = self.parts.core.host.wait_graph().stopping_hook_at(waiter.entity);
        }
        Some(waiter)
    }

    /// Adds an entity for a call from a `stopping` hook, even though the node is draining. The entity stops
    /// after its calls. It does not claim its key from the other instances: a draining node owns a key only
    /// if all instances are draining, and in that case each instance considers itself the owner.
    pub(super) fn add_entity_while_draining(
        &mut self,
        key: &Arc<str>,
        waiter: Option<&Waiter>,
    ) -> Result<(), Failure> {
        let held = self.parts.core.keys().enter_now(key)?;
        let hook =
            waiter.and_then(|waiter| waiter.stopping_hook.as_ref()).ok_or_else(|| self.shutdown_failure())?;
        let reject_permanently = |reason, why: String| {
            hook.is_refused.store(true, Relaxed);
            Err(Failure::not_executed(reason, why))
        };
        let Some(held) = held else {
            let why = format!("the key `{key}` may be at another instance, and all instances are stopping");
            if self.blocked_since.get_or_insert_with(Instant::now).elapsed() < OTHER_INSTANCES_WAIT_MAX {
                return Err(Failure::not_executed(Reason::Moving, why));
            }
            return reject_permanently(Reason::DeadlineExceeded, why);
        };
        if hook.depth >= DEPTH_MAX {
            let why = format!(
                "the node is stopping, and `stopping` hooks keep activating further entities: `{key}`"
            );
            return reject_permanently(Reason::TooManyHops, why);
        }
        self.evict_if_full()?;
        let mut entity = Entity::new(key, &self.parts.inbox, &self.signals);
        entity.depth = hook.depth + 1;
        entity.claimed(held, &self.parts, &self.signals);
        self.entities.insert(Arc::clone(key), entity);
        self.passivations.add(Arc::clone(key));
        Ok(())
    }

    pub(super) fn shutdown_failure(&self) -> Failure {
        Failure::not_executed(Reason::Unavailable, format!("{} is stopping", self.parts.core.host.name()))
    }
}
