//! Topic names, filters with wildcards, and a trie that finds the filters that match a topic.

use std::collections::BTreeMap;

use crate::topics::TopicError;

/// Maximum length of a topic name or filter in bytes. Longer ones are rejected.
const NAME_BYTES_MAX: usize = 4096;
/// Maximum levels in a topic name or filter. Deeper ones are rejected.
const LEVELS_MAX: usize = 128;
/// Maximum length in bytes of a *short* name. A mailbox's filter must be short, or it is rejected.
pub(super) const SHORT_BYTES_MAX: usize = 256;
/// Maximum levels wherever [`SHORT_BYTES_MAX`] applies.
const SHORT_LEVELS_MAX: usize = 32;
/// Matches one level.
const ANY_LEVEL: &str = "*";
/// Matches one or more remaining levels.
const REMAINING_LEVELS: &str = ">";

/// A trie of values, keyed by filter and id.
#[derive(Debug)]
pub(super) struct FilterTree<K, V> {
    values: BTreeMap<K, V>,
    children: BTreeMap<Box<str>, Self>,
}

/// Checks the name of a topic.
pub(crate) fn check_topic(topic: &str) -> Result<(), TopicError> {
    check_levels(topic)?;
    if topic.split('.').any(|level| level == ANY_LEVEL || level == REMAINING_LEVELS) {
        return Err(invalid(topic, "`*` and `>` are for subscribers; publish to one topic"));
    }
    Ok(())
}

/// Checks a filter.
pub(crate) fn check_filter(filter: &str) -> Result<(), TopicError> {
    check_levels(filter)?;
    if filter.rsplit('.').skip(1).any(|level| level == REMAINING_LEVELS) {
        return Err(invalid(filter, "`>` stands for all further levels, so it must come last"));
    }
    Ok(())
}

/// Checks a mailbox's filter. It must be short.
pub(crate) fn check_short_filter(filter: &str) -> Result<(), TopicError> {
    if !is_short(filter) {
        let rule = format!(
            "a mailbox's filter may have at most {SHORT_BYTES_MAX} bytes and {SHORT_LEVELS_MAX} levels"
        );
        return Err(invalid(filter, &rule));
    }
    check_filter(filter)
}

/// Whether a name is within [`SHORT_BYTES_MAX`] and [`SHORT_LEVELS_MAX`].
pub(super) fn is_short(name: &str) -> bool {
    name.len() <= SHORT_BYTES_MAX && name.split('.').count() <= SHORT_LEVELS_MAX
}

fn check_levels(name: &str) -> Result<(), TopicError> {
    if name.len() > NAME_BYTES_MAX || name.split('.').count() > LEVELS_MAX {
        let rule = format!("a name may have at most {NAME_BYTES_MAX} bytes and {LEVELS_MAX} levels");
        return Err(invalid(name, &rule));
    }
    if name.split('.').any(str::is_empty) || name.bytes().any(|byte| byte <= b' ' || byte == 0x7f) {
        return Err(invalid(name, "write levels without spaces, joined by `.`, as in orders.eu.created"));
    }
    Ok(())
}

fn invalid(name: &str, rule: &str) -> TopicError {
    TopicError::Invalid(format!("{:?} is not valid: {rule}", &name[..name.floor_char_boundary(64)]))
}

/// Whether a filter matches a topic.
pub(crate) fn matches(filter: &str, topic: &str) -> bool {
    let mut levels = topic.split('.');
    for wanted in filter.split('.') {
        match levels.next() {
            Some(_) if wanted == REMAINING_LEVELS => return true,
            Some(level) if wanted == ANY_LEVEL || wanted == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

impl<K: Copy + Ord, V> FilterTree<K, V> {
    pub(super) fn insert(&mut self, filter: &str, id: K, value: V) {
        let node = filter.split('.').fold(self, |node, level| node.children.entry(level.into()).or_default());
        node.values.insert(id, value);
    }

    pub(super) fn remove(&mut self, filter: &str, id: K) {
        let (level, rest) = first_level(filter);
        let Some(child) = self.children.get_mut(level) else { return };
        match rest {
            Some(rest) => child.remove(rest, id),
            None => drop(child.values.remove(&id)),
        }
        if child.values.is_empty() && child.children.is_empty() {
            self.children.remove(level);
        }
    }

    /// Passes the ids and values of all filters that match a valid topic to `found`.
    pub(super) fn find(&self, topic: &str, found: &mut impl FnMut(K, &V)) {
        let (level, rest) = first_level(topic);
        self.children
            .get(REMAINING_LEVELS)
            .into_iter()
            .flat_map(|all| &all.values)
            .for_each(|(id, value)| found(*id, value));
        for child in [level, ANY_LEVEL].into_iter().filter_map(|level| self.children.get(level)) {
            match rest {
                Some(rest) => child.find(rest, found),
                None => child.values.iter().for_each(|(id, value)| found(*id, value)),
            }
        }
    }
}

fn first_level(name: &str) -> (&str, Option<&str>) {
    name.split_once('.').map_or((name, None), |(level, rest)| (level, Some(rest)))
}

/// Checks that a tree finds the filters that [`matches()`] accepts, and is empty after their removal.
#[cfg(any(test, feature = "__fuzzing"))]
pub(super) fn assert_tree_agrees(topic: &str, filters: &[&str]) {
    let mut tree = FilterTree::default();
    for (id, filter) in filters.iter().enumerate() {
        tree.insert(filter, id, *filter);
    }
    let mut found = Vec::new();
    tree.find(topic, &mut |id, filter| found.push((id, *filter)));
    found.sort_unstable();
    let wanted = filters.iter().copied().enumerate().filter(|(_, filter)| matches(filter, topic));
    assert_eq!(found, Vec::from_iter(wanted));
    for (id, filter) in filters.iter().enumerate() {
        tree.remove(filter, id);
    }
    assert!(tree.children.is_empty());
}

// === impl FilterTree ===

impl<K, V> Default for FilterTree<K, V> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), children: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;

    use super::*;

    #[test]
    fn wildcards_match_one_level_or_all_remaining_levels() {
        for (filter, topic, is_match) in [
            ("orders.*.created", "orders.eu.created", true),
            ("orders.*.created", "orders.eu.de.created", false),
            ("orders.>", "orders.eu.created", true),
            ("orders.>", "orders", false),
            ("orders", "orders.eu", false),
            ("ord*", "orders", false),
        ] {
            assert_eq!(matches(filter, topic), is_match, "{filter} {topic}");
        }
        for wrong in ["", "a..b", "a.", "a b", "a.>.b", "a\r\n", &["a"; 129].join("."), &"ü".repeat(2049)] {
            assert!(check_filter(wrong).is_err(), "{wrong}");
        }
        assert!(check_topic("a.*").is_err() && check_topic("a.b*").is_ok());
    }

    #[test]
    fn the_tree_finds_the_filters_that_match_and_forgets_removed_ones() {
        let names = (vec("([ab*]\\.){0,2}[ab*>]", 0..12), "([ab]\\.){0,3}[ab]");
        qmesh_test_support::seeded::run(&names, |(filters, topic)| {
            assert_tree_agrees(&topic, &Vec::from_iter(filters.iter().map(String::as_str)));
        });
    }
}
