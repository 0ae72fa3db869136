//! Finds the stored replies of a call, with one request for all queued calls of its entity.
//!
//! A lookup runs between two turns, and each turn records its own replies. So what an activation has read is
//! outdated only if it has been fenced, and then it cannot commit.

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    entity::Entity,
    read_ahead::{READ_AHEAD_BYTES_MAX, Read},
    store::StoreError,
};
use crate::call::Failure;

/// Returns the reply for each id.
pub(super) async fn find(entity: &Entity, ids: &[String]) -> Result<Vec<Option<Bytes>>, Failure> {
    let Entity { service, key, .. } = entity;
    let mut known = Vec::new();
    let mut unknown = Vec::new();
    for id in ids {
        let unstored = entity.inner.lock().unstored.get(id).cloned();
        let read = unstored.map(Read::Found).or_else(|| entity.reads.get(id));
        unknown.extend(read.is_none().then(|| id.clone()));
        known.push(read);
    }
    let mut looked_up = read_with_queued(entity, &unknown).await?.into_iter();
    let mut found = Vec::new();
    for (id, read) in ids.iter().zip(known) {
        found.push(match read.or_else(|| looked_up.next()).expect("each unknown id has been read") {
            Read::Absent(..) => None,
            Read::Found(reply) => Some(reply),
            Read::TooLarge => {
                service.table()?.reply(key, id).await.map_err(|why| service.read_failed(&why))?
            }
        });
    }
    Ok(found)
}

/// Returns the reads for `own`, followed by those for queued calls.
async fn read_with_queued(entity: &Entity, own: &[String]) -> Result<Vec<Read>, Failure> {
    if own.is_empty() {
        return Ok(Vec::new());
    }
    let Entity { service, key, reads, .. } = entity;
    let mut ids = own.to_vec();
    let lookup = {
        let inner = entity.inner.lock();
        // The store could report a reply as absent while its commit is in flight.
        reads.fill(&mut ids, |id| !own.contains(id) && !inner.unstored.contains_key(id))
    };
    let replies = service.table()?.replies(key, &ids, READ_AHEAD_BYTES_MAX + 1).await;
    let replies = replies.map_err(|why| service.read_failed(&why))?;
    if replies.len() != ids.len() {
        return Err(service.read_failed(&StoreError::new("`Table::replies` must return one entry per id")));
    }
    let now = Instant::now();
    let mut results = Vec::new();
    for (id, reply) in ids.iter().zip(replies) {
        let read = reply.map_or(Read::Absent(lookup, now), Read::of);
        reads.record(id, read.clone());
        results.push(read);
    }
    Ok(results)
}
