//! Delivers the calls in an entity's outbox: after their commit, in order for each receiver, until they succeed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    entity::{Entity, Inner},
    record::Delivery,
};
use crate::{
    call::{Failure, Reason},
    task,
};

/// The metadata key of the id of a call from an outbox.
pub(super) const DELIVERY_ID: &str = "qmesh-delivery";
/// With this many calls in its outbox, an entity rejects `&mut self` calls as *not executed: overloaded*.
const OUTBOX_CALLS_MAX: usize = 1024;
/// With this many bytes in its outbox, it does so too.
const OUTBOX_FULL_BYTES: usize = 4 << 20;
/// The delay after a failed delivery. It doubles with each failure.
const DELIVERY_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum delay after a failed delivery.
const DELIVERY_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A delivery that has failed for this long is reported as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Withdraws the report of a stuck delivery when it is dropped.
struct Stuck<'a>(&'a Entity);

pub(super) fn check_room(entity: &Entity) -> Result<(), Failure> {
    let record = &entity.inner.lock().record;
    if record.outbox.len() < OUTBOX_CALLS_MAX && record.outbox_bytes() < OUTBOX_FULL_BYTES {
        return Ok(());
    }
    let detail =
        format!("the outbox of `{}` is full; `qmesh doctor` shows a receiver that is stuck", entity.key);
    Err(Failure::not_executed(Reason::Overloaded, detail))
}

/// Starts the first stored delivery to each receiver, unless it has started.
pub(super) fn start_deliveries(entity: &Arc<Entity>, inner: &mut Inner) {
    if inner.record.outbox.is_empty() {
        return;
    }
    let (Some(core), stored) = (entity.core.upgrade(), entity.gate.stored()) else { return };
    let mut receivers = BTreeSet::new();
    for delivery in inner.record.outbox.iter_mut().take_while(|delivery| delivery.turn <= stored) {
        let Delivery { call, has_started, .. } = delivery;
        if receivers.insert((call.service.clone(), call.key.clone())) && !std::mem::replace(has_started, true)
        {
            task::spawn_in(&core.tasks, deliver(Arc::clone(entity), delivery.clone()));
        }
    }
}

async fn deliver(entity: Arc<Entity>, Delivery { id, call, retries_errors, .. }: Delivery) {
    let (service, key, since) = (&entity.service, &*entity.key, Instant::now());
    let (mut backoff, mut stuck) = (DELIVERY_BACKOFF_MIN, None);
    loop {
        let why = match service.deliveries.call(&service.node, &call, (DELIVERY_ID, &id)).await {
            Ok(Ok(())) => break,
            Ok(Err(error)) if !retries_errors => {
                let (receiver, method) = (&call.service, &call.method);
                service.status.warn(|| {
                    tracing::warn!(
                        target: "qmesh::durable", service = &*service.name, key, error,
                        "{receiver}/{method} returned an error to a call from the outbox"
                    );
                });
                break;
            }
            Ok(Err(error)) => format!("{}/{}: {error}", call.service, call.method),
            Err(failure) => failure.to_string(),
        };
        if since.elapsed() >= STUCK_AFTER {
            stuck.get_or_insert_with(|| Stuck(&entity));
            service.status.set_stuck(key, Some(&why));
            // Check the claim, since an operator may have deleted the entity.
            entity.commit(entity.inner.lock(), None);
        }
        sleep(backoff.mul_f64(service.node.random().share(0.5..1.0))).await;
        backoff = (backoff * 2).min(DELIVERY_BACKOFF_MAX);
        if entity.gate.store_failure().is_some() {
            return;
        }
    }
    drop(stuck);
    let mut inner = entity.inner.lock();
    inner.record.outbox.retain(|delivery| delivery.id != id);
    inner.next.is_changed = true;
    start_deliveries(&entity, &mut inner);
    entity.commit(inner, None);
}

impl Drop for Stuck<'_> {
    fn drop(&mut self) {
        self.0.service.status.set_stuck(&self.0.key, None);
    }
}
