//! Chooses what to evict from a bounded store, so that frequent entries do not displace rare ones. Pure.
//!
//! Each *group* gets the same share of the budget, and passes on what it does not use. Within a group, the *shapes*
//! take turns, each with its newest entry first.

use std::cmp::Reverse;

use opentelemetry::KeyValue;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::telemetry::names;

/// The entries that displace each other first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    /// A hash of values from a small set, such as a method and a code.
    pub(crate) group: u64,
    /// A hash that may have any number of values, such as that of a text.
    pub(crate) shape: u64,
}

/// An entry of a store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u128,
    pub(crate) class: Class,
    /// Higher for a newer entry.
    pub(crate) arrival: u64,
    pub(crate) bytes: usize,
}

impl Class {
    /// Words with digits are no part of the shape, so that texts which differ only in ids or amounts have the same.
    pub(crate) fn new(group: &[&str], text: &str) -> Self {
        let hash = |seed, part: &str| xxh3_64_with_seed(part.as_bytes(), seed);
        let mut class = Self::default();
        for part in group {
            class.group = hash(class.group, part);
        }
        for word in text.split_ascii_whitespace() {
            if !word.bytes().any(|byte| byte.is_ascii_digit()) {
                class.shape = hash(class.shape, word);
            }
        }
        class
    }

    /// The class of a log event. Its error is part of the shape, because one message may report any error.
    pub(crate) fn of_event(group: &[&str], message: &str, fields: &[KeyValue]) -> Self {
        let mut class = Self::new(group, message);
        for field in fields {
            if [names::EXCEPTION_TYPE, names::EXCEPTION_MESSAGE, "error"].contains(&field.key.as_str()) {
                let error = Self::new(&[], &field.value.as_str());
                class.shape = xxh3_64_with_seed(&error.shape.to_le_bytes(), class.shape);
            }
        }
        class
    }

    /// The same group, with a shape of its own for each class of a cause.
    pub(crate) const fn caused_by(self, cause: Self) -> Self {
        Self { shape: self.shape ^ cause.group ^ cause.shape.rotate_left(1), ..self }
    }
}

/// Returns the entries to evict, so that the others take at most `budget` bytes. This sorts them all, so a store
/// should evict well below its limit.
pub(crate) fn excess(entries: Vec<Entry>, budget: usize) -> Vec<Entry> {
    let mut ranked = Vec::with_capacity(entries.len());
    for entry in entries {
        ranked.push((0, entry));
    }
    // First, an entry's rank is the number of newer entries of its class.
    ranked.sort_by_key(|(_, entry)| (entry.class, Reverse(entry.arrival)));
    for index in 1..ranked.len() {
        if ranked[index].1.class == ranked[index - 1].1.class {
            ranked[index].0 = ranked[index - 1].0 + 1;
        }
    }
    // Then it is the share that its group needs to keep the entries before it.
    ranked.sort_by_key(|(rank, entry)| (entry.class.group, *rank, Reverse(entry.arrival)));
    let (mut group, mut share) = (None, 0);
    for (rank, entry) in &mut ranked {
        if group.replace(entry.class.group) != Some(entry.class.group) {
            share = 0;
        }
        *rank = share;
        share += entry.bytes;
    }
    ranked.sort_by_key(|(share, entry)| (*share, Reverse(entry.arrival)));
    let (mut bytes, mut evicted) = (0, Vec::new());
    for (_, entry) in ranked {
        bytes += entry.bytes;
        if bytes > budget {
            evicted.push(entry);
        }
    }
    evicted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_entries_outlast_a_frequent_text_and_a_flood_of_distinct_ones() {
        let distinct = |number: u8| format!("{}", char::from(b'a' + number));
        let mut classes =
            vec![Class::new(&["pay"], "the checksum is wrong"), Class::new(&["ship"], "no road")];
        classes.extend((0..20).map(|order| Class::new(&["pay"], &format!("order {order} is unknown"))));
        classes.extend((0..20).map(|number| Class::new(&["search"], &distinct(number))));
        let entries = (0..).zip(classes).map(|(id, class): (u64, _)| Entry {
            id: id.into(),
            class,
            arrival: id,
            bytes: 10,
        });
        let evicted = Vec::from_iter(excess(entries.collect(), 70).iter().map(|entry| entry.id));
        let kept = Vec::from_iter((0..42).filter(|id| !evicted.contains(id)));
        assert_eq!(kept, [0, 1, 20, 21, 39, 40, 41]);
    }
}
