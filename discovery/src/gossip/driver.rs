//! The driver synchronizes our state with chitchat's. It runs in chitchat's own task, by acting as its
//! socket.
//!
//! chitchat polls its socket whenever it is idle. The driver reads and writes chitchat's state during that
//! poll, so no other task locks that state, and no additional task is needed.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::SocketAddr,
    sync::Arc,
};

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    Chitchat, ChitchatId, ChitchatMessage, Deserializable, Heartbeat, NodeState, Serializable,
    transport::{Socket, Transport},
};
use parking_lot::Mutex;
use qmesh_transport::NodeId;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use super::{
    QueuedMessage, Shared, chitchat_config,
    filter::{Eviction, KEY, SilenceLimits},
    member::{address_of, node_of, run_of},
};
use crate::{GossipStopped, config::MESSAGE_BYTES_MAX, membership::Event};

/// The number of intervals between checks for nodes that chitchat has dropped.
const CLEANING_INTERVALS: u32 = 5;

/// The extra silence allowed for a suspected node, as a multiple of `Pace::extra_delay` (the delay that a
/// large mesh adds between gossip exchanges). Almost every live node is heard from within this time.
const SUSPECT_SILENCE_DELAYS: u32 = 5;
/// The extra silence allowed for a node that is not suspected, in the same unit as `SUSPECT_SILENCE_DELAYS`.
/// It is large because heartbeats travel several hops, and false positives must be rare across all pairs of
/// nodes in a large mesh.
pub(super) const TRUSTED_SILENCE_DELAYS: u32 = 30;

/// Updates chitchat and the directory while chitchat waits for its next message.
pub(super) struct Driver {
    /// The state shared with `Gossip`, including the message filter and the exchange rate limiter (`pace`).
    shared: Arc<Shared>,
    generation: u64,
    inbox: mpsc::Receiver<QueuedMessage>,
    chitchat: Arc<tokio::sync::Mutex<Chitchat>>,
    /// Signals changes in the set of nodes that chitchat considers alive.
    liveness: watch::Receiver<BTreeMap<ChitchatId, NodeState>>,
    /// The version of our record that was last given to chitchat.
    applied_version: u64,
    /// The live nodes that were last reported to the directory.
    alive: BTreeSet<NodeId>,
    /// The end of the startup grace period, during which no silent node is declared dead.
    grace_until: Instant,
    /// When the driver last ran. chitchat polls it in every interval, so a longer gap means that this node
    /// was paused.
    ran_at: Instant,
    /// The latest time for the next check of which nodes are alive.
    check_at: Instant,
    /// When to next remove from the filter the nodes that chitchat has dropped.
    clean_at: Instant,
    /// The earliest time for the next eviction.
    evict_at: Instant,
}

impl Driver {
    /// Creates the driver for the gossip run with this `generation`, before that run starts.
    pub(super) async fn new(
        shared: Arc<Shared>,
        generation: u64,
        inbox: mpsc::Receiver<QueuedMessage>,
        chitchat: Arc<tokio::sync::Mutex<Chitchat>>,
    ) -> Self {
        let now = Instant::now();
        let liveness = chitchat.lock().await.live_nodes_watcher();
        Self {
            generation,
            inbox,
            liveness,
            chitchat,
            applied_version: 0,
            alive: shared.directory.snapshot().nodes().map(|record| record.id).collect(),
            grace_until: now + shared.config.silence() * 2,
            ran_at: now,
            check_at: now,
            clean_at: now,
            evict_at: now,
            shared,
        }
    }

