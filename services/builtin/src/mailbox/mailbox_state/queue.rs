//! One queue of a mailbox (live or dead letters), and which of its messages may be delivered. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use qmesh_store::sorted::Sorted;

use crate::mailbox::{Seq, entry::Entry};

/// The messages of a mailbox, or its dead letters.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) items: Sorted<Seq, Item>,
    pub(super) usage: Usage,
    /// The messages that may be delivered now, at most one per key.
    ready: Sorted<Seq>,
    /// The waiting and in-progress messages of each ordering key.
    keys: BTreeMap<Arc<str>, KeyQueue>,
    /// The time at which each message's current phase ends.
    timers: Sorted<(u64, Seq)>,
    backing_off: Sorted<Seq>,
    /// How many messages wait for the end of their delay.
    pub(super) delayed: u64,
}

#[derive(Debug)]
pub(super) struct Item {
    pub(super) entry: Entry,
    pub(super) phase: Phase,
    timer: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Delayed, or waiting for space in the dead-letter queue. It blocks no other message.
    Parked,
    /// Waiting for a receiver, or for earlier messages with the same key.
    Waiting,
    /// Backing off before its next attempt. It blocks other messages with the same key.
    BackingOff,
    Leased(Holder),
}

/// The receiver that holds a message's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) receiver: u64,
    pub(super) token: u64,
    pub(super) lease_ms: u64,
}

/// A number of messages, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// The messages with one key.
#[derive(Debug, Default)]
struct KeyQueue {
    waiting: BTreeSet<Seq>,
    /// The number of messages with this key that are leased or backing off.
    in_progress: usize,
}

impl Queue {
    /// Adds a message. It is parked until [`set_phase`](Self::set_phase) is called.
    pub(super) fn insert(&mut self, seq: Seq, entry: Entry) {
        self.usage.add(entry.bytes);
        self.items.insert(seq, Item { entry, phase: Phase::Parked, timer: None });
    }

    pub(super) fn remove(&mut self, seq: Seq) -> Option<Entry> {
        self.set_phase(seq, Phase::Parked, None);
        let entry = self.items.remove(seq)?.entry;
        self.usage.remove(entry.bytes);
        Some(entry)
    }

    /// Puts a message into a phase, which ends at `timer`.
    pub(super) fn set_phase(&mut self, seq: Seq, phase: Phase, timer: Option<u64>) {
        let Some(item) = self.items.get_mut(seq) else { return };
        let is_delayed = |phase, timer: Option<u64>| u64::from(phase == Phase::Parked && timer.is_some());
        self.delayed = self.delayed + is_delayed(phase, timer) - is_delayed(item.phase, item.timer);
        if item.phase == Phase::BackingOff {
            self.backing_off.remove(seq);
        }
        if phase == Phase::BackingOff {
            self.backing_off.insert(seq, ());
        }
        if let Some(before) = std::mem::replace(&mut item.timer, timer) {
            self.timers.remove((before, seq));
        }
        if let Some(at) = timer {
            self.timers.insert((at, seq), ());
        }
        let before = std::mem::replace(&mut item.phase, phase);
        let Some(key) = &item.entry.key else {
            if phase == Phase::Waiting {
                self.ready.insert(seq, ());
            } else if before == Phase::Waiting {
                self.ready.remove(seq);
            }
            return;
        };
        let key_queue = self.keys.entry(Arc::clone(key)).or_default();
        if let Some(next) = key_queue.next() {
            self.ready.remove(next);
        }
        key_queue.waiting.remove(&seq);
        key_queue.waiting.extend((phase == Phase::Waiting).then_some(seq));
        key_queue.in_progress = key_queue.in_progress + usize::from(phase.is_in_progress())
            - usize::from(before.is_in_progress());
        if let Some(next) = key_queue.next() {
            self.ready.insert(next, ());
        }
        if key_queue.in_progress == 0 && key_queue.waiting.is_empty() {
            self.keys.remove(key);
        }
    }

    /// Moves the end of a message's phase, if this queue has the message.
    pub(super) fn shift_timer(&mut self, seq: Seq, by_ms: i64) {
        if let Some(&Item { phase, timer: Some(at), .. }) = self.items.get(seq) {
            self.set_phase(seq, phase, Some(at.saturating_add_signed(by_ms)));
        }
    }

    pub(super) fn first_ready(&self) -> Option<Seq> {
        self.ready.first().map(|(seq, ())| seq)
    }

    pub(super) fn backing_off(&self) -> impl Iterator<Item = Seq> {
        self.backing_off.keys()
    }

    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers.first().map(|((at, _), ())| at)
    }

    /// Returns a message whose timer has expired.
    pub(super) fn first_due(&self, now: u64) -> Option<Seq> {
        self.timers.first().and_then(|((at, seq), ())| (at <= now).then_some(seq))
    }
}

impl Phase {
    const fn is_in_progress(self) -> bool {
        matches!(self, Self::BackingOff | Self::Leased(_))
    }
}

impl KeyQueue {
    fn next(&self) -> Option<Seq> {
        self.waiting.first().copied().filter(|_| self.in_progress == 0)
    }
}

impl Usage {
    pub(super) const fn add(&mut self, bytes: u64) {
        self.messages += 1;
        self.bytes += bytes;
    }

    pub(super) const fn remove(&mut self, bytes: u64) {
        self.messages -= 1;
        self.bytes -= bytes;
    }

    /// Whether one more message of this size stays within the limits.
    pub(super) const fn fits(self, bytes: u64, messages_max: u64, bytes_max: u64) -> bool {
        self.messages < messages_max && self.bytes + bytes <= bytes_max
    }
}
