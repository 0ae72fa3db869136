//! Waits for a service, or one of its instances, to stop.
//!
//! The directory shows which nodes offer the service, have left, or are declared dead. Only the service's own
//! node knows that it failed and restarted, so that node is long-polled about the monitored run. The query
//! identifies the run, so a stop between two polls is detected by the next poll.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use qmesh_discovery::{Change, NodeRecord};
use qmesh_transport::Backoff;
use tokio::time::sleep;

use crate::{
    control::{
        query::{Answer, LifeQuery, Query, RunState},
        questions,
    },
    node::{NodeInner, Watched, offers},
    report::{EndReason, Ended, Monitored},
};

/// Maximum duration of one long poll for the end of a run.
const LONG_POLL_MS: u64 = 30_000;
/// Backoff before polling a node again after it failed to respond.
const RETRY_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(500));

/// Waits until the monitored target stops.
pub(super) async fn run(node: Arc<NodeInner>, watched: Watched) -> Ended {
    // `target` identifies the service or instance in the result. The result (`Ended`) also states whether the
    // stop is proven or only presumed.
    let target = watched.to_monitored();
    let is_local_instance = watched.instance.as_ref().is_some_and(|record| record.id == node.id());
    let ended = async {
        match &watched.instance {
            Some(record) => wait_for_instance_end(&node, &watched, record, target.clone()).await,
            None => wait_for_service_end(&node, &watched, target.clone()).await,
        }
    };
    let mut changes = node.follow_changes();
    let local_node_stopped = async {
        while !node.has_ended() {
            changes.changed().await;
        }
    };
    tokio::select! {
        biased;
        () = local_node_stopped => if is_local_instance {
            Ended::proven(target.clone(), EndReason::Left)
        } else {
            Ended::presumed(target.clone(), EndReason::Unwatched)
        },
        ended = ended => ended,
    }
}

/// Waits until no node offers the service.
async fn wait_for_service_end(node: &NodeInner, watched: &Watched, target: Monitored) -> Ended {
    let mut watch = node.directory().watch();
    // `serving` holds the nodes that offer the service. `declared_dead` holds the nodes that offered it when
    // they were declared dead.
    let (mut serving, mut declared_dead) = (BTreeSet::new(), BTreeSet::new());
    let mut why = EndReason::NotThere;
    loop {
        for change in watch.next().await {
            let id = change.record().id;
            declared_dead.remove(&id);
            if !matches!(change, Change::Left(_) | Change::Died(_))
                && offers(change.record(), &watched.service)
            {
                serving.insert(id);
            } else if serving.remove(&id) {
                why = match &change {
                    Change::Left(_) => EndReason::Left,
                    Change::Died(_) => {
                        declared_dead.insert(id);
                        EndReason::Silent
                    }
                    Change::Updated { before, after } if before.incarnation != after.incarnation => {
                        EndReason::Replaced
                    }
                    Change::Joined(_) | Change::Updated { .. } => EndReason::Withdrawn,
                };
            }
        }
        match (serving.is_empty(), declared_dead.is_empty()) {
            // Cancelling the `established` token signals that the monitor is now in place.
            (false, _) => watched.established.cancel(),
            (true, true) => return Ended::proven(target, why),
            (true, false) => return Ended::presumed(target, EndReason::Silent),
        }
    }
}

/// Waits until the instance on one node stops.
async fn wait_for_instance_end(
    node: &Arc<NodeInner>,
    watched: &Watched,
    record: &NodeRecord,
    target: Monitored,
) -> Ended {
    tokio::select! {
        biased;
        ended = wait_for_end_in_directory(node, watched, record) => ended,
        why = wait_for_end_from_host(node, watched, record) => Ended::proven(target, why),
    }
}

/// Waits until the incarnation in `record` ends.
async fn wait_for_end_in_directory(node: &NodeInner, watched: &Watched, record: &NodeRecord) -> Ended {
    let target = watched.to_monitored();
    let mut watch = node.directory().watch();
    let mut is_known = false;
    loop {
        let changes = watch.next().await;
        let current = match changes.into_iter().find(|change| change.record().id == record.id) {
            // The first batch of changes lists all live nodes.
            None if !is_known => return Ended::proven(target, EndReason::NotThere),
            None => continue,
            Some(Change::Left(_)) => return Ended::proven(target, EndReason::Left),
            Some(Change::Died(_)) => return Ended::presumed(target, EndReason::Silent),
            Some(Change::Joined(current) | Change::Updated { after: current, .. }) => current,
        };
        if current.incarnation != record.incarnation {
            return Ended::proven(target, EndReason::Replaced);
        }
        is_known = true;
    }
}

/// Waits until the node that hosts the instance reports that the run of the service has ended.
async fn wait_for_end_from_host(node: &Arc<NodeInner>, watched: &Watched, record: &NodeRecord) -> EndReason {
    let mut known_run = None;
    loop {
        match query_run_state(node, watched, record, known_run).await {
            Some(RunState::Runs { run }) => {
                known_run = Some(run);
                watched.established.cancel();
            }
            Some(RunState::Failed { why }) => return EndReason::Failed(why),
            Some(RunState::PutAway) => return EndReason::PutAway,
            Some(RunState::Replaced) => return EndReason::Replaced,
            Some(RunState::NotServed) if known_run.is_some() => return EndReason::Withdrawn,
            Some(RunState::NotServed) => return EndReason::NotThere,
            Some(RunState::Unknown) => {
                return EndReason::Failed("a later release has reported its end".to_owned());
            }
            None => sleep(RETRY_BACKOFF.delay(0, node.random().next())).await,
        }
    }
}

/// Queries the node about a run of its service. Returns `None` if it does not respond.
async fn query_run_state(
    node: &Arc<NodeInner>,
    watched: &Watched,
    record: &NodeRecord,
    run: Option<u64>,
) -> Option<RunState> {
    let (service, key) = (watched.service.to_string(), watched.key.as_ref().map(ToString::to_string));
    let callback = watched.callback.map(|id| id.0.to_be_bytes());
    let request =
        LifeQuery { service, incarnation: record.incarnation, key, callback, run, wait_ms: LONG_POLL_MS };
    let answer = questions::ask_with_timeout(node, record, Query::Life(request)).await;
    match answer.map(|answer| answer.decode()) {
        Ok(Answer::Life(state)) => Some(state),
        Ok(other) => {
            tracing::debug!(target: "qmesh::runtime", node = %record.name, ?other, "a monitor got no state, and asks again");
            None
        }
        Err(_no_answer) => None,
    }
}
