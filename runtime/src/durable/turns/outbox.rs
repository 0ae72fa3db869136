//! Delivers the calls in an entity's outbox: after their commit, in order for each receiver, until they succeed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use qmesh_transport::Backoff;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::entity::{Entity, Inner};
use crate::{
    call::{Failure, Reason},
    durable::format::record::Delivery,
    events, task,
};

/// The metadata key of the id of a call from an outbox.
pub(in crate::durable) const DELIVERY_ID: &str = "qmesh-delivery";
/// With this many calls in its outbox, an entity rejects `&mut self` calls as *not executed: overloaded*.
const OUTBOX_CALLS_MAX: usize = 1024;
/// With this many bytes in its outbox, it does so too.
const OUTBOX_FULL_BYTES: usize = 4 << 20;
/// The delay after a failed delivery.
const DELIVERY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// The attempts of a delivery are stored once it has failed for this long.
const ATTEMPTS_STORED_AFTER: Duration = Duration::from_secs(1);
/// An entity rewrites its record for that at most this often.
const ATTEMPTS_STORED_EVERY: Duration = Duration::from_secs(5);

pub(in crate::durable) fn check_room(entity: &Entity) -> Result<(), Failure> {
    let record = &entity.inner.lock().record;
    if record.outbox.len() < OUTBOX_CALLS_MAX && record.outbox_bytes() < OUTBOX_FULL_BYTES {
        return Ok(());
    }
    let detail = format!("the outbox of `{}` is full; `qmesh state stuck` shows why", entity.key);
    Err(Failure::not_executed(Reason::Overloaded, detail))
}

/// Starts the first stored delivery to each receiver, unless it has started.
pub(in crate::durable) fn start_deliveries(entity: &Arc<Entity>, inner: &mut Inner) {
    if inner.record.outbox.is_empty() || entity.gate.store_failure().is_some() {
        return;
    }
    let (Some(core), stored) = (entity.core.upgrade(), entity.gate.stored()) else { return };
    let mut receivers = BTreeSet::new();
    for delivery in inner.record.outbox.iter().take_while(|delivery| delivery.turn <= stored) {
        let Delivery { id, call, .. } = delivery;
        if receivers.insert((&call.service, &call.key)) && !inner.deliveries.contains_key(id) {
            let cancel = CancellationToken::new();
            let sender = Arc::clone(entity);
            let delivery = delivery.clone();
            // A restart repeats the call with the same id, like any retry.
            let delivering =
                core.task_group("outbox").supervise(move || deliver(Arc::clone(&sender), delivery.clone()));
            inner.deliveries.insert(id.clone(), cancel.clone().drop_guard());
            task::spawn_in(&core.tasks, cancel.run_until_cancelled_owned(delivering).map(drop));
        }
    }
}

async fn deliver(entity: Arc<Entity>, Delivery { id, call, retries_errors, failures, .. }: Delivery) {
    let (service, key, since) = (&entity.service, &*entity.key, Instant::now());
    let (mut backoff, mut failures) = (DELIVERY_BACKOFF, failures.unwrap_or(0));
    loop {
        let result = service.deliveries.call(&service.node, &call, &[(DELIVERY_ID, &id)], failures).await;
        let (result, is_final) = match result.map(|response| response.error.map_or(Ok(()), Err)) {
            // A retry would take effect once the receiver has forgotten the key.
            Err(failure) if failure.is_key_reused() => (Ok(Err(failure.detail().to_owned())), true),
            result => (result, !retries_errors),
        };
        let why = match result {
            Ok(Ok(())) => break,
            Ok(Err(error)) if is_final => {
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
        record_failure(&entity, &id, &why, since.elapsed() >= ATTEMPTS_STORED_AFTER);
        sleep(backoff.next_delay(service.node.random().next())).await;
        failures = failures.saturating_add(1);
    }
    let mut inner = entity.inner.lock();
    inner.record.outbox.retain(|delivery| delivery.id != id);
    inner.deliveries.remove(&id);
    inner.next.is_changed = true;
    start_deliveries(&entity, &mut inner);
    entity.commit(inner, None);
}

fn record_failure(entity: &Arc<Entity>, id: &str, why: &str, has_lasted: bool) {
    let mut inner = entity.inner.lock();
    let Some(delivery) = inner.record.outbox.iter_mut().find(|delivery| delivery.id == id) else { return };
    delivery.failures = Some(delivery.failures.unwrap_or(0).saturating_add(1));
    delivery.error = Some(events::why(why));
    if has_lasted && inner.attempts_stored_at.is_none_or(|at| at.elapsed() >= ATTEMPTS_STORED_EVERY) {
        inner.attempts_stored_at = Some(Instant::now());
        entity.service.suspects.add(&entity.key);
        // The commit also ends the delivery if the activation has been fenced.
        inner.next.is_changed = true;
        entity.commit(inner, None);
    }
}