    /// Waits for the next message for chitchat, while doing all other work that must run in chitchat's task.
    ///
    /// # Cancel safety
    /// chitchat drops this future at each of its ticks. The next call resumes the work.
    async fn next(&mut self) -> Result<QueuedMessage, GossipStopped> {
        loop {
            self.compensate_for_pause();
            self.update_chitchat().await;
            self.check_not_superseded()?;
            if self.evict_at <= Instant::now() && self.shared.filter.lock().needs_eviction() {
                self.evict().await;
            }
            if self.check_at <= Instant::now() {
                self.check_alive().await;
            }
            self.shared.relay_new_records();
            let relay_at = self.shared.relay_queue.lock().due_at(Instant::now());
            tokio::select! {
                Some(received) = self.inbox.recv() => return Ok(received),
                () = self.shared.wake_driver.notified() => {}
                () = self.shared.recheck_alive.notified() => self.check_at = Instant::now(),
                Ok(()) = self.liveness.changed() => self.check_at = Instant::now(),
                () = sleep_until(relay_at.map_or(self.check_at, |at| at.min(self.check_at))) => {}
            }
        }
    }

    /// Compensates for a pause of this node, during which the silence of other nodes means nothing. No node
    /// is declared dead for as long as the pause lasted, capped at the startup grace period. In a large mesh,
    /// the node also gossips faster and waits for a few more exchanges.
    fn compensate_for_pause(&mut self) {
        let (now, config) = (Instant::now(), &self.shared.config);
        let paused_for = (now - std::mem::replace(&mut self.ran_at, now)).saturating_sub(config.interval);
        if paused_for > config.interval {
            let grace = paused_for.min(config.silence() * 2)
                + paused_for.min(self.shared.extra_delay() * SUSPECT_SILENCE_DELAYS);
            self.grace_until = self.grace_until.max(now + grace);
            self.shared.pace.lock().record_change(now);
        }
    }

    /// Updates chitchat with our newest record, and with a heartbeat above any that others reported
    /// for us.
    async fn update_chitchat(&mut self) {
        let shared = &self.shared;
        let newest = shared.announcement.lock().clone();
        let newest = newest.filter(|own| {
            own.record.generation == self.generation && own.record.version > self.applied_version
        });
        if newest.is_none() && !shared.tally.is_own_heartbeat_reported() {
            return;
        }
        let mut chitchat = self.chitchat.lock().await;
        let own = chitchat.self_node_state();
        if let Some(sealed) = newest {
            // Set the version explicitly. chitchat increments it by one, but ours may have skipped some
            // numbers.
            own.set_max_version(sealed.record.version - 1);
            own.set(KEY, &sealed.text);
            self.applied_version = sealed.record.version;
        }
        let reported = shared.tally.take_reported_heartbeat();
        if reported > own.heartbeat().into() {
            own.try_set_heartbeat(heartbeat(reported.saturating_add(1)));
            shared.tally.heartbeat_overtaken();
        }
    }

    /// Evicts dead nodes to free capacity. chitchat cannot drop a node early, so this replaces chitchat's
    /// state with a new instance that has only the remaining nodes. The message filter (`Shared::filter`)
    /// tracks when each node was last heard from, so the set of live nodes is unaffected.
    async fn evict(&mut self) {
        let now = Instant::now();
        let config = &self.shared.config;
        self.evict_at = now + config.interval * CLEANING_INTERVALS;
        let silence = config.silence().max(config.silence_min) * 2;
        let limits = SilenceLimits { silence, retention: config.dead_grace / 2 };
        // Lock chitchat before evicting from the filter: this future may be dropped while it waits for the
        // lock, and the filter and chitchat must drop the same nodes.
        let mut chitchat = self.chitchat.lock().await;
        let Some(Eviction { remaining_runs, evicted_nodes }) = self.shared.filter.lock().evict(limits, now)
        else {
            return;
        };
        // Discard queued messages, because they may contain evicted nodes. Gossip tolerates the loss.
        while self.inbox.try_recv().is_ok() {}
        let (_, seeds) = watch::channel(HashSet::new());
        let mut next = Chitchat::with_chitchat_id_and_seeds(
            chitchat_config(&self.shared, self.generation),
            seeds,
            Vec::new(),
        );
        next.self_node_state().try_set_heartbeat(chitchat.self_node_state().heartbeat());
        for (member, state) in chitchat.node_states() {
            let is_remaining = run_of(member).is_some_and(|run| remaining_runs.contains(&run));
            // Skip nodes without a record, which have no state to copy.
            if is_remaining && state.max_version() > 0 {
                let entries = state.key_values_including_deleted();
                let entries = entries.map(|(key, value)| (key.to_owned(), value.clone()));
                next.reset_node_state_if_update(
                    member,
                    entries,
                    state.max_version(),
                    state.last_gc_version(),
                );
            }
        }
        self.liveness = next.live_nodes_watcher();
        // The new instance also needs our own record.
        self.applied_version = 0;
        // Restart the grace period, because the new instance has not heard from any node yet.
        self.grace_until = now + config.silence() * 2;
        *chitchat = next;
        drop(chitchat);
        self.shared.directory.apply(Event::Forgotten(evicted_nodes));
        self.update_chitchat().await;
    }

