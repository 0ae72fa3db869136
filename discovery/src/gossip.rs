//! Implements [`Membership`] with the chitchat crate. No other module depends on that crate.
//!
//! ```text
//!            received             announce, greet
//!               |                        |
//!        wire: decode                    |
//!        filter: verify, remove          |
//!        wire: encode                    |
//!               | inbox (bounded)        |
//!    Driver: chitchat's socket, in chitchat's own task
//!               |                        |
//!            carrier                 directory
//! ```

mod driver;
mod filter;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod member;
mod news;
mod pace;
mod wire;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatMessage, Deserializable, FailureDetectorConfig, spawn_chitchat,
};
use parking_lot::Mutex;
use qmesh_transport::{Credentials, NodeId};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::Instant,
};

use self::{
    driver::{Driver, SingleSocketTransport, TRUSTED_SILENCE_DELAYS},
    filter::{Filter, FilterResult},
    member::{address_of, chitchat_id},
    news::{Relay, RelayQueue},
    pace::Pace,
    wire::Message,
};
use crate::{
    Carrier, Config, Directory, GossipStats, GossipStopped, Rejection,
    config::DIGEST_ENTRY_BYTES,
    membership::{Event, Membership},
    now::Now,
    record::Sealed,
    suspicions::Suspicions,
    tally::Tally,
};

/// Maximum peers to which a new record is pushed directly. Gossip reaches the rest within a few intervals.
const PUSH_PEERS_MAX: usize = 64;

/// How often to check whether all peers have our newest record.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The chitchat-based membership protocol.
pub(crate) struct Gossip {
    shared: Arc<Shared>,
    /// The current run of chitchat's loop; `None` before the start and after a stop.
    run: Mutex<Option<Run>>,
}

/// State that survives gossip restarts, shared by [`Gossip`] and its [`Driver`].
struct Shared {
    config: Config,
    /// The id of the local node.
    own: NodeId,
    mesh: String,
    carrier: Arc<dyn Carrier>,
    directory: Directory,
    /// Checks every received message before chitchat sees it.
    filter: Mutex<Filter>,
    /// Our newest record, signed and encoded. The driver passes it to chitchat only if the record belongs to
    /// the driver's own generation.
    announcement: Mutex<Option<Sealed>>,
    wake_driver: Notify,
    /// The peers whose session was lost, or whose process is known to have exited.
    suspicions: Mutex<Suspicions>,
    /// When data last arrived from each peer. An entry is removed once it is too old to prove that the peer
    /// is alive.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    /// Limits the rate at which this node starts exchanges.
    pace: Mutex<Pace>,
    /// New records that are waiting to be forwarded to the connected peers.
    relay_queue: Mutex<RelayQueue>,
    /// Wakes the driver to check which nodes are alive.
    recheck_alive: Notify,
    /// The counters of messages and rejections.
    tally: Tally,
}

/// One run of chitchat's loop. Each restart creates a new run with a higher generation.
struct Run {
    generation: u64,
    handle: ChitchatHandle,
    inbox: mpsc::Sender<QueuedMessage>,
}

/// A filtered message that is queued for chitchat.
struct QueuedMessage {
    from: NodeId,
    message: ChitchatMessage,
}

impl Gossip {
    pub(crate) fn new(
        config: Config,
        credentials: Credentials,
        carrier: Arc<dyn Carrier>,
        directory: Directory,
    ) -> Self {
        let shared = Shared {
            own: credentials.id(),
            mesh: credentials.mesh().to_owned(),
            carrier,
            directory,
            filter: Mutex::new(Filter::new(credentials, config.nodes_max)),
            announcement: Mutex::default(),
            wake_driver: Notify::new(),
            suspicions: Mutex::default(),
            heard: Mutex::default(),
            pace: Mutex::new(Pace::new(config.interval, Instant::now())),
            relay_queue: Mutex::default(),
            recheck_alive: Notify::new(),
            tally: Tally::default(),
            config,
        };
        Self { shared: Arc::new(shared), run: Mutex::default() }
    }

    /// Starts an exchange: a round of gossip in which both sides send the records that the other lacks.
    fn start_exchange(&self, peer: NodeId) {
        if let Some(run) = &*self.run.lock() {
            self.shared.pace.lock().exempt_once(peer);
            // This fails only if chitchat's loop has stopped. A restart contacts the peers again.
            let _ended = run.handle.gossip(address_of(peer));
        }
    }
}

