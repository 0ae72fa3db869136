//! The ids that a mailbox has accepted within its deduplication window. Pure.
//!
//! A busy mailbox has tens of millions, so they are packed without padding.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};

use qmesh_store::sorted::Sorted;

use crate::mailbox::{Limits, Seq, entry::Entry, forward_step::ForwardStep, limits::millis};

/// The average number of hashes in a bucket at which one is split.
const BUCKET_HASHES: usize = 32;
/// The number of hashes by which a bucket grows.
const BUCKET_GROWTH: usize = 4;

/// Hashes of (sender, message id) pairs. The hash has a secret key, so a sender cannot force a collision with
/// another sender's id.
#[derive(Debug, Default)]
pub(super) struct RecentIds {
    /// The secret key of the hash.
    key: RandomState,
    /// The hashes in `rows`, by linear hashing. A `HashSet` would take several times their size, stall the
    /// instance whenever it doubles, and never shrink.
    buckets: Vec<Vec<IdHash>>,
    rows: Sorted<PackedSeq, Id>,
    /// Added to the expiry times in `rows`, so that a step of the clock need not rewrite them.
    shift_ms: i64,
}

/// The sender and id of a message, and the end of their deduplication window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Id {
    hash: IdHash,
    /// Unix seconds, rounded up, so that ids expire in batches.
    expires_at_secs: u32,
}

/// Among 100,000,000 ids, a new one collides with a probability of about 10⁻²¹.
type IdHash = [u32; 3];

/// A [`Seq`] in 12 bytes, with the same order.
type PackedSeq = (u32, u32, u32);

impl RecentIds {
    /// As [`id_of`](Self::id_of), for a row from the store or from another instance.
    pub(super) fn id_of_loaded(&self, entry: &Entry, step: ForwardStep, limits: &Limits) -> Id {
        Id {
            expires_at_secs: window_end_secs(step.window_start(entry.at), limits),
            ..self.id_of(entry, limits)
        }
    }

    pub(super) fn id_of(&self, entry: &Entry, limits: &Limits) -> Id {
        let mut hasher = self.key.build_hasher();
        (entry.entity.ok_or(&entry.sender), &entry.id).hash(&mut hasher);
        let [[first, second], [third, _]] = [0, 1].map(|half| {
            hasher.write_u8(half);
            halves(hasher.finish())
        });
        Id { hash: [first, second, third], expires_at_secs: window_end_secs(entry.at, limits) }
    }

    /// Whether the id is within its deduplication window and belongs to an earlier message.
    pub(super) fn has_id(&self, id: Id, now: u64) -> bool {
        id.expires_at() > now
            && self.buckets.get(self.bucket_of(id.hash)).is_some_and(|it| it.contains(&id.hash))
    }

    pub(super) fn has_row(&self, seq: Seq) -> bool {
        self.rows.contains(pack(seq))
    }

    /// Records the id of a row, unless its window has expired. Returns whether it was recorded.
    pub(super) fn insert(&mut self, seq: Seq, id: Id, now: u64, limits: &Limits) -> bool {
        if id.expires_at() <= now || self.has_id(id, now) {
            return false;
        }
        // Setting the clock back must not extend the window.
        let end_secs = id.expires_at_secs.min(window_end_secs(now, limits));
        let unshifted_secs = u64::from(end_secs).saturating_add_signed(-self.shift_ms.div_euclid(1000));
        let expires_at_secs = u32::try_from(unshifted_secs).unwrap_or(u32::MAX);
        self.rows.insert(pack(seq), Id { expires_at_secs, ..id });
        if self.rows.len() > self.buckets.len() * BUCKET_HASHES {
            self.buckets.push(Vec::new());
            let split = self.buckets.len() - 1 - self.buckets.len().next_power_of_two() / 2;
            std::mem::take(&mut self.buckets[split]).into_iter().for_each(|hash| self.add_hash(hash));
        }
        self.add_hash(id.hash);
        true
    }

    pub(super) fn remove(&mut self, seq: Seq) {
        let Some(Id { hash, .. }) = self.rows.remove(pack(seq)) else { return };
        let index = self.bucket_of(hash);
        let bucket = &mut self.buckets[index];
        bucket.retain(|other| *other != hash);
        if bucket.capacity() > bucket.len() + 2 * BUCKET_GROWTH {
            bucket.shrink_to_fit();
        }
        if self.rows.len() < (self.buckets.len() - 1) * BUCKET_HASHES / 2 {
            self.buckets.pop().into_iter().flatten().for_each(|hash| self.add_hash(hash));
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Seq> {
        self.rows.keys().map(unpack)
    }

    /// Moves the ends of all current windows.
    pub(super) const fn shift(&mut self, by_ms: i64) {
        self.shift_ms += by_ms;
    }

    /// When the first id expires.
    pub(super) fn next_timer(&self) -> Option<u64> {
        self.rows.first().map(|(_, first)| first.expires_at().saturating_add_signed(self.shift_ms))
    }

    pub(super) fn first_due(&self, now: u64) -> Option<Seq> {
        if self.next_timer()? <= now { self.rows.first().map(|(seq, _)| unpack(seq)) } else { None }
    }

    fn add_hash(&mut self, hash: IdHash) {
        let index = self.bucket_of(hash);
        let bucket = &mut self.buckets[index];
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(BUCKET_GROWTH);
        }
        bucket.push(hash);
    }

    fn bucket_of(&self, hash: IdHash) -> usize {
        let slots = self.buckets.len().next_power_of_two();
        let slot = hash[0] as usize & (slots - 1);
        if slot < self.buckets.len() { slot } else { slot - slots / 2 }
    }
}

impl Id {
    fn expires_at(self) -> u64 {
        u64::from(self.expires_at_secs) * 1000
    }
}

fn window_end_secs(start: u64, limits: &Limits) -> u32 {
    u32::try_from(start.saturating_add(millis(limits.deduplication)).div_ceil(1000)).unwrap_or(u32::MAX)
}

const fn pack(Seq { at, origin }: Seq) -> PackedSeq {
    let [high, low] = halves(at);
    (high, low, origin)
}

fn unpack((high, low, origin): PackedSeq) -> Seq {
    Seq { at: (u64::from(high) << 32) | u64::from(low), origin }
}

#[expect(clippy::cast_possible_truncation, reason = "the other half has the remaining bits")]
const fn halves(number: u64) -> [u32; 2] {
    [(number >> 32) as u32, number as u32]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_found_while_the_set_grows_and_shrinks_and_take_under_45_bytes_each() {
        const HELD: u32 = 10_000;
        let (mut recent, limits) = (RecentIds::default(), Limits::default());
        let seq = |number: u32| Seq { at: u64::from(number) << 20, origin: 7 };
        let id = |number: u32| {
            let [high, low] = halves(xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()));
            Id { hash: [high, low, number], expires_at_secs: 1 }
        };
        let expire = |recent: &mut RecentIds, number| {
            assert!(recent.has_id(id(number), 0) && recent.first_due(1000) == Some(seq(number)));
            recent.remove(seq(number));
            assert!(!recent.has_id(id(number), 0));
        };
        let allocated = allocation_counter::measure(|| {
            for number in 0..3 * HELD {
                assert!(recent.insert(seq(number), id(number), 0, &limits));
                number.checked_sub(HELD).into_iter().for_each(|old| expire(&mut recent, old));
            }
        });
        assert!(allocated.bytes_max < 45 * u64::from(HELD), "{allocated:?}");
        (2 * HELD..3 * HELD).for_each(|number| expire(&mut recent, number));
        assert_eq!(recent.buckets.len(), 1);
    }
}
