//! The task that keeps a replica current: it subscribes to the owner, and probes it.
//!
//! A silent stream proves nothing, because its owner may be paused, cut off or fenced. A probe goes to the
//! key's current owner, and a durable one checks its fencing token before it responds.

use std::{convert::Infallible, mem::DropGuard, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use qmesh::{Backoff, Receiver};
use tokio::time::{Instant, sleep, timeout};

use super::{
    announcer::Members,
    remote::Remote,
    state::{Shared, State},
};
use crate::{error::Error, protocol::Item};

/// The time between a replica's probes of the owner.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A replica is stale if a probe takes longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for each piece of a snapshot, and for a stream that is behind its owner.
const STREAM_STALL_MAX: Duration = Duration::from_secs(30);
/// The delay before a replica subscribes again.
const RESUBSCRIBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), PROBE_INTERVAL);
/// Maximum items that are applied under one lock.
const APPLIED_MAX: usize = 256;

/// Tells the readers when the task ends for any reason.
pub(super) struct StopGuard(pub(super) Arc<Shared>);

fn lost(why: &str) -> Error {
    Error::Unavailable(why.to_owned())
}

/// The only problem of a replica that can reach its owner.
pub(super) fn lagging() -> Error {
    lost("changes take longer than two seconds to arrive")
}

pub(super) async fn run(remote: &Remote, shared: &Shared, members: &Members) {
    // Marks the replica as stale while this loop waits for a restart.
    let _stale_on_drop = DropGuard::new((), |()| {
        shared.change(|state| state.set_problem(Some(lost("its subscription was interrupted"))));
    });
    let mut backoff = RESUBSCRIBE_BACKOFF;
    loop {
        let started = Instant::now();
        let Err(error) = follow(remote, shared, members).await;
        tracing::debug!(target: "qmesh::replicas", kind = %remote.kind, name = &*remote.name, %error, "a replica is stale");
        shared.change(|state| state.set_problem(Some(error)));
        backoff.reset_if_stable(started.elapsed());
        sleep(backoff.next_delay(remote.node.random())).await;
    }
}

async fn follow(remote: &Remote, shared: &Shared, members: &Members) -> Result<Infallible, Error> {
    shared.change(|state| state.attempt += 1);
    let (mut items, mut records) = (remote.subscribe().await?, Vec::new());
    let position = loop {
        match timeout(STREAM_STALL_MAX, next(&mut items))
            .await
            .map_err(|_late| lost("the snapshot has stalled"))??
        {
            Item::Piece(piece) => records.extend(piece),
            Item::Synced(position) => break position,
            _ => return Err(lost("the owner sent a change within its snapshot")),
        }
    };
    shared.change(|state| state.restart(records, position));
    tokio::select! {
        biased;
        ended = read(items, shared, members) => ended,
        ended = probe(remote, shared) => ended,
        () = shared.wait_for(|state| state.is_superseded.then_some(())) => Err(lost("the owner has changed")),
    }
}

async fn next(items: &mut Receiver<Item>) -> Result<Item, Error> {
    let item = items.recv().await.map_err(|failure| lost(&format!("the subscription has ended: {failure}")));
    item?.ok_or_else(|| lost("the owner is moving or stopping"))
}

async fn read(mut items: Receiver<Item>, shared: &Shared, members: &Members) -> Result<Infallible, Error> {
    loop {
        let mut batch = vec![next(&mut items).await?];
        // The stream repeats its end, so the next round reports it.
        while batch.len() < APPLIED_MAX
            && let Some(Ok(Some(item))) = items.recv().now_or_never()
        {
            batch.push(item);
        }
        members.restore(&batch);
        shared.change(|state| state.apply(batch));
        tokio::task::coop::consume_budget().await;
    }
}

async fn probe(remote: &Remote, shared: &Shared) -> Result<Infallible, Error> {
    // The revisions of the replica and of the owner at the previous probe, and when the replica last kept up.
    let (mut before, mut expected, mut moved_at) = (0, 0, Instant::now());
    loop {
        sleep(PROBE_INTERVAL).await;
        let own = shared.read().position;
        let owner = match remote.check(None, PROBE_TIMEOUT).await {
            Ok(checked) if checked.position.activation == own.activation => checked.position,
            Ok(_) => return Err(lost("the owner has changed")),
            Err(error) if error.is_transient() => {
                shared.change(|state| state.set_problem(Some(lost(&error.to_string()))));
                continue;
            }
            Err(error) => return Err(error),
        };
        let is_behind = own.revision < expected;
        if !is_behind || own.revision > before {
            moved_at = Instant::now();
        } else if moved_at.elapsed() > STREAM_STALL_MAX {
            return Err(lost("the subscription has stalled"));
        }
        (before, expected) = (own.revision, owner.revision);
        shared.change(|state| {
            state.set_problem(is_behind.then(lagging));
            state.remove_departed();
        });
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.change(State::stop);
    }
}
