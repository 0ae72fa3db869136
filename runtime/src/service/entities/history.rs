//! The entities that were active on this instance, each with its last epoch (the time of its last use, as a
//! fencing token). Another instance that was declared dead queries this history to find out which of its
//! entities are stale.

use std::{collections::BTreeMap, sync::Arc};

use qmesh_transport::NodeId;

use crate::wire::key_messages::Takeovers;

/// Maximum past activations to track, and maximum keys in a list of takeovers. Beyond it, the requesting
/// instance reloads all of its older entities.
const HISTORY_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The last epoch of each recently stopped entity, by key.
    recent: BTreeMap<Arc<str>, u64>,
    /// The previous contents of `recent`. They are evicted when `recent` is full again.
    older: BTreeMap<Arc<str>, u64>,
    /// The highest epoch among the entries that were evicted from both maps.
    forgotten: u64,
    /// The epoch at which each instance last entered the directory, if entities had been active here by then.
    pub(super) arrivals: BTreeMap<NodeId, u64>,
}

impl History {
    pub(super) fn add(&mut self, key: Arc<str>, last: u64) {
        if self.recent.len() >= HISTORY_MAX / 2 {
            let oldest = std::mem::replace(&mut self.older, std::mem::take(&mut self.recent));
            self.forgotten = oldest.into_values().fold(self.forgotten, u64::max);
        }
        self.recent.insert(key, last);
    }

    /// An upper limit on the epochs of this key's earlier activations on this instance.
    pub(super) fn last_of(&self, key: &str) -> u64 {
        self.recent.get(key).or_else(|| self.older.get(key)).copied().unwrap_or(self.forgotten)
    }

    /// Lists the keys that `requester` owns and that had an activation here, each with its last epoch. The
    /// list covers the stopped activations in this history and the running ones in `active`.
    pub(super) fn takeovers(
        &self,
        requester: NodeId,
        active: &BTreeMap<Arc<str>, u64>,
        now: u64,
        is_requesters_key: impl Fn(&str) -> bool,
    ) -> Takeovers {
        let all = self.older.iter().chain(&self.recent).chain(active);
        let mut taken_over = all.filter(|(key, _)| is_requesters_key(key));
        let mut keys = BTreeMap::new();
        keys.extend(taken_over.by_ref().take(HISTORY_MAX).map(|(key, until)| (key.to_string(), *until)));
        let forgotten = if taken_over.next().is_some() { now } else { self.forgotten };
        // Cap `forgotten`, the epoch of the evicted activations, at the time when the requester entered the
        // directory. Since then, this instance has claimed every key from the requester before activating the
        // key's entity.
        Takeovers { keys, forgotten: forgotten.min(self.arrivals.get(&requester).copied().unwrap_or(0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_of_evicted_keys_is_capped_at_the_requesters_arrival() {
        let (mut history, requester) = (History::default(), NodeId::from_bytes([1; 16]));
        (1..=10_000_u64).for_each(|epoch| history.add(epoch.to_string().into(), epoch));
        assert_eq!(history.takeovers(requester, &BTreeMap::new(), 20_000, |_| true).forgotten, 0);
        history.arrivals.insert(requester, 15_000);
        let Takeovers { keys, forgotten } = history.takeovers(requester, &BTreeMap::new(), 20_000, |_| true);
        assert!(keys.len() <= HISTORY_MAX && history.last_of("1") == forgotten);
        assert!((forgotten + 1..=10_000).all(|epoch| keys[&epoch.to_string()] == epoch));
        let active = (0..HISTORY_MAX).map(|key| (format!("living-{key}").into(), 19_000)).collect();
        assert_eq!(history.takeovers(requester, &active, 20_000, |_| true).forgotten, 15_000);
    }
}
