//! Serves long polls for the revision of a local service, a number that changes with the service's state.

use std::time::Duration;

use tokio::time::timeout;

use crate::{
    call::{Failure, Reason},
    control::query::{Answer, RevisionQuery},
    node::NodeInner,
};

/// Returns the service's revision. If the requester has already seen the current revision, first waits up to
/// `wait_max` for a change.
pub(super) async fn answer(node: &NodeInner, request: &RevisionQuery, wait_max: Duration) -> Answer {
    let Some(endpoint) = node.service(&request.service).filter(|_| request.incarnation == node.incarnation())
    else {
        return Answer::Failed(Failure::not_executed(
            Reason::UnknownService,
            "the node does not serve this service",
        ));
    };
    let revision = endpoint.revision();
    if let Some(seen) = request.seen {
        let _unchanged = timeout(wait_max, revision.differs_from(seen)).await;
    }
    // `see` returns the revision and marks it as seen, so that the next change creates a new revision.
    Answer::Revision(revision.see())
}
