//! Counts messages and rejections.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{GossipStats, Rejection};

/// The counters from which `GossipStats` is built.
#[derive(Default)]
pub(crate) struct Tally {
    messages_out: AtomicU64,
    bytes_out: AtomicU64,
    messages_in: AtomicU64,
    bytes_in: AtomicU64,
    last_received_at: Mutex<Option<Instant>>,
    /// How many messages were dropped because the gossip loop's queue was full.
    inbox_full: AtomicU64,
    /// How many nodes were reported by others before their signed record arrived.
    unproven: AtomicU64,
    /// How often our heartbeat was raised above a higher one that others reported for us.
    heartbeats_overtaken: AtomicU64,
    /// The highest heartbeat that others reported for us since the value was last taken; 0 if none.
    own_heartbeat_reported: AtomicU64,
    rejected: Mutex<BTreeMap<Rejection, u64>>,
}

impl Tally {
    pub(crate) fn sent(&self, bytes: usize) {
        self.messages_out.fetch_add(1, Relaxed);
        self.bytes_out.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.messages_in.fetch_add(1, Relaxed);
        self.bytes_in.fetch_add(bytes as u64, Relaxed);
        *self.last_received_at.lock() = Some(Instant::now());
    }

    pub(crate) fn inbox_full(&self) {
        self.inbox_full.fetch_add(1, Relaxed);
    }

    pub(crate) fn unproven(&self, nodes: u64) {
        self.unproven.fetch_add(nodes, Relaxed);
    }

    /// Records a heartbeat that another node reported for us. The value may be forged.
    pub(crate) fn own_heartbeat_reported(&self, heartbeat: u64) {
        self.own_heartbeat_reported.fetch_max(heartbeat, Relaxed);
    }

    pub(crate) fn is_own_heartbeat_reported(&self) -> bool {
        self.own_heartbeat_reported.load(Relaxed) != 0
    }

    /// Takes the highest heartbeat that was reported for us since the last call.
    pub(crate) fn take_reported_heartbeat(&self) -> u64 {
        self.own_heartbeat_reported.swap(0, Relaxed)
    }

    pub(crate) fn heartbeat_overtaken(&self) {
        self.heartbeats_overtaken.fetch_add(1, Relaxed);
    }

    pub(crate) fn reject(&self, reason: Rejection) {
        *self.rejected.lock().entry(reason).or_default() += 1;
    }

    pub(crate) fn stats(&self) -> GossipStats {
        GossipStats {
            messages_out: self.messages_out.load(Relaxed),
            bytes_out: self.bytes_out.load(Relaxed),
            messages_in: self.messages_in.load(Relaxed),
            bytes_in: self.bytes_in.load(Relaxed),
            heard_ago: self.last_received_at.lock().map(|last_received_at| last_received_at.elapsed()),
            inbox_full: self.inbox_full.load(Relaxed),
            unproven: self.unproven.load(Relaxed),
            heartbeats_overtaken: self.heartbeats_overtaken.load(Relaxed),
            rejected: self.rejected.lock().clone(),
            ..GossipStats::default()
        }
    }
}
