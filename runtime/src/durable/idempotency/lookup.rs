//! Finds the stored replies of a call, with one request for all queued calls of its entity.
//!
//! A handler starts only if a lookup that began after its call's arrival has found no reply. A lookup runs between
//! two turns, and each turn records its own replies. So an absence is outdated only if the activation has been
//! fenced, and its successor has answered a duplicate while this call was in flight. No lookup can exclude that, and
//! the fenced turn is never stored. To keep such turns rare, a call relies on the lookup of an earlier one only while
//! commits keep confirming the claim.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::read_ahead::{READ_AHEAD_BYTES_MAX, Read};
use crate::{
    call::{Failure, Outcome},
    durable::{commits::burst::BURST_CHECK, store::StoreError, turns::entity::Entity},
};

/// Returns the reply for each id.
pub(in crate::durable) async fn find(
    entity: &Arc<Entity>,
    ids: &[String],
) -> Result<Vec<Option<Bytes>>, Failure> {
    let Entity { service, key, .. } = &**entity;
    let is_absent = |read: &Read| matches!(read, Read::Absent(_));
    let mut known = Vec::new();
    let mut is_complete = true;
    let mut has_absence = false;
    for id in ids {
        let unstored = entity.inner.lock().unstored.get(id).cloned();
        let read = unstored.map(Read::Found).or_else(|| entity.reads.get(id));
        is_complete &= read.is_some();
        has_absence |= read.as_ref().is_some_and(is_absent);
        known.push(read);
    }
    let trusts_absence = is_complete && has_absence && is_confirmed(entity).await;
    let mut unknown = Vec::new();
    for (id, read) in ids.iter().zip(&mut known) {
        if !trusts_absence && read.as_ref().is_none_or(is_absent) {
            *read = None;
            unknown.push(id.clone());
        }
    }
    {
        let burst = &mut entity.inner.lock().burst;
        burst.unused_ids = burst.unused_ids.saturating_sub(ids.len());
    }
    let mut looked_up = read_with_queued(entity, &unknown).await?.into_iter();
    if let Some(failure) = entity.gate.store_failure() {
        return Err(failure.with_outcome(Outcome::NotExecuted));
    }
    let mut found = Vec::new();
    for (id, read) in ids.iter().zip(known) {
        found.push(match read.or_else(|| looked_up.next()).expect("each unknown id has been read") {
            Read::Absent(_) => None,
            Read::Found(reply) => Some(reply),
            Read::TooLarge => {
                service.table()?.reply(key, id).await.map_err(|why| service.read_failed(&why))?
            }
        });
    }
    Ok(found)
}

/// Whether the store has just confirmed the claim. Waits for a running commit, unless a lookup is much faster.
async fn is_confirmed(entity: &Entity) -> bool {
    let is_recent = || entity.inner.lock().confirmation.is_recent(entity.service.now());
    let is_worth_waiting = {
        let inner = entity.inner.lock();
        inner.confirmation.round_trip < 2 * inner.burst.lookup_time
    };
    entity.gate.changed(|| !is_worth_waiting || is_recent() || entity.is_settled()).await;
    is_recent()
}

/// Returns the reads for `own`, followed by those for queued calls.
async fn read_with_queued(entity: &Arc<Entity>, own: &[String]) -> Result<Vec<Read>, Failure> {
    if own.is_empty() {
        return Ok(Vec::new());
    }
    let Entity { service, key, reads, .. } = &**entity;
    wait_for_burst(entity).await;
    let mut ids = own.to_vec();
    let lookup = {
        let inner = entity.inner.lock();
        // The store could report a reply as absent while its commit is in flight.
        reads.fill(&mut ids, |id| !own.contains(id) && !inner.unstored.contains_key(id))
    };
    if ids.len() > own.len() && entity.is_settled() {
        // Confirm the claim meanwhile, for the queued calls.
        entity.commit(entity.inner.lock(), None);
    }
    let started = Instant::now();
    let replies = service.table()?.replies(key, &ids, READ_AHEAD_BYTES_MAX + 1).await;
    entity.inner.lock().burst.end_lookup(started.elapsed(), ids.len() - own.len());
    let replies = replies.map_err(|why| service.read_failed(&why))?;
    if replies.len() != ids.len() {
        return Err(service.read_failed(&StoreError::new("`Table::replies` must return one entry per id")));
    }
    let mut results = Vec::new();
    for (id, reply) in ids.iter().zip(replies) {
        let read = reply.map_or(Read::Absent(lookup), Read::of);
        reads.record(id, read.clone());
        results.push(read);
    }
    Ok(results)
}

/// Waits briefly while further calls keep arriving.
async fn wait_for_burst(entity: &Entity) {
    let Some(deadline) = entity.inner.lock().burst.begin_lookup() else { return };
    let mut last_arrival = entity.reads.last_arrival();
    while Instant::now() < deadline {
        sleep(BURST_CHECK).await;
        let latest = entity.reads.last_arrival();
        if latest <= last_arrival {
            break;
        }
        last_arrival = latest;
    }
}
