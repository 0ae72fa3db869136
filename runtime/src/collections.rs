//! Sorting and ordered maps that compile to little code, for use outside the paths of calls.
//!
//! The standard library compiles a whole sort for each closure, a B-tree for each pair of types, and both for
//! each iterator that is collected into a `BTreeMap`.

mod vec_map;

use std::cmp::Ordering;

pub(crate) use vec_map::VecMap;

/// Stable sorts that share one instance of the algorithm.
pub(crate) trait SortErased<T> {
    fn sort_erased_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn sort_erased_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_erased_by(|one, other| key(one).cmp(&key(other)));
    }
}

/// Collects into a B-tree without sorting.
pub(crate) trait CollectByInsert: Iterator + Sized {
    fn collect_by_insert<C: Default + Extend<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectByInsert for I {}

impl<T> SortErased<T> for [T] {
    fn sort_erased_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        for (one, other) in sorting_swaps(self.len(), &mut |one, other| compare(&self[one], &self[other])) {
            self.swap(one, other);
        }
    }
}

/// Returns the swaps that sort a slice, whose elements `compare` knows by index.
fn sorting_swaps(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources: Vec<_> = (0..length).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    let mut swaps = Vec::new();
    for start in 0..length {
        // Follow one cycle of the permutation. A finished position becomes its own source.
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swaps.push((position, source));
            position = source;
        }
    }
    swaps
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, proptest};

    use super::SortErased;

    proptest! {
        #[test]
        fn the_erased_sort_is_stable(mut pairs in vec((0..8_u8, 0..255_u8), 0..60)) {
            let mut expected = pairs.clone();
            expected.sort_by_key(|(key, _)| *key);
            pairs.sort_erased_by_key(|(key, _)| *key);
            assert_eq!(pairs, expected);
        }
    }
}
