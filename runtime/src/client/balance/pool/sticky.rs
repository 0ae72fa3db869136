//! Keeps the calls of a session at one instance, for as long as that instance may get calls.

use qmesh_transport::NodeId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Pick, PickRequest, Pool};
use crate::{
    client::balance::{Basis, Tier},
    random::Random,
};

/// The instance that a session prefers. Unlike a [key](crate::ServiceClient::by_key), it gives way if that instance
/// is ejected, drained or unreachable, or if its version has no share of the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Affinity {
    /// The hash of the session's id. All callers map it to the same version by the shares, and to the same instance
    /// by the weights. A new instance takes its part of the sessions from the others.
    Hash(u64),
    /// The [instance](crate::raw::ProxyReply::instance) of an earlier reply.
    Instance(u64),
}

impl Affinity {
    /// Identifies an instance to clients outside the mesh, without revealing its node.
    pub(crate) fn token_of(node: NodeId) -> u64 {
        xxh3_64(node.as_bytes())
    }
}

impl Pool {
    /// Returns `None` if the session needs a new instance.
    pub(super) fn pick_sticky(&self, affinity: Affinity, request: &PickRequest<'_>) -> Option<Pick> {
        let mut ranking = self.ranking.lock();
        // Without a call, no instance is due for a probe, which would move the session back and forth.
        self.rank(&mut ranking, &PickRequest { call: None, ..*request });
        // One broken route makes any instance a suspect, and a session must not depend on this node's connections.
        // A stalled instance keeps its sessions, as it keeps its keys.
        let tier = |index: usize| match ranking.ranks[index].tier {
            Tier::Stalled | Tier::Suspect | Tier::NoSession => Tier::Healthy,
            tier => tier,
        };
        let mut usable = (0..self.members.len()).filter(|index| tier(*index) == Tier::Healthy);
        let index = match affinity {
            Affinity::Instance(token) => {
                usable.find(|index| Affinity::token_of(self.instance(*index).node()) == token).filter(
                    |index| self.split.as_ref().is_none_or(|it| it.has_share(self.members[*index].group)),
                )?
            }
            Affinity::Hash(hash) => {
                let best_tier = |group| {
                    let members = (0..self.members.len()).filter(|index| self.members[*index].group == group);
                    members.map(tier).min().unwrap_or(Tier::Lost)
                };
                let is_first = !request.is_retry && request.excluded.is_empty();
                let group =
                    self.split.as_ref().map(|it| it.choose(best_tier, is_first, &Random::seeded(hash)));
                let candidates =
                    usable.filter(|index| group.is_none_or(|it| self.members[*index].group == it));
                let scored = candidates.map(|index| (self.score(index, hash), index));
                scored.max_by(|one, other| one.0.total_cmp(&other.0))?.1
            }
        };
        Some(Pick { index, basis: Basis::Sticky })
    }

    /// Weighted rendezvous hashing (Schindelhauer and Schomaker, "Weighted Distributed Hash Tables", 2005). It uses the
    /// node's name, so that a restarted instance gets the same sessions.
    fn score(&self, index: usize, hash: u64) -> f64 {
        let member = &self.members[index];
        let seed = xxh3_64_with_seed(member.instance.name().as_bytes(), hash);
        -f64::from(member.weight) / Random::seeded(seed).share(f64::MIN_POSITIVE..1.0).ln()
    }
}
