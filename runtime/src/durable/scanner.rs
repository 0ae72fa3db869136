//! The loops that read the store without a call: they wake entities that are due, and delete expired replies.

pub(super) mod postponed;
pub(super) mod scrub;

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    admin::{pause::MARKER_KEY, stuck::OVERDUE_MS},
    format::record::DUE_NOW,
    service::Service,
    shards,
    store::{StoreError, Table},
    turns::entity::LOOKAHEAD_MS,
};
use crate::{
    service::shard_of,
    time::{ClockWatch, clock_watch::ClockReading},
};

/// How often each instance looks for due reminders and undelivered outboxes.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// How often expired replies are deleted.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// The rows per request to the store.
const PAGE_ROWS: usize = 1024;
/// After this many wake-ups the scanner waits for them to start, so that a backlog leaves room for callers.
const WAKE_BATCH: usize = 512;
/// It waits at most this long, so that entities that are slow to start delay no others.
const WAKE_BATCH_WAIT: Duration = Duration::from_millis(250);
/// The scanner adds no batch while the service has this many queued wake-ups. As many requested ones may wait.
const QUEUED_MAX: usize = 16_384;
/// How often a waiting scanner checks the wake-ups.
const QUEUE_CHECK: Duration = Duration::from_millis(2);
/// No reply expires during an outage, nor for this long after it. Senders then repeat their calls, however long the
/// outage has lasted and however old a restored backup is.
const EXPIRY_GRACE: Duration = Duration::from_mins(10);

/// Applies each forward step of the clock only after [`EXPIRY_GRACE`], because a suspend is an outage too. Replies
/// keep expiring meanwhile, so a clock that steps often does not fill the store.
#[derive(Default)]
struct ExpiryClock {
    /// The sum of the steps that apply.
    applied_ms: i64,
    /// The next such sum, and when it was read.
    pending: Option<(i64, Instant)>,
}

pub(super) async fn run(service: &Service, table: &Arc<dyn Table>, shards: &[Arc<dyn Table>]) -> ! {
    let marker_shard = shard_of(MARKER_KEY, shards.len());
    let waking = |number, shard| wake_due_entities(service, &**table, shard, number, number == marker_shard);
    tokio::select! {
        biased;
        never = shards::run_each(shards, waking) => never,
        never = shards::run_each(shards, |_, shard| expire_replies(service, table, shard)) => never,
    }
}

async fn wake_due_entities(
    service: &Service,
    table: &dyn Table,
    shard: &dyn Table,
    number: usize,
    has_marker: bool,
) -> ! {
    loop {
        service.guard.set_asynchronous_standbys(table.has_asynchronous_standbys());
        service.fenced.forget_elapsed();
        service.unreadable.forget_elapsed();
        repeat_requested_wakes(service);
        if let Err(error) = scan(service, shard, number, has_marker).await {
            service.status.fail(&error);
        }
        sleep(SCAN_INTERVAL).await;
    }
}

/// See [`Catalog::wake`](super::Catalog::wake).
pub(super) fn request_wake(service: &Service, key: &str) -> bool {
    if !service.owns(key) {
        return false;
    }
    if service.active.get(key).is_some_and(|entity| !entity.is_discarded()) {
        return true;
    }
    let mut requested = service.requested.lock();
    if requested.len() >= QUEUED_MAX && !requested.contains(key) {
        drop(requested);
        let why = "the entity is not woken, because too many wake-ups are waiting";
        service
            .status
            .warn(|| tracing::warn!(target: "qmesh::durable", service = &*service.name, key, "{why}"));
        return false;
    }
    requested.insert(Arc::from(key));
    drop(requested);
    wake_if_possible(service, key);
    true
}

/// A full queue or a failed activation drops a wake-up, and the store does not know of the requested ones.
fn repeat_requested_wakes(service: &Service) {
    let keys = Vec::from_iter(service.requested.lock().iter().cloned());
    for key in keys {
        if service.owns(&key) {
            wake_if_possible(service, &key);
        } else {
            service.requested.lock().remove(&key);
        }
    }
}

