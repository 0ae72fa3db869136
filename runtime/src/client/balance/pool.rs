//! Chooses among several instances of a service. If the policy splits the calls between versions, these steps
//! apply to the instances of the version that `split.rs` has chosen.
//!
//! 1. An instance that is avoided because of its failures gets the call if a probe (a test call) is due.
//! 2. The candidates are narrowed to the healthiest instances, then to the caller's zone, then to near
//!    instances.
//! 3. One candidate is drawn at random, by weight.
//! 4. An instance of the same weight may replace the drawn candidate: the local instance, or a second random
//!    candidate that is less busy (Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing",
//!    2001). Load therefore never shifts traffic between instances with different weights.
//! 5. If that instance is slow or has queued calls, the call spills over to a farther instance.
//!
//! The calls of a sticky session skip these steps: see `pool/sticky.rs`.

mod sticky;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::NodeId;
use tokio::time::Instant;

pub use self::sticky::Affinity;
use super::{
    instance::{Instance, ServiceHealth},
    latency::{Latency, micros},
    outliers::Health,
    split::{Group, Split},
    ticket::{Basis, CountedCall},
    tier::Tier,
};
use crate::{client::PeerEndpoint, service::Endpoint};

/// An instance is near if its round-trip time is at most twice the shortest, plus this margin.
const NEAR_MARGIN_US: u32 = 10_000;
/// An instance is slower than another instance of equal rank if its latency exceeds twice the other
/// instance's latency, plus this margin.
const SLOW_MARGIN_US: u32 = 2_000;
/// Minimum expected saving for a call to leave its node or zone.
const SPILL_MARGIN_US: u32 = 50_000;
/// Number of picks between two reads of the sessions' round-trip times.
const PICKS_PER_MEASUREMENT: u32 = 64;
/// Maximum age of a round-trip time that may make an instance far, however few picks there are. A new session's
/// first estimate is often too high.
const FAR_MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(100);

/// Two or more instances of a service.
#[derive(Debug)]
pub(crate) struct Pool {
    members: Vec<Member>,
    /// The index of the local instance.
    local: Option<usize>,
    /// Never set with a split.
    has_equal_weights: bool,
    /// Whether the weights are equal, and no member's node is stalled.
    has_equal_members: bool,
    split: Option<Split>,
    service: Arc<ServiceHealth>,
    ranking: Mutex<Ranking>,
}

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) instance: Arc<Instance>,
    pub(crate) endpoint: MemberEndpoint,
    pub(crate) weight: u32,
    pub(crate) group: Group,
    pub(crate) is_in_other_zone: bool,
    /// Whether its node has announced a stall.
    pub(crate) is_stalled: bool,
}

#[derive(Debug)]
pub(crate) enum MemberEndpoint {
    Local(Arc<Endpoint>),
    Peer(Arc<PeerEndpoint>),
}

/// The rank of each member. Tiers are recomputed for each pick.
#[derive(Debug)]
struct Ranking {
    ranks: Vec<Rank>,
    /// Counts picks modulo `PICKS_PER_MEASUREMENT`. Round-trip times are read again when it is 0.
    picks: u32,
    /// When to read the round-trip times again. Only set while one of them exceeds `NEAR_MARGIN_US`.
    measure_at: Option<Instant>,
}

/// A member's rank. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    tier: Tier,
    is_in_other_zone: bool,
    round_trip_us: u32,
}

/// The parameters of a pick.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PickRequest<'a> {
    pub(crate) excluded: &'a [NodeId],
    pub(crate) skips_local: bool,
    /// Whether an attempt has failed, also one before a backoff, which empties `excluded`.
    pub(crate) is_retry: bool,
    /// The call to record. `None` if no reply will be recorded, as for one-way sends, pinning and references.
    pub(crate) call: Option<CountedCall>,
    pub(crate) affinity: Option<Affinity>,
}

/// The index of the chosen member, and the step that chose it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pick {
    pub(crate) index: usize,
    pub(crate) basis: Basis,
}

