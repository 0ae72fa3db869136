//! An ordered map optimized for keys that are mostly inserted and removed in order. Pure.
//!
//! Operations at either end need no search. A `BTreeMap` searches for every key, and leaves its nodes half
//! empty when keys are inserted in order.

use std::{collections::VecDeque, ops::Index};

/// Maximum pairs per chunk.
const CHUNK: usize = 64;

/// Values by key. Without values, it is a set.
#[derive(Debug)]
pub struct Sorted<K, V = ()> {
    /// All pairs in order. No chunk is empty.
    chunks: VecDeque<VecDeque<(K, V)>>,
    len: usize,
}

impl<K: Copy + Ord, V> Sorted<K, V> {
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn first(&self) -> Option<(K, &V)> {
        self.chunks.front()?.front().map(|(key, value)| (*key, value))
    }

    #[must_use]
    pub fn last_key(&self) -> Option<K> {
        self.chunks.back()?.back().map(|(key, _)| *key)
    }

    #[must_use]
    pub fn get(&self, key: K) -> Option<&V> {
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &self.chunks[chunk][at].1)
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &mut self.chunks[chunk][at].1)
    }

    #[must_use]
    pub fn contains(&self, key: K) -> bool {
        self.find(key).1.is_ok()
    }

    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.chunks.iter().flatten().map(|(key, value)| (*key, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.iter().map(|(key, _)| key)
    }

    /// The pairs whose keys are greater than this one.
    pub fn after(&self, key: K) -> impl Iterator<Item = (K, &V)> {
        let (chunk, at) = self.find(key);
        let later = self
            .chunks
            .range(chunk..)
            .flatten()
            .skip(at.map_or_else(|next| next, |index_of_key| index_of_key + 1));
        later.map(|(key, value)| (*key, value))
    }

    /// Adds a pair, or replaces the value of its key.
    pub fn insert(&mut self, key: K, value: V) {
        let (chunk_index, at) = match self.find(key) {
            (chunk_index, Ok(at)) => return self.chunks[chunk_index][at].1 = value,
            (chunk_index, Err(at)) => (chunk_index, at),
        };
        self.len += 1;
        match self.chunks.get_mut(chunk_index) {
            None => self.chunks.push_back([(key, value)].into()),
            Some(chunk) if chunk.len() < CHUNK => chunk.insert(at, (key, value)),
            Some(chunk) => {
                // Split the full chunk in half. If the key comes after all of its keys, start a new chunk
                // instead.
                let half = if at == CHUNK { CHUNK } else { CHUNK / 2 };
                let mut next = VecDeque::with_capacity(CHUNK);
                next.extend(chunk.drain(half..));
                match at.checked_sub(half) {
                    Some(at) => next.insert(at, (key, value)),
                    None => chunk.insert(at, (key, value)),
                }
                self.chunks.insert(chunk_index + 1, next);
            }
        }
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        let (chunk_index, at) = self.find(key);
        let chunk = self.chunks.get_mut(chunk_index)?;
        let (_, value) = chunk.remove(at.ok()?)?;
        self.len -= 1;
        if chunk.is_empty() {
            self.chunks.remove(chunk_index);
        } else if chunk.len() * 8 <= chunk.capacity() {
            // A few long-lived keys must not pin the memory of whole chunks.
            chunk.shrink_to_fit();
        }
        Some(value)
    }

    /// Returns the index of the key's chunk, and the key's position or insertion point in that chunk.
    fn find(&self, key: K) -> (usize, Result<usize, usize>) {
        let last_key = |chunk: &VecDeque<(K, V)>| chunk[chunk.len() - 1].0;
        let (Some(first), Some(last)) = (self.chunks.front(), self.chunks.back()) else { return (0, Err(0)) };
        if key >= last_key(last) {
            let at = if key == last_key(last) { Ok(last.len() - 1) } else { Err(last.len()) };
            return (self.chunks.len() - 1, at);
        }
        let chunk_index = if key <= last_key(first) {
            0
        } else {
            self.chunks.partition_point(|chunk| last_key(chunk) < key)
        };
        (chunk_index, self.chunks[chunk_index].binary_search_by_key(&key, |(key, _)| *key))
    }
}

// === impl Sorted ===

impl<K, V> Default for Sorted<K, V> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), len: 0 }
    }
}

impl<K: Copy + Ord, V> Index<K> for Sorted<K, V> {
    type Output = V;

    fn index(&self, key: K) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn sorted_behaves_like_a_btree_map() {
        let mut rng = StdRng::seed_from_u64(1);
        let (mut sorted, mut model) = (Sorted::default(), BTreeMap::new());
        for step in 0..20_000_u32 {
            let random_key = rng.random_range(0..=step);
            // The map grows and drains in turn.
            let (key, is_added) = match (rng.random_range(0..8), step / 2500 % 2 == 0) {
                (0..3, true) | (0, false) => (step, true),
                (3..6, true) | (1, false) => (random_key, true),
                (6, _) => (random_key, false),
                _ => (model.keys().next().copied().unwrap_or(0), false),
            };
            if is_added {
                sorted.insert(key, step);
                model.insert(key, step);
            } else {
                assert_eq!(sorted.remove(key), model.remove(&key));
            }
            assert_eq!((sorted.len(), sorted.get(random_key)), (model.len(), model.get(&random_key)));
            if step % 100 == 0 {
                assert!(sorted.iter().eq(model.iter().map(|(key, value)| (*key, value))));
                assert!(sorted.after(key).eq(model.range(key + 1..).map(|(key, value)| (*key, value))));
                assert!(sorted.chunks.iter().all(|chunk| (1..=CHUNK).contains(&chunk.len())));
            }
        }
    }
}