#[async_trait]
impl Membership for Gossip {
    async fn start(&self, own: Sealed) {
        let generation = own.record.generation;
        self.shared.filter.lock().start_run(generation);
        self.shared.set_own_record(own);
        let (inbox, messages) = mpsc::channel(self.shared.config.inbox_messages_max);
        let (driver_sender, driver_receiver) = oneshot::channel();
        let socket = SingleSocketTransport::new(Arc::clone(&self.shared), driver_receiver);
        let spawned = spawn_chitchat(chitchat_config(&self.shared, generation), Vec::new(), &socket).await;
        let handle = spawned.expect("chitchat starts because opening our socket cannot fail");
        let driver = Driver::new(Arc::clone(&self.shared), generation, messages, handle.chitchat()).await;
        // chitchat's task can only be gone if the tokio runtime has shut down. `stopped` reports that case.
        let _gone = driver_sender.send(driver);
        let previous = self.run.lock().replace(Run { generation, handle, inbox });
        if let Some(previous) = previous {
            shut_down(previous).await;
        }
    }

    fn announce(&self, own: Sealed) {
        let push = Bytes::from(encode_record_push(&own));
        self.shared.set_own_record(own);
        for peer in self.shared.connected_peers().into_iter().take(PUSH_PEERS_MAX) {
            self.shared.send(peer, push.clone());
        }
    }

