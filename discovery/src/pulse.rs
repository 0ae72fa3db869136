//! qmesh's own [`Membership`] protocol. Each node learns from a few neighbours when every other node was last
//! heard from. The periodic message that carries this information is called a *pulse*.
//!
//! ```text
//!   pulse     how long ago each live node was heard        three per interval, each to one peer
//!   detail    the members of the buckets that differ       responds to a pulse that differs
//!   records   missing records, and ids of wanted records   responds to a detail; new records go out at once
//! ```
//!
//! **Liveness.** Any message proves that its sender is alive. Each node gossips the *age* of every node,
//! which is the time since that node was last heard from, and receivers keep the most recent value. A node
//! therefore stays alive as long as any node hears from it. All directories declare a silent node dead at
//! about the same time, because they measure from its last message rather than from when the report arrived.
//!
//! Ages are sorted by node id, but the ids are not sent, so ages are only meaningful between nodes with the
//! same membership view. Nodes are therefore grouped into buckets by id, and each bucket carries a hash of
//! its members. A receiver uses only the buckets whose hash matches its own. When a node hears from a
//! long-silent node, it notifies its neighbours immediately, since other nodes may be about to declare that
//! node dead.
//!
//! **Records** are forwarded from neighbour to neighbour as soon as they arrive. A pulse contains only hashes
//! of the records, which reveal missed updates. Its size is therefore independent of the size of the records.
//!
//! **Trust.** Records are signed, but ages are not, so a malicious member can make a dead node appear alive
//! while it keeps lying. It cannot make a live node appear dead, since the most recent report wins. Every
//! node has up to four neighbours, so it is still heard if one of them forwards nothing.
//!
//! The protocol has no task of its own and draws no random numbers. Its timer loop runs inside
//! [`stopped`](Membership::stopped), which the node's supervisor awaits.

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod machine;
mod members;
mod response_limit;
mod wire;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_transport::{Credentials, NodeId};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use self::machine::{Effects, Machine};
use crate::{
    Carrier, Config, Directory, GossipStats, GossipStopped, Rejection, membership::Membership, now::Now,
    record::Sealed, tally::Tally,
};

/// The pulse-based membership protocol.
pub(crate) struct Pulses {
    carrier: Arc<dyn Carrier>,
    directory: Directory,
    machine: Mutex<Machine>,
    /// Wakes the timer loop in `stopped`, because its next deadline may have changed or gossip has stopped.
    wake_loop: Notify,
    /// The counters of messages and rejections.
    tally: Tally,
}

impl Pulses {
    pub(crate) fn new(
        config: &Config,
        credentials: Credentials,
        carrier: Arc<dyn Carrier>,
        directory: Directory,
    ) -> Self {
        let machine = Mutex::new(Machine::new(config, credentials));
        Self { carrier, directory, machine, wake_loop: Notify::new(), tally: Tally::default() }
    }

    /// Runs one step of the state machine, applies its events and sends its messages. Returns the rejections.
    fn step(&self, step: impl FnOnce(&mut Machine) -> Effects) -> Vec<Rejection> {
        let mut machine = self.machine.lock();
        let Effects { messages, events, rejected } = step(&mut machine);
        // Apply events before releasing the lock, because another thread may have a later event.
        events.into_iter().for_each(|event| self.directory.apply(event));
        let has_stopped = machine.stop_reason().is_some();
        drop(machine);
        if has_stopped {
            self.wake_loop.notify_one();
        }
        for (to, message) in messages {
            let message = message.encode();
            self.tally.sent(message.len());
            self.carrier.send(to, message);
        }
        rejected
    }

    /// Like [`step`](Self::step), for local events, which cause no rejections. Also wakes the timer loop,
    /// since its next deadline may have changed.
    fn step_locally(&self, step: impl FnOnce(&mut Machine) -> Effects) {
        let _no_rejections = self.step(step);
        self.wake_loop.notify_one();
    }
}

// === impl Membership ===

#[async_trait]
impl Membership for Pulses {
    async fn start(&self, own: Sealed) {
        self.step_locally(|machine| machine.start(own, Instant::now()));
    }

    fn announce(&self, own: Sealed) {
        self.step_locally(|machine| machine.announce(own, Instant::now()));
    }

    /// Never resolves. Pulses contain only hashes over many records, so we cannot tell which version of our
    /// record a peer has.
    async fn acknowledged(&self) {
        std::future::pending().await
    }

    fn received(&self, from: NodeId, message: Bytes) {
        self.tally.received(message.len());
        let rejected = self.step(|machine| machine.received(from, message, Now::read()));
        for rejection in rejected {
            self.tally.reject(rejection);
            self.carrier.rejected(from, rejection);
        }
    }

    fn heard(&self, peer: NodeId, at: Instant) {
        let _no_rejections = self.step(|machine| machine.heard(peer, at, Instant::now()));
    }

    /// Handles a new session with a peer.
    fn greet(&self, peer: NodeId) {
        self.step_locally(|machine| machine.greet(peer, Instant::now()));
    }

    fn suspect(&self, peer: NodeId) {
        self.step_locally(|machine| machine.suspect(peer, Instant::now()));
    }

    /// Handles the closing of an idle session.
    fn part(&self, peer: NodeId) {
        self.machine.lock().part(peer);
    }

    /// Handles the confirmed exit of a peer.
    fn bury(&self, peer: NodeId) {
        self.step_locally(|machine| machine.bury(peer, Instant::now()));
    }

    fn renew(&self, credentials: Credentials) {
        self.machine.lock().renew(credentials);
    }

    fn signed_record(&self, id: NodeId) -> Option<Arc<str>> {
        self.machine.lock().signed_record(id)
    }

    fn recheck(&self) {
        self.step_locally(|machine| machine.forget_revoked(Now::read().wall));
    }

    fn newest_generation(&self) -> u64 {
        self.machine.lock().newest_own_generation()
    }

    async fn stopped(&self) -> GossipStopped {
        loop {
            let wakes_at = {
                let machine = self.machine.lock();
                match (machine.stop_reason(), machine.wakes_at()) {
                    (Some(reason), _) => return reason,
                    (None, wakes_at) => wakes_at,
                }
            };
            // Without a next deadline there is no run, so gossip has stopped gracefully.
            let Some(wakes_at) = wakes_at else { return GossipStopped::InOrder };
            tokio::select! {
                biased;
                // Check the timer first, because notifications may arrive very often.
                () = sleep_until(wakes_at) => drop(self.step(|machine| machine.tick(Instant::now()))),
                () = self.wake_loop.notified() => {}
            }
        }
    }

    async fn stop(&self) {
        self.machine.lock().stop();
        self.wake_loop.notify_one();
    }

    fn stats(&self) -> GossipStats {
        let machine = self.machine.lock();
        GossipStats {
            digest_nodes: machine.nodes(),
            digest_bytes: machine.pulse_bytes(Instant::now()),
            ..self.tally.stats()
        }
    }
}
