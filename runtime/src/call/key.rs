//! Call keys, and their placement on the instances of a service.
//!
//! Each node computes the owner from the instances in its directory, without a key table or a coordinator.
//! Each instance has a score for each key, and the instance with the highest score owns the key. When an
//! instance joins or leaves, only the keys that it gains or loses move. (Rendezvous hashing: Thaler and
//! Ravishankar, "A Name-Based Mapping Scheme for Rendezvous", 1996. With weights: Schindelhauer and
//! Schomaker, "Weighted Distributed Hash Tables", 2005.)
//!
//! All nodes must compute the same owner, so the algorithm uses only integer arithmetic, and golden vectors
//! pin the results. `docs/protocol/calls.md` specifies it.

use std::{any::Any, cmp::Ordering, fmt, sync::Arc};

use qmesh_transport::NodeId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    call::{Failure, Reason},
    contract::KEY_BYTES_MAX,
};

/// Maximum weight of an instance in key placement. Larger weights are clamped.
const WEIGHT_MAX: u32 = 1000;

/// The key of a singleton's only entity.
pub(crate) const SINGLETON_KEY: &str = "singleton";
/// The upper half of the fingerprint in a singleton's directory record.
const SINGLETON_MARK: u64 = 0x5349_4e47;

/// Marks the fingerprint of a service as a singleton's.
pub(crate) const fn mark_singleton(fingerprint: u64) -> u64 {
    SINGLETON_MARK << 32 | fingerprint >> 32
}

/// Whether a service with this fingerprint is a singleton, so that all its calls have [`SINGLETON_KEY`].
pub(crate) const fn is_singleton(fingerprint: u64) -> bool {
    fingerprint >> 32 == SINGLETON_MARK
}

/// The key of a call. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CallKey(Arc<Inner>);

struct Inner {
    text: Arc<str>,
    /// The guard that prevents the key from moving to another instance. Set once the call may run here.
    hold: Option<KeyHold>,
}

/// A guard that prevents the key from moving to another instance. It is dropped when the call finishes.
pub(crate) type KeyHold = Box<dyn Any + Send + Sync>;

/// An instance of a service that may own keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    /// The instance's relative share of the keys. An instance with weight 0 owns none.
    pub(crate) weight: u32,
    /// Set under a split. A key then chooses its version first, and among that version's instances second.
    pub(crate) version: Option<VersionShare>,
}

/// A version's share of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VersionShare {
    /// The hash of the version.
    id: u64,
    share: u32,
}

/// The key placement of a service according to one node's directory. Both the node's clients and the node's
/// own instance of the service use this placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owners {
    /// The instances that accept calls.
    candidates: Vec<Candidate>,
    /// This node, if it serves calls.
    own: Option<NodeId>,
}

/// An instance's score for a key. The highest score owns the key.
#[derive(Clone, Copy, Debug)]
struct Score {
    candidate: Candidate,
    seed: u64,
    hash: u64,
}

impl CallKey {
    pub(crate) fn new(text: &str) -> Self {
        Self(Arc::new(Inner { text: text.into(), hold: None }))
    }

    pub(crate) fn text(&self) -> &Arc<str> {
        &self.0.text
    }

    /// Returns the key with the guard `hold` attached. A keyed call may run only with this guard.
    pub(crate) fn with_hold(&self, hold: KeyHold) -> Self {
        Self(Arc::new(Inner { text: Arc::clone(&self.0.text), hold: Some(hold) }))
    }

    /// Whether the key has its [`KeyHold`] guard, so that the call may run at this instance.
    #[inline]
    pub(crate) fn has_hold(&self) -> bool {
        self.0.hold.is_some()
    }

    /// Checks the length of the key.
    ///
    /// # Errors
    /// The key is empty or too long: *not sent*.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self.text().len() {
            1..=KEY_BYTES_MAX => Ok(()),
            length => {
                let detail = format!("the key has {length} bytes; it must have 1 to {KEY_BYTES_MAX}");
                Err(Failure::not_sent(Reason::BadArguments, detail))
            }
        }
    }
}

impl Candidate {
    pub(crate) const fn new(node: NodeId, weight: u32) -> Self {
        Self { node, weight, version: None }
    }
}