/// A member's current ranking.
#[derive(Debug)]
pub(crate) struct RankedMember<'a> {
    pub(crate) member: &'a Member,
    pub(crate) tier: Tier,
    /// Whether a healthy instance is nearer than this member, or is in the caller's zone while this member is
    /// not.
    pub(crate) is_far: bool,
    pub(crate) latency_us: u32,
}

/// A snapshot of a member's statistics, for comparisons.
#[derive(Clone, Copy)]
struct MemberStats {
    index: usize,
    in_flight: u32,
    method: Latency,
}

impl Pool {
    /// Returns `None` for fewer than two members.
    pub(crate) fn new(members: Vec<Member>, split: Option<Split>) -> Option<Self> {
        let [first, _, ..] = members.as_slice() else { return None };
        let split = split.filter(|_| members.iter().any(|one| one.group != first.group));
        let rank = |one: &Member| Rank {
            tier: Tier::Lost,
            is_in_other_zone: one.is_in_other_zone,
            round_trip_us: 0,
        };
        let has_equal_weights = split.is_none() && members.iter().all(|one| one.weight == first.weight);
        Some(Self {
            local: members.iter().position(|one| matches!(one.endpoint, MemberEndpoint::Local(_))),
            has_equal_weights,
            has_equal_members: has_equal_weights && !members.iter().any(|one| one.is_stalled),
            split,
            service: Arc::clone(&first.instance.service),
            ranking: Mutex::new(Ranking {
                ranks: members.iter().map(rank).collect(),
                picks: 0,
                measure_at: None,
            }),
            members,
        })
    }

    #[inline]
    pub(crate) fn instance(&self, index: usize) -> &Arc<Instance> {
        &self.members[index].instance
    }

    /// Whether all members have the same weight, and none is stalled or has failed recently.
    #[inline]
    pub(crate) fn is_uniform(&self) -> bool {
        self.has_equal_members && !self.service.has_failures()
    }

    /// Returns the local instance, if [`pick`](Self::pick) would choose it without any comparison.
    #[inline]
    pub(crate) fn pick_local(&self, call: CountedCall) -> Option<Pick> {
        let index = self.local.filter(|_| self.is_uniform())?;
        let activity = self.members[index].instance.activity.lock();
        let method = &activity.methods[call.slot.index()];
        (method.is_quick() && !method.has_stalled(call.now)).then_some(Pick { index, basis: Basis::Local })
    }

    /// Draws the version of a call, if the policy divides the calls.
    pub(crate) fn draw_group(&self, request: &PickRequest<'_>) -> Option<Group> {
        let (split, mut ranking) = (self.split.as_ref()?, self.ranking.lock());
        self.rank(&mut ranking, request);
        Some(self.choose_group(split, &ranking.ranks, request))
    }

    pub(crate) fn pick(&self, request: &PickRequest<'_>) -> Option<Pick> {
        if let Some(pick) = request.affinity.and_then(|affinity| self.pick_sticky(affinity, request)) {
            return Some(pick);
        }
        let mut ranking = self.ranking.lock();
        self.rank(&mut ranking, request);
        let ranks = &mut ranking.ranks;
        if let Some(pick) = self.pick_among_equals(ranks, request) {
            return Some(pick);
        }
        if let Some(split) = &self.split {
            let chosen = self.choose_group(split, ranks, request);
            self.exclude_groups(ranks, |group| group != chosen);
        }
        loop {
            let best = ranks.iter().copied().min().filter(|best| best.tier < Tier::Tried)?;
            let drawn = self.draw(ranks, |_, rank| rank.is_near(best))?;
            let is_equal =
                |local: &usize| ranks[*local].is_near(best) && self.have_same_weight(*local, drawn);
            let pick = match self.local.filter(is_equal) {
                _ if best.tier == Tier::ProbeDue => return Some(Pick { index: drawn, basis: Basis::Probe }),
                Some(index) => Pick { index, basis: Basis::Local },
                None => Pick { index: drawn, basis: Basis::Weight },
            };
            let Some(call) = request.call else { return Some(pick) };
            let first = self.stats_of(pick.index, call);
            if best.tier != Tier::Healthy || !first.method.has_stalled(call.now) {
                return Some(self.improve(first, ranks, best, call).unwrap_or(pick));
            }
            ranks[pick.index].tier = Tier::Stalled;
        }
    }

