//! Detects when other instances may have declared this instance dead and taken over its keys. A *review*
//! compares the directory and the sessions with their previous state.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use crate::{service::keys::KeyHost, wire::link::SessionId};

/// Maximum unresponsive nodes that an instance tracks. The oldest is evicted.
const UNRESPONSIVE_MAX: usize = 1024;

/// The likelihood that an entity's in-memory state is stale, because an activation on another instance has
/// changed the stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Staleness {
    #[default]
    None,
    /// Another instance seems to have crashed. Only entities that use fencing reload, because other entities
    /// may have state that is not stored anywhere.
    Possible,
    /// This instance may have been declared dead, and cannot find out which keys were taken over.
    Likely,
    /// The entity was active on another instance.
    Certain,
}

/// The state of the other nodes as of the last review.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeId, KnownNode>);

#[derive(Clone, Copy, Debug)]
struct KnownNode {
    incarnation: u64,
    /// The most recent session.
    session: Option<SessionId>,
    is_instance: bool,
    unresponsive_since: Option<Instant>,
}

/// The result of a review.
#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) queries: Vec<Query>,
    /// The staleness to apply to all entities, regardless of the replies to `queries`.
    pub(super) staleness: Staleness,
}

/// A *takeover query* to send to another instance. It asks which of this instance's keys the other instance
/// took over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Query {
    pub(super) node: NodeId,
    /// Whether the instance has just entered the directory.
    pub(super) has_arrived: bool,
    /// The staleness to apply to all entities if the queried instance does not reply.
    pub(super) staleness_without_reply: Staleness,
}

impl Absences {
    /// Whether the directory had this node at the last review.
    pub(super) fn is_present(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|known| known.unresponsive_since.is_none())
    }

    /// Runs a review after this process was paused for so long that other nodes may have declared it dead.
    pub(super) fn after_pause(&self) -> Review {
        let instances =
            self.0.iter().filter(|(_, known)| known.is_instance && known.unresponsive_since.is_none());
        let to_query = |(node, _): (&NodeId, _)| Query {
            node: *node,
            has_arrived: false,
            staleness_without_reply: Staleness::Likely,
        };
        // Mark entities as possibly stale regardless of the replies, because an unknown instance may have
        // started during the pause.
        let staleness = if self.0.is_empty() { Staleness::None } else { Staleness::Possible };
        Review { queries: instances.map(to_query).collect(), staleness }
    }

    /// Compares the directory and sessions with their state at the last review. A node that has been
    /// unresponsive for `retention` is forgotten when another node returns.
    pub(super) fn review(
        &mut self,
        host: &dyn KeyHost,
        service: &str,
        retention: Duration,
        now: Instant,
    ) -> Review {
        let (mut review, mut any_returned, members) = (Review::default(), false, host.members(service));
        self.0.retain(|node, known| {
            let member = members.get(node);
            let is_replaced = member.is_some_and(|member| member.incarnation != known.incarnation);
            let has_left = (member.is_none() || is_replaced) && host.has_left(*node, known.incarnation);
            let (was_unresponsive, is_gone) = (known.unresponsive_since.is_some(), is_replaced || has_left);
            // Mark entities as possibly stale: the node that is gone may have taken over keys, and can no
            // longer be queried about them.
            if is_gone && known.is_instance && (was_unresponsive || !has_left) {
                review.staleness = Staleness::Possible;
            }
            any_returned |= was_unresponsive && member.is_some();
            !is_gone
        });
        for (node, member) in &members {
            let new = KnownNode {
                incarnation: member.incarnation,
                session: None,
                is_instance: false,
                unresponsive_since: None,
            };
            self.0.entry(*node).or_insert(new);
        }
        let was_partitioned = self.has_replaced_lost_session(host);
        for (node, known) in self.0.iter_mut() {
            let (before, member) = (*known, members.get(node));
            known.session = host.session_with(*node).or(before.session);
            known.is_instance |= member.is_some_and(|member| member.is_instance);
            known.unresponsive_since = member.is_none().then(|| before.unresponsive_since.unwrap_or(now));
            let was_unresponsive = before.unresponsive_since.is_some();
            let is_reconnected =
                known.session != before.session && (was_unresponsive || before.session.is_some());
            let has_arrived = member.is_some() && (was_unresponsive || !before.is_instance);
            any_returned |= was_unresponsive && is_reconnected;
            if known.is_instance && (has_arrived || is_reconnected || (was_partitioned && member.is_some())) {
                let staleness_without_reply =
                    if before.is_instance { Staleness::Possible } else { Staleness::None };
                review.queries.push(Query { node: *node, has_arrived, staleness_without_reply });
            }
        }
        if any_returned {
            self.end_partition(&mut review, retention, now);
        }
        while self.0.len() > members.len() + UNRESPONSIVE_MAX
            && let Some((_, node)) =
                self.0.iter().filter_map(|(node, known)| Some((known.unresponsive_since?, *node))).min()
        {
            self.0.remove(&node);
        }
        review
    }

    /// Whether a lost session with any node was just replaced, which indicates a healed partition. All nodes
    /// are checked, because a caller may reconnect before the instances do.
    fn has_replaced_lost_session(&self, host: &dyn KeyHost) -> bool {
        self.0.iter().any(|(node, known)| {
            let sessions = known.session.zip(host.session_with(*node));
            sessions.is_some_and(|(old, new)| old != new && old.incarnation == new.incarnation)
                && (known.unresponsive_since.is_some() || !host.closes_when_idle(*node))
        })
    }

    /// Handles the return of an unresponsive node. Marks the entities as possibly stale if any instance is
    /// still unreachable, because the returning node may have seen writes that were made at that instance.
    fn end_partition(&mut self, review: &mut Review, retention: Duration, now: Instant) {
        self.0.retain(|node, known| {
            let Some(since) = known.unresponsive_since else { return true };
            let is_queried = review.queries.iter().any(|query| query.node == *node);
            if known.is_instance && !is_queried {
                review.staleness = Staleness::Possible;
            }
            is_queried || now < since + retention
        });
    }
}
