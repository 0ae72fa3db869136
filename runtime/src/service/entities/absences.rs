//! Detects when other instances may have declared this instance dead and taken over its keys.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::NodeId;
use tokio::time::Instant;

use crate::{service::keys::KeyHost, wire::link::SessionId};

/// Maximum unresponsive nodes that an instance tracks. The oldest is evicted.
const SILENT_MAX: usize = 1024;

/// The likelihood that another activation of an entity has changed the stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Staleness {
    #[default]
    None,
    /// Indistinguishable from an ordinary crash of another instance. Only entities that use fencing reload,
    /// because the rest may have state that is not stored anywhere.
    Possible,
    /// This instance was absent, and cannot find out which keys were taken over.
    Likely,
    /// The entity was active on another instance.
    Certain,
}

/// The other nodes as of the last review.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeId, KnownNode>);

#[derive(Clone, Copy, Debug)]
struct KnownNode {
    incarnation: u64,
    /// The most recent session.
    session: Option<SessionId>,
    is_instance: bool,
    silent_since: Option<Instant>,
}

/// The result of a review.
#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) questions: Vec<Question>,
    /// Applies to all entities, regardless of the replies.
    pub(super) staleness: Staleness,
}

/// A query to send to an instance for the keys that it took over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    pub(super) node: NodeId,
    /// Whether the instance has just entered the directory.
    pub(super) has_arrived: bool,
    /// Applies to all entities if the instance does not reply.
    pub(super) unanswered: Staleness,
}

impl Absences {
    /// Whether the directory had this node at the last review.
    pub(super) fn is_present(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|known| known.silent_since.is_none())
    }

    /// Reviews after this process was paused long enough that other nodes may have declared it dead.
    pub(super) fn after_pause(&self) -> Review {
        let instances = self.0.iter().filter(|(_, known)| known.is_instance && known.silent_since.is_none());
        let ask = |(node, _): (&NodeId, _)| Question {
            node: *node,
            has_arrived: false,
            unanswered: Staleness::Likely,
        };
        // An instance may have started during the pause.
        let staleness = if self.0.is_empty() { Staleness::None } else { Staleness::Possible };
        Review { questions: instances.map(ask).collect(), staleness }
    }

    /// Compares the directory and sessions with their state at the last review. A node that has been
    /// unresponsive for `memory` is forgotten when another node returns.
    pub(super) fn review(
        &mut self,
        host: &dyn KeyHost,
        service: &str,
        memory: Duration,
        now: Instant,
    ) -> Review {
        let (mut review, mut has_return, members) = (Review::default(), false, host.members(service));
        self.0.retain(|node, known| {
            let member = members.get(node);
            let is_replaced = member.is_some_and(|member| member.incarnation != known.incarnation);
            let has_left = (member.is_none() || is_replaced) && host.has_left(*node, known.incarnation);
            let (was_silent, is_over) = (known.silent_since.is_some(), is_replaced || has_left);
            // Any activations that it took over stopped with it.
            if is_over && known.is_instance && (was_silent || !has_left) {
                review.staleness = Staleness::Possible;
            }
            has_return |= was_silent && member.is_some();
            !is_over
        });
        for (node, member) in &members {
            let new = KnownNode {
                incarnation: member.incarnation,
                session: None,
                is_instance: false,
                silent_since: None,
            };
            self.0.entry(*node).or_insert(new);
        }
        let was_cut_off = self.has_lost_session(host);
        for (node, known) in &mut self.0 {
            let (before, member) = (*known, members.get(node));
            known.session = host.session_with(*node).or(before.session);
            known.is_instance |= member.is_some_and(|member| member.is_instance);
            known.silent_since = member.is_none().then(|| before.silent_since.unwrap_or(now));
            let was_silent = before.silent_since.is_some();
            let is_reconnected = known.session != before.session && (was_silent || before.session.is_some());
            let has_arrived = member.is_some() && (was_silent || !before.is_instance);
            has_return |= was_silent && is_reconnected;
            if known.is_instance && (has_arrived || is_reconnected || (was_cut_off && member.is_some())) {
                let unanswered = if before.is_instance { Staleness::Possible } else { Staleness::None };
                review.questions.push(Question { node: *node, has_arrived, unanswered });
            }
        }
        if has_return {
            self.end_partition(&mut review, memory, now);
        }
        while self.0.len() > members.len() + SILENT_MAX
            && let Some((_, node)) =
                self.0.iter().filter_map(|(node, known)| Some((known.silent_since?, *node))).min()
        {
            self.0.remove(&node);
        }
        review
    }

    /// Whether a lost session was just replaced. After a partition, a caller may reconnect before the instances do.
    fn has_lost_session(&self, host: &dyn KeyHost) -> bool {
        self.0.iter().any(|(node, known)| {
            let sessions = known.session.zip(host.session_with(*node));
            sessions.is_some_and(|(old, new)| old != new && old.incarnation == new.incarnation)
                && (known.silent_since.is_some() || !host.may_rest(*node))
        })
    }

    /// Handles the return of an unresponsive node. It may have seen writes at instances that are still
    /// unreachable.
    fn end_partition(&mut self, review: &mut Review, memory: Duration, now: Instant) {
        self.0.retain(|node, known| {
            let Some(since) = known.silent_since else { return true };
            let is_asked = review.questions.iter().any(|question| question.node == *node);
            if known.is_instance && !is_asked {
                review.staleness = Staleness::Possible;
            }
            is_asked || now < since + memory
        });
    }
}