impl VersionShare {
    pub(crate) fn new(version: &str, share: u32) -> Self {
        Self { id: xxh3_64(version.as_bytes()), share }
    }

    /// Compares the scores of two versions for the key with this seed.
    fn compare(self, other: Self, seed: u64) -> Ordering {
        let distance_of = |it: Self| u128::from(distance(xxh3_64_with_seed(&it.id.to_be_bytes(), seed)));
        let own = distance_of(self) * u128::from(other.share);
        (distance_of(other) * u128::from(self.share)).cmp(&own).then(self.cmp(&other))
    }
}

impl Owners {
    pub(crate) fn new(candidates: impl IntoIterator<Item = Candidate>, own: Option<NodeId>) -> Self {
        Self { candidates: candidates.into_iter().collect(), own }
    }

    /// The instance that owns the key. Falls back to this node if no instance accepts calls, as when all
    /// nodes are draining.
    pub(crate) fn of(&self, key: &str) -> Option<NodeId> {
        owner(key, self.candidates.iter().copied()).or(self.own)
    }

    /// The instance that would own the key if its owner left.
    pub(crate) fn fallback_owner(&self, key: &str) -> Option<NodeId> {
        let first = self.of(key)?;
        owner(key, self.candidates.iter().copied().filter(|candidate| candidate.node != first))
    }

    /// Whether `one` would own the key if `one` and `other` were the only instances.
    pub(crate) fn prefers(&self, key: &str, one: NodeId, other: NodeId) -> bool {
        let both = self.candidates.iter().copied().filter(|candidate| [one, other].contains(&candidate.node));
        owner(key, both) == Some(one)
    }

    /// Whether any instance accepts calls. If none does, each node treats itself as the owner of every key.
    pub(crate) fn has_candidate(&self) -> bool {
        self.candidates.iter().any(|candidate| candidate.weight > 0)
    }

    /// The fingerprint of these instances. See [`view`].
    pub(crate) fn view(&self) -> u64 {
        view(self.candidates.iter().copied())
    }
}

/// The instance that owns a key. `None` if no candidate has a weight above 0.
pub(crate) fn owner(key: &str, candidates: impl IntoIterator<Item = Candidate>) -> Option<NodeId> {
    let seed = xxh3_64(key.as_bytes());
    let candidates = candidates.into_iter().filter(|candidate| candidate.weight > 0);
    let scores = candidates.map(|candidate| Score::new(seed, candidate));
    scores.max_by(Score::compare).map(|score| score.candidate.node)
}

/// A fingerprint of a set of instances. Two nodes with the same fingerprint agree on the owner of every key,
/// unless the set is empty.
pub(crate) fn view(candidates: impl IntoIterator<Item = Candidate>) -> u64 {
    let candidates = candidates.into_iter().filter(|candidate| candidate.weight > 0);
    let mut candidates: Vec<_> = candidates.map(|it| (it.node, it.weight, it.version)).collect();
    candidates.sort_unstable();
    let mut bytes = Vec::new();
    for (node, weight, version) in candidates {
        bytes.extend(node.as_bytes());
        bytes.extend(weight.to_be_bytes());
        bytes.extend(version.into_iter().flat_map(|it| it.share.to_be_bytes()));
    }
    xxh3_64(&bytes)
}

/// The intermediate values of a score: the key's seed, and the instance's hash and distance.
#[cfg(test)]
pub(crate) fn steps(key: &str, node: NodeId) -> [u64; 3] {
    let seed = xxh3_64(key.as_bytes());
    let hash = Score::new(seed, Candidate::new(node, 1)).hash;
    [seed, hash, distance(hash)]
}

impl Score {
    fn new(seed: u64, candidate: Candidate) -> Self {
        let weight = candidate.weight.min(WEIGHT_MAX);
        let hash = xxh3_64_with_seed(candidate.node.as_bytes(), seed);
        Self { candidate: Candidate { weight, ..candidate }, seed, hash }
    }