    fn check_not_superseded(&self) -> Result<(), GossipStopped> {
        let newest = self.shared.filter.lock().newest_own_generation();
        if newest > self.generation { Err(GossipStopped::Superseded { generation: newest }) } else { Ok(()) }
    }

    /// Reports the live nodes to the directory, and periodically removes the nodes that chitchat has dropped.
    async fn check_alive(&mut self) {
        let now = Instant::now();
        let chitchat = Arc::clone(&self.chitchat);
        let chitchat = chitchat.lock().await;
        self.check_at = now + self.shared.config.interval * CLEANING_INTERVALS;
        self.report_alive(now, &chitchat);
        if self.clean_at <= now {
            self.clean_at = now + self.shared.config.interval * CLEANING_INTERVALS;
            self.remove_dropped_nodes(&chitchat);
        }
    }

    /// Computes the set of live nodes and reports it to the directory. Starts from chitchat's set, and
    /// corrects it with evidence from messages and sessions.
    fn report_alive(&mut self, now: Instant, chitchat: &Chitchat) {
        let live = chitchat.live_nodes().filter_map(|member| node_of(member.gossip_advertise_addr));
        let mut alive: BTreeSet<_> = live.collect();
        let silence_min = self.shared.silence_min(SUSPECT_SILENCE_DELAYS);
        let trusted_silence = self.shared.silence_min(TRUSTED_SILENCE_DELAYS);
        let heard_times = self.shared.filter.lock().heard_at();
        // Add nodes that have just sent us a message. chitchat would first require several heartbeats, some
        // intervals apart.
        for (id, at) in self.shared.filter.lock().heard_directly_at() {
            let dies_at = at + silence_min;
            if dies_at > now && alive.insert(id) {
                self.check_at = self.check_at.min(dies_at);
            }
        }
        let grace_until = self.grace_until;
        let suspicions = self.shared.suspicions.lock();
        let silence =
            |id: &NodeId| if suspicions.is_suspected(*id, now) { silence_min } else { trusted_silence };
        let dies_at = |id: &NodeId| heard_times.get(id).map(|at| (*at + silence(id)).max(grace_until));
        // Remove suspected nodes after a short silence. chitchat is slow to detect the failure of a node
        // whose first heartbeats were far apart.
        alive.retain(|id| {
            let Some(dies_at) = dies_at(id).filter(|_| suspicions.is_suspected(*id, now)) else {
                return true;
            };
            let recheck_at = if dies_at > now { dies_at } else { now + self.shared.config.interval };
            self.check_at = self.check_at.min(recheck_at);
            dies_at > now
        });
        // Keep nodes alive until the minimum silence has passed. In a small mesh, heartbeats are so frequent
        // that chitchat would mistake a short pause of a busy machine for a failure.
        for id in &self.alive {
            let dies_at = dies_at(id).unwrap_or(grace_until);
            if !alive.contains(id) && dies_at > now {
                alive.insert(*id);
                self.check_at = self.check_at.min(dies_at);
            }
        }
        // Add peers that have recently sent us any data, regardless of their heartbeats.
        self.shared.heard.lock().retain(|id, at| {
            let dies_at = *at + silence_min;
            if dies_at > now && alive.insert(*id) {
                self.check_at = self.check_at.min(dies_at);
            }
            dies_at > now
        });
        // Remove the "buried" nodes, whose processes are known to have exited.
        let filter = self.shared.filter.lock();
        let generation = |id: &NodeId| filter.newest(*id).map(|newest| newest.record.generation);
        alive
            .retain(|id| generation(id).is_none_or(|generation| !suspicions.is_buried(*id, generation, now)));
        // Gossip faster while a node is suspected. At the idle rate, a live suspect would often go unheard
        // for long enough to be declared dead.
        let has_suspect = alive.iter().any(|id| suspicions.is_suspected(*id, now));
        drop((suspicions, filter));
        if has_suspect || self.alive != alive {
            self.shared.pace.lock().record_change(now);
        }
        self.alive.clone_from(&alive);
        self.shared.directory.apply(Event::Alive(alive));
    }