    #[cold]
    fn choose_group(&self, split: &Split, ranks: &[Rank], request: &PickRequest<'_>) -> Group {
        let tier = |index: usize| match (ranks[index].tier, request.call) {
            (Tier::Healthy, Some(call)) if self.stats_of(index, call).method.has_stalled(call.now) => {
                Tier::Stalled
            }
            (tier, _) => tier,
        };
        let best_tier = |group| {
            let members = (0..ranks.len()).filter(|index| self.members[*index].group == group);
            members.map(tier).min().unwrap_or(Tier::Lost)
        };
        let is_first = !request.is_retry && request.excluded.is_empty();
        split.choose(best_tier, is_first && request.call.is_some(), &self.service.random)
    }

    #[cold]
    fn exclude_groups(&self, ranks: &mut [Rank], is_excluded: impl Fn(Group) -> bool) {
        for (_, rank) in self.members.iter().zip(ranks).filter(|(member, _)| is_excluded(member.group)) {
            rank.tier = Tier::Tried;
        }
    }

    /// Fast path for the common case: all instances are remote, healthy, near and of equal weight.
    #[inline]
    fn pick_among_equals(&self, ranks: &[Rank], request: &PickRequest<'_>) -> Option<Pick> {
        let call = request.call.filter(|_| self.has_equal_weights && self.local.is_none())?;
        let is_healthy_and_near = |rank: &Rank| {
            rank.tier == Tier::Healthy && !rank.is_in_other_zone && rank.round_trip_us <= NEAR_MARGIN_US
        };
        if !ranks.iter().all(is_healthy_and_near) {
            return None;
        }
        let pair = self.service.random.below(ranks.len() * (ranks.len() - 1));
        let (first, other) = (pair % ranks.len(), pair / ranks.len());
        let (first, second) =
            (self.stats_of(first, call), self.stats_of(other + usize::from(other >= first), call));
        let has_stalled = first.method.has_stalled(call.now) || second.method.has_stalled(call.now);
        (!has_stalled).then(|| self.better_of(first, second, call))
    }

    /// Performs steps 4 and 5 of the module documentation. Returns `None` if they do not change the pick.
    fn improve(&self, first: MemberStats, ranks: &[Rank], best: Rank, call: CountedCall) -> Option<Pick> {
        let is_equal = |index, rank: Rank| {
            index != first.index && rank.is_near(best) && self.have_same_weight(index, first.index)
        };
        let rival = |index| Some(self.stats_of(index, call)).filter(|it| !it.method.has_stalled(call.now));
        let near = self.draw(ranks, is_equal).and_then(rival).and_then(|second| {
            if self.local == Some(first.index) {
                self.spill(first, second, ranks[second.index].round_trip_us, call)
            } else {
                Some(self.better_of(first, second, call))
            }
        });
        let far = self.draw(ranks, |_, rank| rank.tier == best.tier && !rank.is_near(best)).and_then(rival);
        let spilled = far.and_then(|far| {
            let from = near.map_or(first, |near| self.stats_of(near.index, call));
            self.spill(from, far, ranks[far.index].round_trip_us, call)
        });
        spilled.or(near)
    }

    fn better_of(&self, first: MemberStats, second: MemberStats, call: CountedCall) -> Pick {
        let (winner, loser) = if first.is_worse_than(&second) {
            (second, first)
        } else if second.is_worse_than(&first) {
            (first, second)
        } else {
            let load = |one: &MemberStats| one.method.load_of(one.in_flight);
            let index = if load(&second) < load(&first) { second.index } else { first.index };
            return Pick { index, basis: Basis::LessBusy };
        };
        self.sample_loser(loser, call).unwrap_or(Pick { index: winner.index, basis: Basis::Faster })
    }

