//! Divides a service's calls between its versions, as the policy says. This comes before all other steps of
//! load balancing, so that neither locality nor load changes a version's share.

use std::{ops::RangeInclusive, sync::Arc};

use qmesh_discovery::NodeRecord;

use super::tier::Tier;
use crate::{
    policy::{
        canary::{
            Progress, Rollout,
            counts::{End, Side},
        },
        in_force::InForce,
        model::Share,
        versions::Versions,
    },
    random::Random,
};

/// The versions that share a service's calls.
#[derive(Debug)]
pub(crate) struct Split {
    canary: Option<(Arc<Rollout>, Progress)>,
    /// The tiers of the stable version in which it keeps its calls, although it cannot take them now.
    waits_in: Option<RangeInclusive<Tier>>,
    /// The relative share of each stable group. The first group has the versions that `split` does not list.
    shares: Vec<u32>,
}

/// The instances among which the balancer picks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// Any version but the canary's, unless `split` lists it.
    Unlisted,
    /// The version at this position in `split`.
    Listed(usize),
    Canary,
    /// A version that an earlier promotion has replaced.
    Replaced,
}

/// Where the policy puts an instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placement {
    pub(crate) weight: u32,
    pub(crate) group: Group,
}

impl Placement {
    /// A local instance that the directory does not list yet.
    pub(crate) const UNANNOUNCED: Self = Self { weight: 1, group: Group::Unlisted };

    /// The weight that the instance announces.
    pub(crate) fn announced(record: &NodeRecord, service: &str) -> Option<Self> {
        let offered = record.service(service)?;
        Some(Self { weight: offered.weight, group: Group::Unlisted })
    }

    /// For the owner of a key. An excluded version still owns keys until its weight has spread, and a node falls back
    /// to its own instance if all have weight 0.
    pub(crate) fn of_owner(in_force: &InForce, record: &NodeRecord, service: &str) -> Option<Self> {
        let version = &record.service(service)?.version;
        let has_share = || !in_force.has_no_share(service, version) && !in_force.is_capped(service, version);
        Self::announced(record, service)
            .filter(|it| in_force.exclusion(service, version).is_none() && (it.weight > 0 || has_share()))
    }

    /// Whether the instance gets balanced calls, and is not a canary that has yet to pass.
    pub(crate) fn is_in_use(in_force: &InForce, record: &NodeRecord, service: &str) -> bool {
        let is_promoted =
            || in_force.rollouts.get(service).is_some_and(|it| it.progress() == Progress::Promoted);
        Self::by_policy(in_force, record, service)
            .is_some_and(|it| it.weight > 0 && (it.group != Group::Canary || is_promoted()))
    }

    /// Whether the instance would get balanced calls if it were the only one.
    pub(crate) fn takes_calls(in_force: &InForce, record: &NodeRecord, service: &str) -> bool {
        Self::by_policy(in_force, record, service).is_some_and(|it| it.weight > 0)
            && record.service(service).is_some_and(|it| !in_force.is_capped(service, &it.version))
    }

    /// Returns `None` if the policy keeps all balanced calls from the instance.
    pub(crate) fn by_policy(in_force: &InForce, record: &NodeRecord, service: &str) -> Option<Self> {
        let offered = record.service(service)?;
        let version = &offered.version;
        if in_force.is_drained(&record.name, service) || in_force.has_no_share(service, version) {
            return None;
        }
        let listed =
            in_force.policy.split(service).and_then(|split| split.keys().position(|it| it == version));
        let group = match listed {
            _ if in_force.routed_canary(service).is_some_and(|it| it.canary.version == *version) => {
                Group::Canary
            }
            Some(position) => Group::Listed(position),
            None if in_force.versions.get(service).is_some_and(|it| it.replaced.contains(version)) => {
                Group::Replaced
            }
            None => Group::Unlisted,
        };
        // A version that the policy names gets its share even with weight 0, which it announces to give up its keys.
        let announced =
            offered.weight.max(u32::from(group != Group::Unlisted || in_force.is_standby(service, version)));
        let weights = in_force.policy.services.get(service).and_then(|it| it.weights.as_ref());
        match weights.and_then(|weights| weights.value.get(&record.name)) {
            Some(0) => None,
            weight => Some(Self { weight: weight.copied().unwrap_or(announced), group }),
        }
    }
}

