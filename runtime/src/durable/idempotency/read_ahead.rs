//! The reply ids of queued calls, and what the lookups of earlier calls have read for them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

/// Maximum replies that one lookup reads.
const READ_AHEAD_MAX: usize = 1024;
/// Maximum size of a reply that is kept for a queued call. A larger one is read again in its turn.
pub(in crate::durable) const READ_AHEAD_BYTES_MAX: usize = 4 << 10;

/// The entries of one service. The queues bound their number.
#[derive(Default)]
pub(in crate::durable) struct ReadAhead {
    /// By the entity's key and the reply's id.
    entries: Mutex<BTreeMap<(Arc<str>, String), Entry>>,
    /// Numbers the activations, and orders the arrivals of calls and the starts of lookups.
    sequence: AtomicU64,
}

#[derive(Default)]
struct Entry {
    /// The calls that have this id.
    calls: usize,
    /// The sequence number of the last of them.
    last_arrival: u64,
    /// A read holds only for the activation that made it, because a queue outlives its activations.
    read: Option<(u64, Read)>,
}

#[derive(Clone)]
pub(in crate::durable) enum Read {
    /// With the sequence number of the lookup.
    Absent(u64),
    Found(Bytes),
    TooLarge,
}

/// Keeps the entries of one call.
pub(in crate::durable) struct QueuedIds {
    read_ahead: Arc<ReadAhead>,
    key: Arc<str>,
    ids: Vec<String>,
}

/// The entries of one entity, as one of its activations sees them.
pub(in crate::durable) struct EntityReads {
    read_ahead: Arc<ReadAhead>,
    key: Arc<str>,
    activation: u64,
}

impl Read {
    pub(in crate::durable) fn of(reply: Bytes) -> Self {
        if reply.len() > READ_AHEAD_BYTES_MAX { Self::TooLarge } else { Self::Found(reply) }
    }
}

impl ReadAhead {
    pub(in crate::durable) fn queue(self: &Arc<Self>, key: &Arc<str>, ids: Vec<String>) -> QueuedIds {
        for id in &ids {
            let mut entries = self.entries.lock();
            let entry = entries.entry((Arc::clone(key), id.clone())).or_default();
            entry.calls += 1;
            entry.last_arrival = self.sequence.fetch_add(1, Relaxed);
        }
        QueuedIds { read_ahead: Arc::clone(self), key: Arc::clone(key), ids }
    }

    pub(in crate::durable) fn activate(self: &Arc<Self>, key: &Arc<str>) -> EntityReads {
        let activation = self.sequence.fetch_add(1, Relaxed);
        EntityReads { read_ahead: Arc::clone(self), key: Arc::clone(key), activation }
    }
}

impl EntityReads {
    pub(in crate::durable) fn get(&self, id: &str) -> Option<Read> {
        self.valid(self.read_ahead.entries.lock().get(&self.place(id))?).cloned()
    }

    /// Fills a lookup with the unread ids of queued calls, and returns its sequence number.
    pub(in crate::durable) fn fill(&self, ids: &mut Vec<String>, is_wanted: impl Fn(&String) -> bool) -> u64 {
        let entries = self.read_ahead.entries.lock();
        let queued = entries.range(self.place("")..).take_while(|((key, _), _)| *key == self.key);
        let wanted = queued.filter(|((_, id), entry)| self.valid(entry).is_none() && is_wanted(id));
        let room = READ_AHEAD_MAX.saturating_sub(ids.len());
        ids.extend(wanted.take(room).map(|((_, id), _)| id.clone()));
        self.read_ahead.sequence.fetch_add(1, Relaxed)
    }

    /// The sequence number of the entity's latest queued call.
    pub(in crate::durable) fn last_arrival(&self) -> u64 {
        let entries = self.read_ahead.entries.lock();
        let mut latest = 0;
        for ((key, _), entry) in entries.range(self.place("")..) {
            if *key != self.key {
                break;
            }
            latest = latest.max(entry.last_arrival);
        }
        latest
    }

    pub(in crate::durable) fn record_found(&self, id: &str, reply: &Bytes) {
        self.record(id, Read::of(reply.clone()));
    }

    pub(in crate::durable) fn record(&self, id: &str, read: Read) {
        if let Some(entry) = self.read_ahead.entries.lock().get_mut(&self.place(id)) {
            entry.read = Some((self.activation, read));
        }
    }

    /// An absence holds only for calls that arrived before its lookup. A later one may repeat a call that another
    /// activation has answered since.
    fn valid<'a>(&self, entry: &'a Entry) -> Option<&'a Read> {
        let (activation, read) = entry.read.as_ref()?;
        let is_outdated = matches!(read, Read::Absent(lookup) if *lookup < entry.last_arrival);
        (*activation == self.activation && !is_outdated).then_some(read)
    }

    fn place(&self, id: &str) -> (Arc<str>, String) {
        (Arc::clone(&self.key), id.to_owned())
    }
}

impl Drop for QueuedIds {
    fn drop(&mut self) {
        let mut entries = self.read_ahead.entries.lock();
        for id in self.ids.drain(..) {
            let place = (Arc::clone(&self.key), id);
            match entries.get_mut(&place) {
                Some(entry) if entry.calls > 1 => entry.calls -= 1,
                _ => drop(entries.remove(&place)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absence_holds_for_one_activation_and_the_calls_before_its_lookup() {
        let read_ahead = Arc::<ReadAhead>::default();
        let key = Arc::from("ada");
        let reads = read_ahead.activate(&key);
        let queue = || read_ahead.queue(&key, vec!["id".to_owned()]);
        let look_up = || Read::Absent(reads.fill(&mut Vec::new(), |_| true));

        let first = queue();
        let in_flight = look_up();
        let second = queue();
        reads.record("id", in_flight);
        assert!(reads.get("id").is_none());

        reads.record("id", look_up());
        assert!(reads.get("id").is_some() && read_ahead.activate(&key).get("id").is_none());

        drop((first, second));
        assert!(read_ahead.entries.lock().is_empty());
    }
}