    /// Compares two scores. With equal weights, hashes sort like scores, so no logarithm is needed.
    fn compare(&self, other: &Self) -> Ordering {
        match (self.candidate.version, other.candidate.version) {
            (Some(own), Some(others)) if own != others => return own.compare(others, self.seed),
            (own, others) if own != others => return own.cmp(&others),
            _ => {}
        }
        let by_hash = self.hash.cmp(&other.hash).then(other.candidate.node.cmp(&self.candidate.node));
        if self.candidate.weight == other.candidate.weight {
            return by_hash;
        }
        // Compares the quotients `distance / weight` by cross-multiplying. The smaller quotient wins.
        let own = u128::from(distance(self.hash)) * u128::from(other.candidate.weight);
        let others = u128::from(distance(other.hash)) * u128::from(self.candidate.weight);
        others.cmp(&own).then(by_hash)
    }
}

/// Returns the distance of a hash from 2^64 on a logarithmic scale: `64 - log2(hash + 1)`, rounded up. The
/// result is a fixed-point number with 32 fraction bits. A higher hash never has a greater distance.
fn distance(hash: u64) -> u64 {
    const FRACTION_BITS: u32 = 32;
    let number = u128::from(hash) + 1;
    let whole = number.ilog2();
    // `rest` is a fixed-point number in `[1, 2)` with 63 fraction bits. Each squaring yields the next bit of
    // the logarithm.
    let mut rest = (number << (127 - whole)) >> 64;
    let mut fraction = 0;
    for _ in 0..FRACTION_BITS {
        let square = rest * rest;
        let bit = square >> 127;
        rest = square >> (63 + bit);
        fraction = fraction << 1 | u64::try_from(bit).unwrap_or_default();
    }
    (64 << FRACTION_BITS) - (u64::from(whole) << FRACTION_BITS | fraction)
}

// === impl CallKey ===

impl fmt::Debug for CallKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.text(), f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn candidates(weights: &[u32]) -> Vec<Candidate> {
        let id = |number: usize| NodeId::of_public_key(&number.to_le_bytes());
        weights.iter().enumerate().map(|(number, &weight)| Candidate::new(id(number), weight)).collect()
    }

    fn owners(candidates: &[Candidate]) -> Vec<NodeId> {
        (0..10_000).map(|key| owner(&format!("key-{key}"), candidates.iter().copied()).unwrap()).collect()
    }

    fn shares(owners: &[NodeId]) -> BTreeMap<NodeId, usize> {
        let mut shares = BTreeMap::new();
        owners.iter().for_each(|owner| *shares.entry(*owner).or_default() += 1);
        shares
    }

    #[test]
    fn each_instance_owns_its_share_of_the_keys() {
        let all = candidates(&[1, 1, 1, 1]);
        let shares_with_equal_weights = shares(&owners(&all));
        assert!(
            shares_with_equal_weights.values().all(|share| (2300..2700).contains(share)),
            "{shares_with_equal_weights:?}"
        );
        let all = candidates(&[1, 2, 5, 0]);
        let shares = shares(&owners(&all));
        let share = |number: usize| shares.get(&all[number].node).copied().unwrap_or_default();
        assert!((1100..1400).contains(&share(0)) && (2300..2700).contains(&share(1)), "{shares:?}");
        assert_eq!(share(3), 0, "an instance with weight 0 must own no keys");
    }

    #[test]
    fn only_the_keys_of_a_leaving_instance_move() {
        for weights in [&[1, 1, 1, 1, 1], &[3, 1, 4, 1, 5]] {
            let all = candidates(weights);
            for gone in 0..all.len() {
                let rest: Vec<_> = all.iter().copied().filter(|one| one.node != all[gone].node).collect();
                let moved =
                    owners(&all).into_iter().zip(owners(&rest)).filter(|(before, after)| before != after);
                assert!(moved.into_iter().all(|(before, _)| before == all[gone].node));
            }
        }
    }

    #[test]
    fn the_order_of_the_instances_does_not_matter() {
        let mut all = candidates(&[2, 1, 2, 7]);
        let before = owners(&all);
        all.reverse();
        assert_eq!(owners(&all), before);
    }

    #[test]
    fn a_higher_hash_never_has_a_greater_distance() {
        assert_eq!((distance(u64::MAX), distance(0)), (0, 64 << 32));
        assert_eq!(distance((1 << 63) - 1), 1 << 32);
        let mut hash = 1_u64;
        for step in 0..100_000_u64 {
            hash = xxh3_64(&step.to_le_bytes());
            assert!(distance(hash) >= distance(hash.saturating_add(1 + hash / 1000)), "{hash}");
        }
        assert!(hash > 0);
    }
}
