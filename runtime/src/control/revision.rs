//! Serves long polls for the revision of a local service.

use std::time::Duration;

use tokio::time::timeout;

use crate::{
    call::{Failure, Reason},
    control::query::{Answer, RevisionQuestion},
    node::NodeInner,
};

/// Returns the service's revision. While it equals the revision already seen, waits until the timeout for a
/// change.
pub(super) async fn answer(node: &NodeInner, asked: &RevisionQuestion, wait_max: Duration) -> Answer {
    let Some(endpoint) = node.service(&asked.service).filter(|_| asked.incarnation == node.incarnation())
    else {
        return Answer::Failed(Failure::not_executed(Reason::UnknownService, "the node does not serve it"));
    };
    let revision = endpoint.revision();
    if let Some(seen) = asked.seen {
        let _unchanged = timeout(wait_max, revision.differs_from(seen)).await;
    }
    Answer::Revision(revision.see())
}
