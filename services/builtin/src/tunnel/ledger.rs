//! Connection accounting at one end of a tunnel: peers, byte counts and close reasons.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::tunnel::relay::Side;

/// Maximum closed connections that are listed individually. The rest are counted.
const ENDED_MAX: usize = 64;

/// The connections of a tunnel, as seen by the end that was queried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Connections {
    /// The open connections, oldest first.
    pub open: Vec<Connection>,
    /// The most recently closed connections, latest first.
    pub ended: Vec<Connection>,
    /// The number of closed connections by reason, since startup.
    pub ends: BTreeMap<End, u64>,
    /// The bytes that clients have sent on all connections since the start.
    pub sent_bytes: u64,
    /// The bytes that servers have sent.
    pub received_bytes: u64,
}

/// A connection through a tunnel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Connection {
    /// The node at the other end. On the server side, this is the caller as `node/NAME`.
    pub peer: String,
    /// The address of the client, unless it came by a Unix socket.
    pub client: Option<String>,
    /// The bytes that the client has sent.
    pub sent_bytes: u64,
    /// The bytes that the server has sent.
    pub received_bytes: u64,
    /// How long it has been open, or was.
    pub duration_ms: u64,
    /// How it ended. None if it is open.
    pub end: Option<End>,
}

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum End {
    /// Both sides finished sending.
    Finished,
    /// The client reset it, or its process ended.
    ClientReset,
    /// The server reset it, or its process ended.
    ServerReset,
    /// One side finished sending, and the other was idle for an hour.
    HalfOpen,
    /// The mesh aborted it: a node stopped, became unreachable or reached its drain timeout, the rules now
    /// deny it, or it stalled while a node's memory budget was exhausted.
    Cut,
}

/// Tracks all connections.
#[derive(Debug, Default)]
pub(super) struct Ledger(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The open connections, in the order in which they were opened.
    open: BTreeMap<u64, Arc<Entry>>,
    next_number: u64,
    /// The most recently closed connections, latest first.
    ended: VecDeque<Connection>,
    /// The number of closed connections by close reason.
    ends: BTreeMap<End, u64>,
    /// The byte totals of the closed connections.
    sent_bytes: u64,
    received_bytes: u64,
}

#[derive(Debug)]
struct Entry {
    peer: String,
    client: Option<String>,
    since: Instant,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
}

/// The counters of one connection. If dropped without being closed, the connection counts as `End::Cut`.
#[derive(Debug)]
pub(super) struct ConnectionStats {
    ledger: Arc<Ledger>,
    number: u64,
    entry: Arc<Entry>,
    end: End,
}

impl Ledger {
    /// Starts tracking a newly opened connection.
    pub(super) fn begin(self: &Arc<Self>, peer: String, client: Option<String>) -> ConnectionStats {
        let (sent_bytes, received_bytes) = Default::default();
        let entry = Arc::new(Entry { peer, client, since: Instant::now(), sent_bytes, received_bytes });
        let mut entries = self.0.lock();
        let number = entries.next_number;
        entries.next_number += 1;
        entries.open.insert(number, Arc::clone(&entry));
        ConnectionStats { ledger: Arc::clone(self), number, entry, end: End::Cut }
    }

    pub(super) fn connections(&self) -> Connections {
        let entries = self.0.lock();
        let open: Vec<_> = entries.open.values().map(|entry| entry.connection(None)).collect();
        let bytes = |of: fn(&Connection) -> u64| open.iter().map(of).sum::<u64>();
        Connections {
            ended: entries.ended.iter().cloned().collect(),
            ends: entries.ends.clone(),
            sent_bytes: entries.sent_bytes + bytes(|open| open.sent_bytes),
            received_bytes: entries.received_bytes + bytes(|open| open.received_bytes),
            open,
        }
    }
}

impl ConnectionStats {
    /// Counts bytes that came from this side.
    pub(super) fn count(&self, from: Side, bytes: usize) {
        let counter = match from {
            Side::Client => &self.entry.sent_bytes,
            Side::Server => &self.entry.received_bytes,
        };
        counter.fetch_add(u64::try_from(bytes).unwrap_or(u64::MAX), Relaxed);
    }

    /// The total bytes transferred in both directions.
    pub(super) fn total_bytes(&self) -> u64 {
        self.entry.sent_bytes.load(Relaxed) + self.entry.received_bytes.load(Relaxed)
    }

    /// Records how the connection ended.
    pub(super) fn close(mut self, end: End) {
        self.end = end;
    }
}

// === impl Entry, ConnectionStats ===

impl Entry {
    fn connection(&self, end: Option<End>) -> Connection {
        Connection {
            peer: self.peer.clone(),
            client: self.client.clone(),
            sent_bytes: self.sent_bytes.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            duration_ms: u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX),
            end,
        }
    }
}

impl Drop for ConnectionStats {
    fn drop(&mut self) {
        let ended = self.entry.connection(Some(self.end));
        tracing::debug!(
            target: "qmesh::tunnel", peer = ended.peer, client = ended.client, sent_bytes = ended.sent_bytes,
            received_bytes = ended.received_bytes, duration_ms = ended.duration_ms, end = ?self.end,
            "a connection ended"
        );
        let mut entries = self.ledger.0.lock();
        entries.open.remove(&self.number);
        *entries.ends.entry(self.end).or_default() += 1;
        entries.sent_bytes += ended.sent_bytes;
        entries.received_bytes += ended.received_bytes;
        entries.ended.truncate(ENDED_MAX - 1);
        entries.ended.push_front(ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_still_counted_after_a_connection_closes() {
        let ledger = Arc::<Ledger>::default();
        let first = ledger.begin("node/app".to_owned(), Some("10.0.0.7:50000".to_owned()));
        let second = ledger.begin("node/app".to_owned(), None);
        first.count(Side::Client, 3);
        first.count(Side::Server, 5);
        second.count(Side::Client, 7);
        first.close(End::Finished);
        let now = ledger.connections();
        assert_eq!((now.sent_bytes, now.received_bytes), (10, 5));
        assert_eq!((now.open.len(), now.open[0].sent_bytes, now.open[0].end), (1, 7, None));
        assert_eq!((now.ended[0].received_bytes, now.ended[0].end), (5, Some(End::Finished)));
        drop(second);
        assert_eq!(ledger.connections().ends, BTreeMap::from([(End::Finished, 1), (End::Cut, 1)]));
    }

    #[test]
    fn only_the_most_recently_closed_connections_are_listed() {
        let ledger = Arc::<Ledger>::default();
        for number in 0..100 {
            ledger.begin(number.to_string(), None).close(End::Finished);
        }
        let now = ledger.connections();
        assert_eq!((now.ended.len(), now.ended[0].peer.as_str(), now.ends[&End::Finished]), (64, "99", 100));
    }
}