impl Split {
    /// Returns `None` if the policy does not divide the service's calls.
    pub(crate) fn of(in_force: &InForce, service: &str) -> Option<Self> {
        let split = in_force.policy.split(service);
        let canary = in_force.routed_canary(service).map(|rollout| (Arc::clone(rollout), rollout.progress()));
        let running = in_force.versions.get(service).and_then(Versions::running);
        let waits_in = running.filter(|it| it.plan.is_capped).map(|it| {
            Tier::NoSession..=if it.plan.canary.forbids_fallback { Tier::Lost } else { Tier::Tried }
        });
        let shares =
            split.map_or_else(|| vec![1], |split| [0].iter().chain(split.values()).copied().collect());
        (split.is_some() || in_force.versions.contains_key(service)).then_some(Self {
            canary,
            waits_in,
            shares,
        })
    }

    /// Chooses the group of an attempt. `best_tier` returns the best tier among a group's instances.
    ///
    /// A running canary gets only first attempts of calls with a reply, since nothing else is judged. Its calls
    /// go to the stable version while that is healthier, but never the other way round.
    pub(super) fn choose(
        &self,
        best_tier: impl Fn(Group) -> Tier,
        is_judged: bool,
        random: &Random,
    ) -> Group {
        let tier = |group| best_tier(group).max(Tier::Healthy);
        let stable = self.choose_stable(&tier, random);
        let Some((rollout, progress)) = &self.canary else { return stable };
        let share = progress.share(&rollout.canary);
        let is_drawn = share == Share::ALL || (is_judged && share.draw(random));
        let (canary_tier, stable_tier) = (tier(Group::Canary), tier(stable));
        // A call that waits for a stable instance draws again and again, and would end up at the canary.
        if self.waits_in.as_ref().is_some_and(|tiers| tiers.contains(&stable_tier)) {
            return stable;
        }
        // Avoiding a mere suspect would keep from the judge the calls that it needs for an abort.
        let is_on_trial = matches!(progress, Progress::Step(_));
        let is_usable = canary_tier <= stable_tier || (is_on_trial && canary_tier == Tier::Suspect);
        if is_usable && (is_drawn || stable_tier >= Tier::ZeroWeight) {
            return Group::Canary;
        }
        // Ejection would otherwise hide a failing canary from its judge.
        if is_drawn && canary_tier == Tier::Ejected && is_on_trial {
            rollout.counter.count(Side::Canary, End::Failure, None);
        }
        stable
    }

    /// Whether the group gets calls while all instances are healthy.
    pub(super) fn has_share(&self, group: Group) -> bool {
        let canary =
            self.canary.as_ref().map_or(Share(0), |(rollout, progress)| progress.share(&rollout.canary));
        match group {
            Group::Canary => canary.0 > 0,
            Group::Replaced => false,
            Group::Unlisted => canary < Share::ALL && self.shares[0] > 0,
            Group::Listed(position) => canary < Share::ALL && self.shares[position + 1] > 0,
        }
    }

    /// Draws by share among the healthiest groups. Versions without a share are the last resort.
    fn choose_stable(&self, tier: &impl Fn(Group) -> Tier, random: &Random) -> Group {
        let groups = std::iter::once(Group::Unlisted).chain((0..).map(Group::Listed));
        let (mut best, mut total) = (None, 0);
        for (group, share) in groups.zip(&self.shares).chain([(Group::Replaced, &0)]) {
            let tier = tier(group);
            let rank = (tier >= Tier::Tried, *share == 0, tier);
            if best.is_none_or(|(best, _)| rank < best) {
                (best, total) = (Some((rank, group)), 0);
            }
            if best.is_some_and(|(best, _)| rank == best) {
                // Reservoir sampling: each group replaces the choice with its part of the total so far.
                total += *share as usize;
                if random.below(total) < *share as usize {
                    best = Some((rank, group));
                }
            }
        }
        best.map_or(Group::Unlisted, |(_, group)| group)
    }
}
