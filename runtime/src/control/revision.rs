//! Answers which revision a service on this node has, or waits for the next one.

use std::time::Duration;

use tokio::time::timeout;

use crate::{
    call::{Failure, Reason},
    control::query::{Answer, RevisionQuestion},
    node::NodeInner,
};

/// The revision of the service. While it is the one that was seen, the answer waits for up to
/// `reply_timeout`.
pub(super) async fn answer(node: &NodeInner, asked: &RevisionQuestion, patience: Duration) -> Answer {
    let Some(endpoint) = node.service(&asked.service).filter(|_| asked.incarnation == node.incarnation())
    else {
        return Answer::Failed(Failure::not_executed(Reason::UnknownService, "the node does not serve it"));
    };
    let revision = endpoint.revision();
    if let Some(seen) = asked.seen {
        let _unchanged = timeout(patience, revision.differs_from(seen)).await;
    }
    Answer::Revision(revision.see())
}