    /// Decides whether a call spills over from the preferred instance to one that is `round_trip_us` away.
    fn spill(
        &self,
        near: MemberStats,
        far: MemberStats,
        round_trip_us: u32,
        call: CountedCall,
    ) -> Option<Pick> {
        let spillover = Pick { index: far.index, basis: Basis::Spillover };
        let has_queue = near.in_flight > far.in_flight
            && self.members[near.index].queue_wait_us(call.now)
                > round_trip_us.saturating_add(SPILL_MARGIN_US);
        if has_queue && !far.is_worse_than(&near) {
            return Some(spillover);
        }
        if !near.method.is_slower_than(round_trip_us, SPILL_MARGIN_US) {
            return None;
        }
        if near.method.is_slower_than(far.method.average_us, SPILL_MARGIN_US) && near.is_worse_than(&far) {
            return self.sample_loser(near, call).or(Some(spillover));
        }
        if far.method.average_us == 0 && !far.method.has_only_errors() {
            // Each call is compared with only one of the other instances, so in a large pool `far` would wait
            // long for its first latency sample. Record extra lost comparisons to make that sample due
            // sooner.
            let mut activity = self.members[far.index].instance.activity.lock();
            (2..self.members.len())
                .for_each(|_| activity.methods[call.slot.index()].record_lost_comparison());
        }
        self.sample_loser(far, call)
    }

    /// Occasionally picks the loser of a comparison, to sample its latency.
    fn sample_loser(&self, loser: MemberStats, call: CountedCall) -> Option<Pick> {
        self.members[loser.index].instance.activity.lock().methods[call.slot.index()]
            .record_lost_comparison();
        loser.method.is_sample_due().then_some(Pick { index: loser.index, basis: Basis::Sample })
    }

    /// Draws one of the candidates by weight.
    #[inline]
    fn draw(&self, ranks: &[Rank], is_candidate: impl Fn(usize, Rank) -> bool) -> Option<usize> {
        let all = self.members.iter().zip(ranks).enumerate();
        let mut weights = all.map(
            |(index, (member, rank))| {
                if is_candidate(index, *rank) { member.weight.max(1) as usize } else { 0 }
            },
        );
        let total = Some(weights.clone().sum()).filter(|total| *total > 0)?;
        let (point, mut sum) = (self.service.random.below(total), 0);
        weights.position(|weight| {
            sum += weight;
            sum > point
        })
    }

    #[inline]
    fn have_same_weight(&self, one: usize, other: usize) -> bool {
        self.has_equal_weights || self.members[one].weight == self.members[other].weight
    }

    #[inline]
    fn stats_of(&self, index: usize, call: CountedCall) -> MemberStats {
        let activity = self.members[index].instance.activity.lock();
        MemberStats { index, in_flight: activity.in_flight, method: activity.methods[call.slot.index()] }
    }

