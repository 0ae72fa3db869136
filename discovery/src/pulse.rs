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
//! which is the time since it was last heard from, and receivers keep the most recent value. A node therefore
//! stays alive as long as any node hears from it. All directories declare a silent node dead at about the
//! same time, because they measure from its last message rather than from when the report arrived.
//!
//! Ages are sorted by node id, but the ids are not sent, so ages are only meaningful between nodes with the
//! same membership view. Nodes are therefore grouped into buckets by id, and each bucket carries a hash of
//! its members. When a node hears from a long-silent node, it notifies its neighbours immediately, since
//! other nodes may be about to declare that node dead.
//!
//! **Records** are forwarded from neighbour to neighbour as soon as they arrive. The hashes in a pulse reveal
//! missed records, so the size of a pulse is independent of the size of the records.
//!
//! **Trust.** Records are signed, but ages are not, so a malicious member can make a dead node appear alive
//! while it keeps lying. It cannot make a live node appear dead, since the most recent report wins. Every
//! node has up to four neighbours, so it is still heard if one of them forwards nothing.
//!
//! The protocol has no task of its own and draws no random numbers. [`stopped`](Membership::stopped) runs the
//! rounds and returns when the protocol has stopped; the node's supervisor awaits it.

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

use self::machine::{Machine, Outcome};
use crate::{
    Carrier, Config, Directory, GossipStats, GossipStopped, Rejection, membership::Membership, now::Now,
    record::Sealed, tally::Tally,
};

/// The pulse-based membership protocol.
pub(crate) struct Pulses {
    carrier: Arc<dyn Carrier>,
    directory: Directory,
    machine: Mutex<Machine>,
    /// Wakes the loop: something may need its attention before the next pulse is due.
    wake_loop: Notify,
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

    /// Runs an action on the machine and applies the result. Returns the rejections.
    fn act(&self, act: impl FnOnce(&mut Machine) -> Outcome) -> Vec<Rejection> {
        let mut machine = self.machine.lock();
        let Outcome { messages, events, rejected } = act(&mut machine);
        // Apply events before releasing the lock, because another thread may have a later event.
        events.into_iter().for_each(|event| self.directory.apply(event));
        let has_ended = machine.stop_reason().is_some();
        drop(machine);
        if has_ended {
            self.wake_loop.notify_one();
        }
        for (to, message) in messages {
            let message = message.encode();
            self.tally.sent(message.len());
            self.carrier.send(to, message);
        }
        rejected
    }

    /// Like [`act`](Self::act), for actions of this node, which cannot be rejected. Wakes the loop,
    /// since its next wake-up may have changed.
    fn act_locally(&self, act: impl FnOnce(&mut Machine) -> Outcome) {
        let _no_rejections = self.act(act);
        self.wake_loop.notify_one();
    }
}

// === impl Membership ===

#[async_trait]
impl Membership for Pulses {
    async fn start(&self, own: Sealed) {
        self.act_locally(|machine| machine.start(own, Instant::now()));
    }

    fn announce(&self, own: Sealed) {
        self.act_locally(|machine| machine.announce(own, Instant::now()));
    }

    /// Never resolves. Pulses contain only hashes over many records, so we cannot tell which version of our
    /// record a peer has.
    async fn acknowledged(&self) {
        std::future::pending().await
    }

    fn received(&self, from: NodeId, message: Bytes) {
        self.tally.received(message.len());
        let rejected = self.act(|machine| machine.received(from, message, Now::read()));
        for rejection in rejected {
            self.tally.reject(rejection);
            self.carrier.rejected(from, rejection);
        }
    }

    fn heard(&self, peer: NodeId, at: Instant) {
        let _no_rejections = self.act(|machine| machine.heard(peer, at, Instant::now()));
    }

    fn greet(&self, peer: NodeId) {
        self.act_locally(|machine| machine.greet(peer, Instant::now()));
    }

    fn suspect(&self, peer: NodeId) {
        self.act_locally(|machine| machine.suspect(peer, Instant::now()));
    }

    fn part(&self, peer: NodeId) {
        self.machine.lock().part(peer);
    }

    fn bury(&self, peer: NodeId) {
        self.act_locally(|machine| machine.bury(peer, Instant::now()));
    }

    fn renew(&self, credentials: Credentials) {
        self.machine.lock().renew(credentials);
    }

    fn recheck(&self) {
        self.act_locally(|machine| machine.forget_revoked(Now::read().wall));
    }

    fn newest_generation(&self) -> u64 {
        self.machine.lock().newest_own_generation()
    }

    async fn stopped(&self) -> GossipStopped {
        loop {
            let wakes_at = {
                let machine = self.machine.lock();
                match (machine.stop_reason(), machine.wakes_at()) {
                    (Some(why), _) => return why,
                    (None, wakes_at) => wakes_at,
                }
            };
            let Some(wakes_at) = wakes_at else { return GossipStopped::InOrder };
            tokio::select! {
                biased;
                // Check the timer first, because notifications may arrive very often.
                () = sleep_until(wakes_at) => drop(self.act(|machine| machine.tick(Instant::now()))),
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