    fn remove_dropped_nodes(&self, chitchat: &Chitchat) {
        let dropped: BTreeSet<_> = chitchat.scheduled_for_deletion_nodes().collect();
        let remaining = chitchat.node_states().keys().filter(|member| !dropped.contains(member));
        let remaining = remaining.filter_map(run_of);
        let forgotten = self.shared.filter.lock().forget_all_but(&remaining.collect());
        self.shared.directory.apply(Event::Forgotten(forgotten));
    }
}

/// The socket that chitchat polls, which runs the driver. The driver arrives later through `pending_driver`,
/// because chitchat opens its socket before it creates the state that the driver needs.
struct DriverSocket {
    shared: Arc<Shared>,
    pending_driver: oneshot::Receiver<Driver>,
    driver: Option<Driver>,
}

/// A transport that opens exactly one socket.
pub(super) struct SingleSocketTransport(Mutex<Option<DriverSocket>>);

impl SingleSocketTransport {
    /// Creates the transport. Its socket receives the driver through `pending_driver`.
    pub(super) const fn new(shared: Arc<Shared>, pending_driver: oneshot::Receiver<Driver>) -> Self {
        Self(Mutex::new(Some(DriverSocket { shared, pending_driver, driver: None })))
    }
}

#[async_trait]
impl Transport for SingleSocketTransport {
    async fn open(&self, _synthetic: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.0.lock().take().context("the socket is already open")?;
        Ok(Box::new(socket))
    }
}

#[async_trait]
impl Socket for DriverSocket {
    /// Never returns an error, because that would end chitchat's loop.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let Some(to) = node_of(to) else { return Ok(()) };
        let starts_exchange = matches!(message, ChitchatMessage::Syn { .. });
        if starts_exchange && !self.shared.may_start_exchange(to) {
            return Ok(());
        }
        let message = message.serialize_to_vec();
        debug_assert!(message.len() <= MESSAGE_BYTES_MAX, "the node limit also limits the message size");
        if starts_exchange {
            self.shared.send_to_any(to, Bytes::from(message));
        } else {
            self.shared.send(to, Bytes::from(message));
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let driver = match &mut self.driver {
            Some(driver) => driver,
            none => {
                none.insert((&mut self.pending_driver).await.context("gossip was abandoned during startup")?)
            }
        };
        let QueuedMessage { from, message } = driver.next().await?;
        Ok((address_of(from), message))
    }
}

/// Creates a heartbeat by decoding it, since chitchat has no public constructor for one.
fn heartbeat(count: u64) -> Heartbeat {
    Heartbeat::deserialize(&mut &count.to_le_bytes()[..]).expect("any eight bytes decode as a heartbeat")
}
