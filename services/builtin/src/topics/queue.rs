//! The queue of one subscriber, and its overflow policies. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::topics::{Item, Message, TopicError, WhenSlow};

/// A blocking subscriber's capacity applies per publishing node, so its queue may hold up to this many times
/// the capacity. Further messages are dropped and counted.
const PUBLISHERS_MAX: usize = 64;

/// The items of one subscriber. `C` is the credit returned to a publisher when its message leaves the queue.
#[derive(Debug)]
pub(super) struct Queue<C> {
    when_slow: WhenSlow,
    capacity: usize,
    entries: VecDeque<Entry<C>>,
    /// The total weight of all entries. A message weighs 1, plus 1 for each full 64 KiB.
    weight: usize,
    /// Messages that were dropped before the first entry.
    missed: u64,
    /// Messages that were dropped after the last entry.
    missed_after_last: u64,
    /// The nodes for which the subscriber has yet to receive an `Item::Interrupted`.
    interrupted: BTreeSet<String>,
    /// For each topic, the publication time of the retained message (*last value*) that this subscriber got.
    last_values: BTreeMap<Vec<u8>, u64>,
    /// Why the subscription has ended, or `None` while it is active.
    pub(super) end: Option<TopicError>,
    pub(super) delivered: u64,
    pub(super) dropped: u64,
}

#[derive(Debug)]
struct Entry<C> {
    /// Messages that were dropped right before this one.
    missed: u64,
    message: Message,
    credit: Option<C>,
    is_last_value: bool,
}

/// An item that has left the queue.
pub(super) struct Popped<C> {
    pub(super) item: Item,
    pub(super) credit: Option<C>,
}

impl<C> Queue<C> {
    pub(super) const fn new(when_slow: WhenSlow, capacity: usize) -> Self {
        Self {
            when_slow,
            capacity,
            entries: VecDeque::new(),
            weight: 0,
            missed: 0,
            missed_after_last: 0,
            interrupted: BTreeSet::new(),
            last_values: BTreeMap::new(),
            end: None,
            delivered: 0,
            dropped: 0,
        }
    }

    /// Adds a message. Returns whether it is queued; otherwise it is counted as dropped.
    pub(super) fn push(&mut self, message: Message, credit: Option<C>) -> bool {
        if !self.apply_overflow_policy(&message) {
            self.record_missed(1);
            return false;
        }
        self.weight += message.weight();
        let missed = std::mem::take(&mut self.missed_after_last);
        self.entries.push_back(Entry { missed, message, credit, is_last_value: false });
        true
    }

    /// Adds a topic's last value ahead of all live messages, unless another node sent a newer value.
    pub(super) fn push_last_value(&mut self, message: Message, unix_ms: u64) {
        let topic = message.topic_bytes();
        match self.last_values.get(topic) {
            Some(known) if *known > unix_ms => return,
            Some(_) => {
                let is_older = |entry: &Entry<C>| entry.is_last_value && entry.message.topic_bytes() == topic;
                if let Some(older) = self.entries.iter().position(is_older) {
                    self.remove(older);
                }
            }
            None => {}
        }
        if self.is_full() || self.end.is_some() {
            self.missed += 1;
            self.dropped += 1;
            return;
        }
        if self.last_values.len() < self.limit() {
            self.last_values.insert(topic.to_vec(), unix_ms);
        }
        self.weight += message.weight();
        let index = self.entries.iter().take_while(|entry| entry.is_last_value).count();
        self.entries.insert(index, Entry { missed: 0, message, credit: None, is_last_value: true });
    }

    /// Counts messages that were dropped after the queued messages.
    pub(super) const fn record_missed(&mut self, count: u64) {
        self.missed_after_last = self.missed_after_last.saturating_add(count);
        self.dropped = self.dropped.saturating_add(count);
    }

    pub(super) fn interrupt(&mut self, node: &str) {
        if self.end.is_none() {
            self.interrupted.insert(node.to_owned());
        }
    }

    pub(super) fn pop(&mut self) -> Option<Popped<C>> {
        let before = self.entries.front_mut().map_or(&mut self.missed_after_last, |first| &mut first.missed);
        let missed = std::mem::take(&mut self.missed).saturating_add(std::mem::take(before));
        if let Some(node) = self.interrupted.pop_first() {
            self.missed = missed;
            return Some(Popped { item: Item::Interrupted(node), credit: None });
        }
        if missed > 0 {
            return Some(Popped { item: Item::Missed(missed), credit: None });
        }
        let Entry { message, credit, .. } = self.entries.pop_front()?;
        self.weight -= message.weight();
        self.delivered += 1;
        Some(Popped { item: Item::Message(message), credit })
    }

    /// Removes and returns all messages. They count neither as delivered nor as dropped.
    pub(super) fn take_all(&mut self) -> Vec<Message> {
        self.weight = 0;
        self.entries.drain(..).map(|entry| entry.message).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.weight >= self.limit()
    }

    fn limit(&self) -> usize {
        if self.when_slow == WhenSlow::Wait { self.capacity * PUBLISHERS_MAX } else { self.capacity }
    }

    /// Drops messages according to the policy. Returns whether the new message may be queued.
    fn apply_overflow_policy(&mut self, message: &Message) -> bool {
        if self.when_slow == WhenSlow::Newest {
            let is_older = |entry: &Entry<C>| entry.message.topic_bytes() == message.topic_bytes();
            if let Some(older) = self.entries.iter().rposition(is_older) {
                self.drop_at(older);
            }
        }
        while self.weight >= self.limit() && self.end.is_none() {
            match self.when_slow {
                WhenSlow::DropOldest | WhenSlow::Newest => self.drop_at(0),
                WhenSlow::Wait => return false,
                WhenSlow::End => self.end = Some(TopicError::TooSlow),
            }
        }
        self.end.is_none()
    }

    fn drop_at(&mut self, at: usize) {
        self.remove(at);
        self.dropped += 1;
        self.record_gap(at, 1);
    }

    fn remove(&mut self, at: usize) {
        let Some(entry) = self.entries.remove(at) else { return };
        self.weight -= entry.message.weight();
        self.record_gap(at, entry.missed);
    }

    /// Records dropped messages before the entry at this index.
    fn record_gap(&mut self, at: usize, count: u64) {
        let gap = self.entries.get_mut(at).map_or(&mut self.missed_after_last, |next| &mut next.missed);
        *gap = gap.saturating_add(count);
    }
}