fn wake_if_possible(service: &Service, key: &str) {
    let has_room = service.waking.lock().len() < QUEUED_MAX;
    if has_room && service.is_serving() && service.unreadable.until(key).is_none() {
        service.wake(key);
    }
}

async fn scan(
    service: &Service,
    table: &dyn Table,
    shard: usize,
    has_marker: bool,
) -> Result<(), StoreError> {
    let Service { node, name, status, .. } = service;
    let (mut after, now, mut batch) = ((0, String::new()), service.now(), Vec::new());
    if has_marker {
        status.scan(shard, service.follow_pause(table)).await?;
    }
    while service.is_serving() {
        let mut page =
            status.scan(shard, table.due((after.0, &after.1), now + LOOKAHEAD_MS, PAGE_ROWS)).await?;
        let owners = node.key_owners(&node.snapshot(), name);
        for (due, key) in page.iter().filter(|(_, key)| owners.of(key) == Some(node.id())) {
            if *due != DUE_NOW && due.saturating_add(OVERDUE_MS) < now {
                service.suspects.add_late(key);
            }
            // An entity sets its own timer at the end of a turn.
            let is_in_turn = service.active.get(key).is_some_and(|it| it.inner.lock().effects.is_some());
            if !is_in_turn && service.unreadable.until(key).is_none() && service.wake(key) {
                batch.push(key.clone());
            }
            if batch.len() == WAKE_BATCH {
                wait_for_start(service, std::mem::take(&mut batch)).await;
            }
        }
        let Some(last) = page.pop().filter(|_| page.len() + 1 == PAGE_ROWS) else { break };
        after = last;
    }
    Ok(())
}

/// Waits until these woken entities have started, so that a backlog leaves room for callers.
pub(super) async fn wait_for_start(service: &Service, mut keys: Vec<String>) {
    let deadline = Instant::now() + WAKE_BATCH_WAIT;
    let mut must_wait = || {
        let waking = service.waking.lock();
        keys.retain(|key| waking.contains(&**key));
        waking.len() >= QUEUED_MAX || (!keys.is_empty() && Instant::now() < deadline)
    };
    while must_wait() {
        sleep(QUEUE_CHECK).await;
    }
}

async fn expire_replies(service: &Service, table: &Arc<dyn Table>, shard: &dyn Table) -> ! {
    let started = Instant::now();
    let mut clock = ClockWatch::new(service.node.clock());
    let mut expiry_clock = ExpiryClock::default();
    loop {
        let cutoff_ms = expiry_clock.cutoff_ms(clock.read(), Instant::now());
        let resumed = service.pause.last_seen().map_or(started, |seen| seen.max(started));
        let expiring = async {
            if resumed.elapsed() >= EXPIRY_GRACE {
                return shard.expire(cutoff_ms, PAGE_ROWS).await;
            }
            // A service that restarts often would otherwise never delete a reply.
            match service.guard.served_since(table).await?.filter(|_| !service.pause.is_on()) {
                Some(since_ms) => shard.expire(cutoff_ms.min(since_ms), PAGE_ROWS).await,
                None => Ok(0),
            }
        };
        match expiring.await {
            Ok(PAGE_ROWS) => continue,
            Ok(_) => {}
            Err(error) => service.status.fail(&error),
        }
        sleep(EXPIRY_INTERVAL).await;
    }
}

// === impl ExpiryClock ===

impl ExpiryClock {
    /// Returns the time up to which replies have expired.
    fn cutoff_ms(&mut self, reading: ClockReading, now: Instant) -> u64 {
        if let Some((stepped_ms, _)) = self.pending.take_if(|(_, since)| now >= *since + EXPIRY_GRACE) {
            self.applied_ms = stepped_ms;
        }
        self.applied_ms = self.applied_ms.min(reading.stepped_ms);
        if reading.stepped_ms > self.applied_ms {
            self.pending.get_or_insert((reading.stepped_ms, now));
        }
        reading.unix_ms.saturating_sub(reading.stepped_ms.abs_diff(self.applied_ms))
    }
}
