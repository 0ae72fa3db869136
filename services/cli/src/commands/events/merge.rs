//! Merges the events of many nodes, so that each event is read once.

use std::collections::BTreeMap;

use qmesh::{
    Failure,
    diagnostics::{EventsAnswer, Happened},
};

/// Maximum events requested per query, summed over all nodes.
const REQUESTED_MAX: usize = 8192;
/// Minimum events requested from one node per query.
const BATCH_MIN: usize = 16;
/// Maximum events requested from one node per query.
const BATCH_MAX: usize = 1024;

/// The read position in each node's event log.
#[derive(Debug, Default)]
pub(super) struct EventMerger {
    /// The sequence number of the last event read, by node.
    cursors: BTreeMap<String, u64>,
    /// The number of events that each node dropped before they were read.
    missed: BTreeMap<String, u64>,
    /// The nodes whose last query failed, with the reason.
    unresponsive: BTreeMap<String, String>,
    node_count: usize,
}

/// Sorts events by time, preserving the order of each node's events. A `Happened` is an event with its
/// timestamp and the node that observed it.
pub(super) fn sort_by_time(events: &mut [Happened]) {
    events.sort_by(|one, other| {
        (one.unix_ms, &one.node, one.seq).cmp(&(other.unix_ms, &other.node, other.seq))
    });
}

impl EventMerger {
    pub(super) fn new() -> Self {
        Self::default()
    }

    /// The sequence number of the last event read, by node.
    pub(super) const fn cursors(&self) -> &BTreeMap<String, u64> {
        &self.cursors
    }

    /// Returns how many events to request from each node, so that the combined response stays small.
    pub(super) fn batch_size(&self) -> u32 {
        let batch_size = (REQUESTED_MAX / self.node_count.max(64)).clamp(BATCH_MIN, BATCH_MAX);
        u32::try_from(batch_size).unwrap_or(u32::MAX)
    }

    /// Processes the responses of all nodes, and returns their events.
    pub(super) fn record_responses(
        &mut self,
        responses: BTreeMap<String, Result<EventsAnswer, Failure>>,
    ) -> Vec<Happened> {
        self.node_count = responses.len();
        let mut unread = Vec::new();
        for (node, response) in responses {
            match response {
                Ok(EventsAnswer { events, missed, .. }) => {
                    self.unresponsive.remove(&node);
                    if missed > 0 {
                        *self.missed.entry(node.clone()).or_default() += missed;
                    }
                    if let Some(last) = events.last() {
                        self.cursors.insert(node, last.seq);
                    }
                    unread.extend(events);
                }
                Err(failure) => {
                    self.unresponsive.insert(node, failure.to_string());
                }
            }
        }
        unread
    }

    /// Returns and resets the number of events that each node dropped before they were read.
    pub(super) fn take_missed(&mut self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.missed)
    }

    /// The nodes that did not respond to the last query, with the reason.
    pub(super) const fn unresponsive(&self) -> &BTreeMap<String, String> {
        &self.unresponsive
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn logged(node: &str, seq: u64, unix_ms: u64) -> Happened {
        let event = json!({"seq": seq, "unix_ms": unix_ms, "node": node, "event": "stopping"});
        serde_json::from_value(event).unwrap()
    }

    fn response(events: &[Happened], missed: u64) -> Result<EventsAnswer, Failure> {
        Ok(serde_json::from_value(json!({"events": events, "missed": missed})).unwrap())
    }

    #[test]
    fn events_are_merged_by_time_and_keep_their_per_node_order() {
        let mut merge = EventMerger::new();
        let mut unread = merge.record_responses(BTreeMap::from([
            ("a".to_owned(), response(&[logged("a", 7, 20), logged("a", 8, 20)], 0)),
            ("b".to_owned(), response(&[logged("b", 1, 15)], 5)),
        ]));
        sort_by_time(&mut unread);
        let order: Vec<_> = unread.iter().map(|event| (event.node.as_str(), event.seq)).collect();
        assert_eq!(order, [("b", 1), ("a", 7), ("a", 8)]);
        assert_eq!(merge.cursors(), &BTreeMap::from([("a".to_owned(), 8), ("b".to_owned(), 1)]));
        assert_eq!(merge.take_missed(), BTreeMap::from([("b".to_owned(), 5)]));
        assert!(merge.take_missed().is_empty());
        assert!(merge.record_responses(BTreeMap::from([("a".to_owned(), response(&[], 0))])).is_empty());
        assert_eq!(merge.cursors()["a"], 8);
    }

    #[test]
    fn the_per_node_batch_shrinks_as_nodes_are_added() {
        let batch_size = |node_count| EventMerger { node_count, ..EventMerger::default() }.batch_size();
        assert_eq!([0, 3, 100, 1000].map(batch_size), [128, 128, 81, 16]);
    }
}
