//! The endpoint of a route that was made from a reference, and why such a route has none.

use std::{sync::Arc, time::Duration};

use qmesh_discovery::{NodeRecord, NodeState, Snapshot};

use crate::{
    call::{Failure, Reason},
    client::selection::Selection,
    node::{NodeInner, Target, TargetLife, stale},
};

/// A call by reference waits for an unknown incarnation up to this age, since gossip may be late or clocks
/// may differ. For an older one, it is *not executed: stale*.
const UNHEARD_MAX: Duration = Duration::from_secs(30);

/// What a route to a target asks for.
#[derive(Clone, Copy)]
pub(super) struct Referred<'a> {
    pub(super) target: &'a Target,
    pub(super) service: &'a str,
    pub(super) selection: &'a Selection,
}

impl Referred<'_> {
    /// The record of the target's node, while its life goes on.
    pub(super) fn record(self, node: &NodeInner, snapshot: &Snapshot) -> Option<Arc<NodeRecord>> {
        match self.target.life(node, snapshot) {
            TargetLife::Activations(record) => Some(record),
            TargetLife::Unheard | TargetLife::Over(_) => None,
        }
    }

    /// Why a call need not wait for the endpoint, if it need not.
    #[cold]
    pub(super) fn end(self, node: &NodeInner) -> Option<Failure> {
        if self.target.callback.is_some() && self.selection.key().is_some() {
            return Some(Failure::not_sent(Reason::BadArguments, "a callback has no keys"));
        }
        let snapshot = node.snapshot();
        let record = match self.target.life(node, &snapshot) {
            TargetLife::Activations(record) => record,
            TargetLife::Unheard => return self.end_of_unheard(node),
            TargetLife::Over(why) => return Some(stale(&why)),
        };
        if record.id == node.id()
            && let Err(failure) = self.target.find_here(node, self.service)
        {
            return Some(failure).filter(|failure| failure.reason() == Reason::Stale);
        }
        let Some(key) = self.selection.key() else {
            let detail = || {
                format!("the client was made from a reference to {}, and calls no other node", record.name)
            };
            let is_excluded = !self.selection.admits(&record.name, record.id);
            return is_excluded.then(|| Failure::not_sent(Reason::NoEndpoint, detail()));
        };
        let owner = node.key_owners(&snapshot, self.service).of(key.text())?;
        // The key may yet come to a node that starts, or come back from an owner that is lost.
        let has_moved = owner != record.id
            && record.state != NodeState::Starting
            && node.known_peer(owner).is_none_or(|peer| peer.is_usable());
        has_moved.then(|| {
            let detail = format!("the reference is stale: its key belongs to {} now", node.name_of(owner));
            Failure::not_executed(Reason::Stale, detail)
        })
    }

    /// A life that is not new, and of which a node that knows the mesh has not heard, is presumed over.
    fn end_of_unheard(self, node: &NodeInner) -> Option<Failure> {
        // An incarnation is the date of the start.
        let age = Duration::from_millis(node.clock().now_ms().saturating_sub(self.target.incarnation));
        let is_old = age >= UNHEARD_MAX || self.target.incarnation < node.incarnation();
        let link = node.known_peer(self.target.node).and_then(|peer| peer.current());
        let is_connected = link.is_some_and(|link| link.incarnation() == self.target.incarnation);
        let detail = "the reference is stale: the mesh does not know that life of its node";
        (is_old && !is_connected && node.has_heard_all())
            .then(|| Failure::not_executed(Reason::Stale, detail))
    }

    /// Why a call has found no endpoint in its time.
    pub(super) fn absence(self, node: &NodeInner) -> Failure {
        let detail = match self.record(node, &node.snapshot()) {
            Some(record) => format!("{} does not take the calls of this reference now", record.name),
            None => format!(
                "this node has not heard of the life of node {} that the reference means: the life has ended, or \
                 belongs to another mesh",
                self.target.node.short()
            ),
        };
        self.end(node).unwrap_or_else(|| Failure::not_sent(Reason::NoEndpoint, detail))
    }
}
