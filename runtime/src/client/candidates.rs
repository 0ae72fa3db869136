//! Lists a service's instances in the balancer's order, for programs that make the final choice themselves.

use std::sync::Arc;

use qmesh_discovery::NodeRecord;
use tokio::time::Instant;

use crate::{
    client::{
        Route,
        balance::{CountedCall, MethodSlot, PickRequest, Tier},
        selection::Selection,
    },
    node::NodeInner,
};

/// An instance of a service, from [`Node::candidates`](crate::Node::candidates).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Candidate<T> {
    /// The node of the instance.
    pub node: Arc<NodeRecord>,
    /// The balancer's rank; lower is better. A failing instance that is due for a probe (a test call) comes
    /// first, then healthy near instances, then far ones, and finally ejected or unreachable ones. Only the
    /// order of the values is meaningful.
    pub rank: u32,
    /// A client for only this instance. Its failures count towards outlier ejection.
    pub client: T,
}

/// Lists all instances in the directory. `client` creates the client for each.
pub(super) fn list<T>(node: &NodeInner, route: &Route, client: impl Fn(Selection) -> T) -> Vec<Candidate<T>> {
    let (table, snapshot) = (route.table(node), node.snapshot());
    let call = Some(CountedCall { slot: MethodSlot::default(), now: Instant::now() });
    let request = PickRequest { call, ..PickRequest::default() };
    let ranked_members = table.pool.as_ref().map(|pool| pool.ranked_members(&request)).unwrap_or_default();
    let candidate = |record: &Arc<NodeRecord>| {
        let node = Arc::clone(record);
        match ranked_members.iter().find(|one| one.member.instance.node() == record.id) {
            Some(one) => Candidate {
                rank: one.tier as u32 * 2 + u32::from(one.is_far),
                client: client(Selection::Chosen(Arc::clone(&one.member.instance))),
                node,
            },
            None => Candidate {
                rank: Tier::ZeroWeight as u32 * 2,
                client: client(Selection::Node(Arc::clone(record))),
                node,
            },
        }
    };
    snapshot.endpoints(&route.spec.service).iter().map(candidate).collect()
}