    async fn acknowledged(&self) {
        let peers = self.shared.connected_peers();
        // There are two cases in which this future never resolves, so that the caller's timeout ends the
        // wait. First, there are too many peers to push the record to all of them: polling them would cost
        // more than waiting. Second, this node knows peers but none appears alive: this node was probably
        // paused, and the peers may still need the record.
        if peers.len() > PUSH_PEERS_MAX || (peers.is_empty() && self.shared.knows_other_nodes()) {
            return std::future::pending().await;
        }
        let mut poll_at = Instant::now() + CHECK_INTERVAL;
        loop {
            // Check only the peers that are still known. Nodes that have since left or died do not need the
            // record.
            let outdated_peers = self.shared.peers_without_newest(&self.shared.known_peers() & &peers);
            if outdated_peers.is_empty() {
                return;
            }
            if poll_at <= Instant::now() {
                poll_at += self.shared.config.interval;
                outdated_peers.into_iter().for_each(|peer| self.start_exchange(peer));
            }
            // Sleep before the first exchange, because its request would replace the pushed record in the
            // carrier's queue.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn received(&self, from: NodeId, message: Bytes) {
        let tally = &self.shared.tally;
        tally.received(message.len());
        let filtered = match Message::decode(&message) {
            Ok(message) => self.shared.filter.lock().check_message(from, message, Now::read()),
            Err(rejection) => return self.shared.reject(from, rejection),
        };
        let FilterResult { message, records, rejected, unproven, own_heartbeat } = filtered;
        rejected.into_iter().for_each(|rejection| self.shared.reject(from, rejection));
        tally.unproven(unproven);
        if let Some(heartbeat) = own_heartbeat {
            tally.own_heartbeat_reported(heartbeat);
        }
        self.shared.suspicions.lock().heard(from);
        if !records.is_empty() {
            self.shared.pace.lock().record_change(Instant::now());
            self.shared.relay_queue.lock().enqueue(from, records.iter().map(|record| record.id));
            self.shared.directory.apply(Event::Records(records));
        }
        if self.shared.directory.snapshot().node(from).is_none() {
            self.shared.recheck_alive.notify_one();
        }
        let Some(message) = message else { return };
        match ChitchatMessage::deserialize(&mut &message.encode()[..]) {
            Ok(message) => {
                let run = self.run.lock();
                let is_full = run
                    .as_ref()
                    .is_some_and(|run| run.inbox.try_send(QueuedMessage { from, message }).is_err());
                if is_full {
                    tally.inbox_full();
                }
            }
            Err(_) => self.shared.reject(from, Rejection::Malformed),
        }
        // Wake the driver: the message may have revealed a newer generation of this node, or a new node that
        // can be admitted only after an eviction.
        self.shared.wake_driver.notify_one();
    }

    fn heard(&self, peer: NodeId, at: Instant) {
        self.shared.heard.lock().entry(peer).and_modify(|last| *last = at.max(*last)).or_insert(at);
        if self.shared.directory.snapshot().node(peer).is_none() {
            self.shared.recheck_alive.notify_one();
        }
    }

    /// Starts gossip with a peer whose session has just opened.
    fn greet(&self, peer: NodeId) {
        self.shared.suspicions.lock().clear(peer);
        self.start_exchange(peer);
    }

    fn suspect(&self, peer: NodeId) {
        if self.shared.directory.snapshot().node(peer).is_some() {
            let (now, ttl) = (Instant::now(), self.shared.stale_report_window());
            self.shared.suspicions.lock().suspect(peer, now, ttl);
            self.shared.pace.lock().record_change(now);
            self.shared.recheck_alive.notify_one();
        }
    }

    /// Does nothing when an idle session closes: chitchat picks its peers without regard to sessions, and the
    /// carrier redirects messages to a connected peer.
    fn part(&self, _peer: NodeId) {}

    /// Declares a peer dead because its process has exited.
    fn bury(&self, peer: NodeId) {
        if let Some(record) = self.shared.directory.snapshot().node(peer) {
            let ttl = self.shared.stale_report_window();
            self.shared.suspicions.lock().bury(peer, record.generation, Instant::now(), ttl);
            self.shared.recheck_alive.notify_one();
        }
    }

    fn renew(&self, credentials: Credentials) {
        self.shared.filter.lock().renew(credentials);
    }

    fn signed_record(&self, id: NodeId) -> Option<Arc<str>> {
        Some(self.shared.filter.lock().newest(id)?.text.as_str().into())
    }

    fn recheck(&self) {
        let revoked = self.shared.filter.lock().forget_revoked(Now::read().wall);
        if !revoked.is_empty() {
            self.shared.directory.apply(Event::Revoked(revoked));
        }
    }

    fn newest_generation(&self) -> u64 {
        self.shared.filter.lock().newest_own_generation()
    }

    /// Waits until the current run ends. `InOrder` means a graceful stop.
    async fn stopped(&self) -> GossipStopped {
        loop {
            let current =
                self.run.lock().as_ref().map(|run| (run.generation, run.handle.termination_watcher()));
            let Some((generation, ended)) = current else { return GossipStopped::InOrder };
            let outcome = ended.await;
            if self.run.lock().as_ref().is_some_and(|run| run.generation != generation) {
                continue;
            }
            let newest = self.newest_generation();
            return match outcome {
                Ok(()) => GossipStopped::InOrder,
                Err(_) if newest > generation => GossipStopped::Superseded { generation: newest },
                Err(_) => GossipStopped::Broken,
            };
        }
    }

    async fn stop(&self) {
        let run = self.run.lock().take();
        if let Some(run) = run {
            shut_down(run).await;
        }
    }

    fn stats(&self) -> GossipStats {
        let digest_nodes = self.shared.filter.lock().digest_nodes();
        GossipStats {
            digest_nodes,
            digest_bytes: 2 + digest_nodes * DIGEST_ENTRY_BYTES,
            ..self.shared.tally.stats()
        }
    }
}

/// Stops a run, whether or not it has already failed.
async fn shut_down(run: Run) {
    let _outcome = run.handle.shutdown().await;
}

/// Encodes our record as an `Ack` message, which chitchat accepts without a preceding request.
fn encode_record_push(own: &Sealed) -> Vec<u8> {
    Message::Ack { delta: vec![news::delta_of(&own.record, &own.text)] }.encode()
}

fn chitchat_config(shared: &Shared, generation: u64) -> ChitchatConfig {
    let config = &shared.config;
    ChitchatConfig {
        chitchat_id: chitchat_id(shared.own, generation),
        cluster_id: shared.mesh.clone(),
        gossip_interval: config.interval,
        listen_addr: address_of(shared.own),
        // Pass no seeds. chitchat accepts seeds only at startup, but ours change, so `greet` contacts them
        // instead.
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: config.phi_threshold,
            sampling_window_size: config.window,
            max_interval: config.gap_max,
            // Start from our own interval. With chitchat's default of 5 s, the failure of a newly joined node
            // would be detected far too late.
            initial_interval: config.interval,
            dead_node_grace_period: config.dead_grace,
        },
        // This value has no effect, because entries are never deleted.
        marked_for_deletion_grace_period: config.dead_grace,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

// === impl Shared ===

impl Shared {
    /// Sets our record, unless a newer one is already set.
    fn set_own_record(&self, own: Sealed) {
        let mut newest = self.announcement.lock();
        if newest.as_ref().is_none_or(|newest| newest.record.order() < own.record.order()) {
            *newest = Some(own);
            self.wake_driver.notify_one();
        }
    }

    /// The live peers, and the peers that have just sent us a message but whose records we do not
    /// have yet.
    fn known_peers(&self) -> BTreeSet<NodeId> {
        let snapshot = self.directory.snapshot();
        let living = snapshot.nodes().map(|record| record.id).filter(|id| *id != self.own);
        let heard_times = self.filter.lock().heard_directly_at();
        let is_recent =
            |(id, at): &(NodeId, Instant)| at.elapsed() < self.config.silence_min && !snapshot.has_left(*id);
        living.chain(heard_times.into_iter().filter(is_recent).map(|(id, _)| id)).collect()
    }

    /// The known peers with which there is a session.
    fn connected_peers(&self) -> BTreeSet<NodeId> {
        self.known_peers().into_iter().filter(|peer| self.carrier.reaches(*peer)).collect()
    }

    /// Forwards newly received records to the connected peers, once a batch is due. Does nothing if this node
    /// is connected to all known peers.
    fn relay_new_records(&self) {
        let now = Instant::now();
        let relay = self.relay_queue.lock().take(&self.filter.lock(), now);
        let Some(Relay { message, except }) = relay else { return };
        let (message, known) = (Bytes::from(message), self.known_peers());
        let (connected, unconnected): (Vec<_>, Vec<_>) =
            known.into_iter().partition(|peer| self.carrier.reaches(*peer));
        if unconnected.is_empty() {
            return;
        }
        for peer in connected.into_iter().filter(|peer| Some(*peer) != except) {
            self.send(peer, message.clone());
        }
    }

    /// The minimum silence before a node is declared dead: the configured minimum, plus `delays` times the
    /// [extra delay](Self::extra_delay) that a large mesh adds between exchanges.
    fn silence_min(&self, delays: u32) -> Duration {
        self.config.silence_min + self.extra_delay() * delays
    }

    /// How long chitchat may consider a stopped node alive.
    fn stale_report_window(&self) -> Duration {
        self.config.stale_report_window() + self.extra_delay() * TRUSTED_SILENCE_DELAYS
    }

    fn extra_delay(&self) -> Duration {
        let nodes = self.filter.lock().digest_nodes();
        self.pace.lock().extra_delay(nodes)
    }

    /// Whether the rate limit allows an exchange with a peer now.
    fn may_start_exchange(&self, peer: NodeId) -> bool {
        let nodes = self.filter.lock().digest_nodes();
        self.pace.lock().may_start_exchange(peer, nodes, Instant::now())
    }

    /// Whether this node knows another node, alive or dead, that has not left the mesh.
    fn knows_other_nodes(&self) -> bool {
        let snapshot = self.directory.snapshot();
        self.filter.lock().ids().any(|id| !snapshot.has_left(id))
    }

    /// The peers that have not yet acknowledged our newest record.
    fn peers_without_newest(&self, peers: BTreeSet<NodeId>) -> Vec<NodeId> {
        let newest = self.announcement.lock().as_ref().map_or(0, |own| own.record.version);
        let filter = self.filter.lock();
        peers.into_iter().filter(|peer| filter.version_acked_by(*peer) < newest).collect()
    }

    fn reject(&self, from: NodeId, reason: Rejection) {
        self.tally.reject(reason);
        self.carrier.rejected(from, reason);
    }

    fn send(&self, to: NodeId, message: Bytes) {
        self.tally.sent(message.len());
        self.carrier.send(to, message);
    }

    fn send_to_any(&self, preferred: NodeId, message: Bytes) {
        self.tally.sent(message.len());
        self.carrier.send_to_any(preferred, message);
    }
}

#[cfg(test)]
mod tests;