    fn rank(&self, Ranking { ranks, picks, measure_at }: &mut Ranking, request: &PickRequest<'_>) {
        let now = || request.call.map_or_else(Instant::now, |call| call.now);
        *picks = (*picks + 1) % PICKS_PER_MEASUREMENT;
        if measure_at.take_if(|at| *at <= now()).is_some() {
            *picks = 0;
        }
        for (member, rank) in self.members.iter().zip(ranks.iter_mut()) {
            let had_session = rank.tier < Tier::NoSession;
            rank.tier = member.base_tier(request);
            if let MemberEndpoint::Peer(peer) = &member.endpoint
                && (*picks == 0 || !had_session)
            {
                rank.round_trip_us = micros(peer.distance());
                if rank.round_trip_us > NEAR_MARGIN_US {
                    measure_at.get_or_insert_with(|| now() + FAR_MEASUREMENT_AGE_MAX);
                }
            }
        }
        if !self.service.has_failures() {
            return;
        }
        let is_repeat = !request.excluded.is_empty();
        let may_probe = request.call.is_some() && !is_repeat;
        self.service.with_outliers(|outliers, now| {
            for (member, rank) in
                self.members.iter().zip(ranks).filter(|(_, rank)| rank.tier == Tier::Healthy)
            {
                rank.tier = match outliers.health(member.instance.id) {
                    // A call is hedged only once, so a single failure is enough reason to prefer another instance.
                    Health::Healthy if is_repeat && outliers.has_just_failed(member.instance.id) => {
                        Tier::Suspect
                    }
                    Health::Healthy => Tier::Healthy,
                    _ if may_probe && outliers.is_probe_due(member.instance.id, now) => Tier::ProbeDue,
                    Health::Suspect => Tier::Suspect,
                    Health::Ejected => Tier::Ejected,
                };
            }
        });
    }

    /// Returns all members, best first.
    pub(crate) fn ranked_members(&self, request: &PickRequest<'_>) -> Vec<RankedMember<'_>> {
        let mut ranking = self.ranking.lock();
        self.rank(&mut ranking, request);
        let best = ranking.ranks.iter().copied().filter(|rank| rank.tier == Tier::Healthy).min();
        let all = self.members.iter().zip(&ranking.ranks).enumerate().map(|(index, (member, rank))| {
            let method = request.call.map(|call| (self.stats_of(index, call).method, call.now));
            let has_stalled = method.is_some_and(|(method, now)| method.has_stalled(now));
            RankedMember {
                member,
                tier: if has_stalled && rank.tier == Tier::Healthy { Tier::Stalled } else { rank.tier },
                is_far: best.is_some_and(|best| rank.tier == best.tier && !rank.is_near(best)),
                latency_us: method.map_or(0, |(method, _)| method.average_us),
            }
        });
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|one| (one.tier, one.is_far, one.latency_us));
        all
    }
}

impl Member {
    /// Returns the tier, ignoring the instance's health.
    #[inline]
    fn base_tier(&self, request: &PickRequest<'_>) -> Tier {
        match &self.endpoint {
            _ if request.excluded.contains(&self.instance.node()) => Tier::Tried,
            MemberEndpoint::Local(_) if request.skips_local => Tier::Tried,
            MemberEndpoint::Peer(peer) if !peer.is_usable() => Tier::Lost,
            _ if self.weight == 0 => Tier::ZeroWeight,
            MemberEndpoint::Peer(peer) if !peer.is_connected() => Tier::NoSession,
            _ if self.is_stalled => Tier::Stalled,
            _ => Tier::Healthy,
        }
    }

    fn queue_wait_us(&self, now: Instant) -> u32 {
        micros(match &self.endpoint {
            MemberEndpoint::Local(local) => local.oldest_wait(now),
            MemberEndpoint::Peer(peer) => peer.queue_wait(),
        })
    }
}

impl Rank {
    #[inline]
    fn is_near(self, best: Self) -> bool {
        self.tier == best.tier
            && self.is_in_other_zone == best.is_in_other_zone
            && self.round_trip_us <= best.round_trip_us.saturating_mul(2).saturating_add(NEAR_MARGIN_US)
    }
}

impl MemberStats {
    /// Whether this instance returns only errors, or is slow enough to outweigh having fewer calls in flight.
    #[inline]
    fn is_worse_than(&self, other: &Self) -> bool {
        let cost = |one: &Self| u64::from(one.method.average_us) * (u64::from(one.in_flight) + 1);
        let is_slower = self.method.is_slower_than(other.method.average_us, SLOW_MARGIN_US)
            && other.method.average_us != 0
            && cost(self) > cost(other);
        !other.method.has_only_errors() && (self.method.has_only_errors() || is_slower)
    }
}
