//! Spreads the records, and detects which nodes are alive. No other module depends on the chitchat crate.
//!
//! chitchat reconciles the records. It does not schedule exchanges or detect failures, because its timer
//! costs CPU time in proportion to the size of the mesh. `pace` and `detector` do that instead.
//!
//! ```text
//!                 received                       announce, greet
//!            |                 |                        |
//!      liveness: decode   wire: decode                  |
//!            |            filter: verify, remove        |
//!        detector         wire: encode                  |
//!            |                 | inbox (bounded)        |
//!         Driver: chitchat's socket, in chitchat's own task
//!                 |                        |
//!              carrier                 directory
//! ```

mod detector;
mod driver;
mod filter;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod liveness;
mod member;
mod news;
mod pace;
mod wire;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatMessage, Deserializable, FailureDetectorConfig, spawn_chitchat,
};
use parking_lot::Mutex;
use qmesh_transport::{Credentials, NodeId, panic_message};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    task::JoinError,
    time::Instant,
};

use self::{
    detector::Detector,
    driver::{Driver, SingleSocketTransport},
    filter::{Filter, FilterResult},
    liveness::Liveness,
    member::{address_of, chitchat_id},
    news::{Audience, FORWARDED_RECORDS_MAX, RelayQueue},
    wire::Message,
};
use crate::{
    Carrier, Config, Directory, GossipStats, NodeRecord, NodeState, Rejection, config::DIGEST_ENTRY_BYTES,
    directory::Event, neighbours, now::Now, record::Sealed, tally::Tally,
};

/// Maximum peers to which a new record is pushed directly. Gossip reaches the rest within a few intervals.
const PUSH_PEERS_MAX: usize = 64;

/// How often to check whether all peers have our newest record.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The period of chitchat's own timer, which is therefore effectively off.
const CHITCHAT_TICK: Duration = Duration::from_hours(24 * 365);

/// The reason that gossip stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GossipStopped {
    /// Gossip stopped gracefully, because the node left the mesh.
    #[error("gossip stopped because the node left the mesh")]
    InOrder,
    /// The gossip loop panicked or was aborted. The directory stays as it is until a restart, which
    /// is safe.
    #[error("the gossip loop failed")]
    Broken,
    /// Another node reported a higher generation of this node, because the clock went back. A restart picks a
    /// generation above it, and needs no backoff.
    #[error("a peer reported a newer generation of this node ({generation})")]
    Superseded {
        /// The reported generation.
        generation: u64,
    },
}

/// A node's gossip. It lives as long as its node, and may stop and start again; each such run has a higher
/// generation.
pub(crate) struct Gossip {
    shared: Arc<Shared>,
    /// The current run of chitchat's loop; `None` before the start and after a stop.
    run: Mutex<Option<Run>>,
    /// The message of the panic that ended the previous run.
    panic: Mutex<Option<String>>,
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
    /// The nodes whose verified records the driver has yet to store in chitchat. chitchat itself ignores a
    /// pushed record of a node that it has not seen in a digest, and could then not pass it on.
    unsynced: Mutex<BTreeSet<NodeId>>,
    /// The peers with which the driver has yet to start an exchange.
    exchanges: Mutex<BTreeSet<NodeId>>,
    wake_driver: Notify,
    /// Decides which nodes are alive. Inputs only change its state, and the driver sends its messages.
    detector: Mutex<Detector>,
    /// New records that are waiting to be forwarded to the connected peers.
    relay_queue: Mutex<RelayQueue>,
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
    /// Whether the message had enough new records to be truncated. The peer may then have more.
    may_be_truncated: bool,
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
            detector: Mutex::new(Detector::new(credentials.id(), &config, Instant::now())),
            filter: Mutex::new(Filter::new(credentials, config.nodes_max)),
            announcement: Mutex::default(),
            unsynced: Mutex::default(),
            exchanges: Mutex::default(),
            wake_driver: Notify::new(),
            relay_queue: Mutex::default(),
            tally: Tally::default(),
            config,
        };
        Self { shared: Arc::new(shared), run: Mutex::default(), panic: Mutex::default() }
    }

    /// Starts gossip with our own record, and stops the previous run.
    pub(crate) async fn start(&self, own: Sealed) {
        let generation = own.record.generation;
        self.shared.filter.lock().start_run(generation);
        self.shared.detector.lock().start_run(generation);
        self.shared.set_own_record(own);
        let (inbox, messages) = mpsc::channel(self.shared.config.inbox_messages_max);
        let (driver_sender, driver_receiver) = oneshot::channel();
        let socket = SingleSocketTransport::new(Arc::clone(&self.shared), driver_receiver, inbox.downgrade());
        let spawned = spawn_chitchat(chitchat_config(&self.shared, generation), Vec::new(), &socket).await;
        let handle = spawned.expect("chitchat starts because opening our socket cannot fail");
        let driver = Driver::new(Arc::clone(&self.shared), generation, messages, handle.chitchat());
        let previous = self.run.lock().replace(Run { generation, handle, inbox });
        if let Some(previous) = previous {
            let panic = shut_down(previous).await;
            *self.panic.lock() = panic;
        }
        // Start the driver only now, so that the previous one takes none of its work.
        self.shared.resync_records();
        // chitchat's task can only be gone if the tokio runtime has shut down. `stopped` reports that case.
        let _gone = driver_sender.send(driver);
    }

    /// Replaces our own record, and sends it to the live peers.
    pub(crate) fn announce(&self, own: Sealed) {
        let push = Bytes::from(encode_record_push(&own));
        self.shared.set_own_record(own);
        for peer in self.shared.connected_peers().into_iter().take(PUSH_PEERS_MAX) {
            self.shared.send(peer, push.clone());
        }
    }

    /// Resolves once all live peers have acknowledged our newest record. This may never happen, so callers
    /// use a timeout.
    pub(crate) async fn acknowledged(&self) {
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
                outdated_peers.into_iter().for_each(|peer| self.shared.request_exchange(peer));
            }
            // Sleep before the first exchange, because its request would replace the pushed record in the
            // carrier's queue.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Handles a message from an authenticated peer. Never blocks: messages are dropped when the queue is full.
    pub(crate) fn received(&self, from: NodeId, message: Bytes) {
        self.shared.tally.received(message.len());
        let handled = if Liveness::has_header(&message) {
            Liveness::decode(&message).map(|message| self.received_liveness(from, message))
        } else {
            Message::decode(&message).map(|message| self.received_chitchat(from, message))
        };
        if let Err(rejection) = handled {
            self.shared.reject(from, rejection);
        }
    }

    /// Does not wake the driver for a live peer, because this call is frequent and only postpones deadlines.
    pub(crate) fn heard(&self, peer: NodeId, at: Instant) {
        self.shared.detect(|detector| detector.heard(peer, at, Instant::now()));
    }

    /// Starts gossip with a peer whose session has just opened.
    pub(crate) fn greet(&self, peer: NodeId) {
        self.shared.notify_detector(|detector, now| detector.greet(peer, now));
        self.shared.request_exchange(peer);
    }

    pub(crate) fn suspect(&self, peer: NodeId) {
        self.shared.notify_detector(|detector, now| detector.suspect(peer, now));
    }

    pub(crate) fn expect_nodes(&self, count: usize) {
        self.shared.notify_detector(|detector, now| detector.expect_nodes(count, now));
    }

    /// Declares a peer dead because its process has exited.
    pub(crate) fn bury(&self, peer: NodeId) {
        self.shared.notify_detector(|detector, now| detector.bury(peer, now));
    }

    pub(crate) fn renew(&self, credentials: Credentials) {
        self.shared.filter.lock().renew(credentials);
    }

    /// The newest record of another node, in its signed form.
    pub(crate) fn signed_record(&self, id: NodeId) -> Option<Arc<str>> {
        Some(self.shared.filter.lock().newest(id)?.text.as_str().into())
    }

    /// Checks the known records again, after certificates were revoked.
    pub(crate) fn recheck(&self) {
        let revoked = self.shared.filter.lock().forget_revoked(Now::read().wall);
        if !revoked.is_empty() {
            self.shared.directory.apply(Event::Revoked(revoked.clone()));
            self.shared.notify_detector(|detector, _| revoked.into_iter().for_each(|id| detector.remove(id)));
        }
    }

    /// The newest generation of this node that the mesh remembers from earlier runs; 0 if none.
    pub(crate) fn newest_generation(&self) -> u64 {
        self.shared.filter.lock().newest_own_generation()
    }

    /// Waits until the current run ends. `InOrder` means a graceful stop.
    pub(crate) async fn stopped(&self) -> GossipStopped {
        loop {
            let current =
                self.run.lock().as_ref().map(|run| (run.generation, run.handle.termination_watcher()));
            let Some((generation, ended)) = current else { return GossipStopped::InOrder };
            let outcome = ended.await;
            if self.run.lock().as_ref().is_none_or(|run| run.generation != generation) {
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

    pub(crate) fn take_panic(&self) -> Option<String> {
        self.panic.lock().take()
    }

    pub(crate) async fn stop(&self) {
        let run = self.run.lock().take();
        if let Some(run) = run {
            shut_down(run).await;
        }
    }

    /// Closes the inbox, which ends chitchat's task.
    pub(crate) fn abort(&self) {
        let run = self.run.lock().take();
        drop(run);
    }

    pub(crate) fn stats(&self) -> GossipStats {
        let digest_nodes = self.shared.filter.lock().digest_nodes();
        let roll_calls = self.shared.detector.lock().roll_calls();
        GossipStats {
            roll_calls,
            digest_nodes,
            digest_bytes: 2 + digest_nodes * DIGEST_ENTRY_BYTES,
            ..self.shared.tally.stats()
        }
    }

    fn received_liveness(&self, from: NodeId, message: Liveness) {
        self.shared.filter.lock().readmit(message.alive.iter().chain(&message.present).chain([&from]));
        self.shared.notify_detector(|detector, now| detector.received(from, message, now));
    }

    fn received_chitchat(&self, from: NodeId, message: Message) {
        let (shared, tally) = (&*self.shared, &self.shared.tally);
        let filtered = shared.filter.lock().check_message(from, message, Now::read());
        let FilterResult { message, records, rejected, unproven, own_heartbeat } = filtered;
        rejected.into_iter().for_each(|rejection| shared.reject(from, rejection));
        tally.unproven(unproven);
        if let Some(heartbeat) = own_heartbeat {
            tally.own_heartbeat_reported(heartbeat);
        }
        let may_be_truncated = records.len() > FORWARDED_RECORDS_MAX;
        if !records.is_empty() {
            shared.add_records(from, records);
        }
        match message.map(|message| ChitchatMessage::deserialize(&mut &message.encode()[..])) {
            Some(Ok(message)) => {
                let queued = QueuedMessage { from, message, may_be_truncated };
                if self.run.lock().as_ref().is_some_and(|run| run.inbox.try_send(queued).is_err()) {
                    tally.inbox_full();
                }
            }
            Some(Err(_)) => shared.reject(from, Rejection::Malformed),
            None => {}
        }
        // This also wakes the driver: the message may have revealed a newer generation of this node, or a new
        // node that can be admitted only after an eviction.
        shared.notify_detector(|detector, now| detector.received_digest(from, now));
    }
}

/// Stops a run, whether or not it has already failed.
/// Returns the message of the panic that has ended the run, if any.
async fn shut_down(run: Run) -> Option<String> {
    drop(run.inbox);
    let failure = run.handle.shutdown().await.err()?;
    let payload = failure.downcast::<JoinError>().ok()?.try_into_panic().ok()?;
    Some(panic_message(&*payload).to_owned())
}

/// Encodes our record as an `Ack` message, which chitchat accepts without a preceding request.
pub(crate) fn encode_record_push(own: &Sealed) -> Vec<u8> {
    Message::Ack { delta: vec![news::delta_of(&own.record, &own.text)] }.encode()
}

fn chitchat_config(shared: &Shared, generation: u64) -> ChitchatConfig {
    let config = &shared.config;
    ChitchatConfig {
        chitchat_id: chitchat_id(shared.own, generation),
        cluster_id: shared.mesh.clone(),
        gossip_interval: CHITCHAT_TICK,
        listen_addr: address_of(shared.own),
        // Pass no seeds. chitchat accepts seeds only at startup, but ours change, so `greet` contacts them
        // instead.
        seed_nodes: Vec::new(),
        // chitchat's verdicts are not used, and it must never drop a node by itself.
        failure_detector_config: FailureDetectorConfig {
            sampling_window_size: 1,
            dead_node_grace_period: CHITCHAT_TICK * 100,
            ..FailureDetectorConfig::default()
        },
        // This value has no effect, because entries are never deleted.
        marked_for_deletion_grace_period: config.dead_grace,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

// === impl Shared ===

impl Shared {
    /// Requests an exchange: a round of gossip in which both sides send the records that the other lacks.
    fn request_exchange(&self, peer: NodeId) {
        self.exchanges.lock().insert(peer);
        self.wake_driver.notify_one();
    }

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

    /// Forwards newly received records to the connected peers, once a batch is due. If this node is connected
    /// to all known peers, forwards them to its neighbours only.
    fn relay_new_records(&self) {
        let now = Instant::now();
        let relay = self.relay_queue.lock().take(&self.filter.lock(), now);
        let Some(relay) = relay else { return };
        let (connected, unconnected): (Vec<_>, Vec<_>) =
            self.known_peers().into_iter().partition(|peer| self.carrier.reaches(*peer));
        let neighbours = neighbours(self.own, connected.iter().copied());
        for peer in if unconnected.is_empty() { &neighbours } else { &connected }.iter().copied() {
            let group = if neighbours.contains(&peer) { Audience::Neighbours } else { Audience::Connected };
            if let Some(message) = relay.message_for(peer, group) {
                self.send(peer, message.into());
            }
        }
    }

    /// Passes new records to the directory and the failure detector, and queues them for forwarding.
    fn add_records(&self, from: NodeId, records: Vec<Arc<NodeRecord>>) {
        // A new node becomes visible only with a list of live nodes, which is sent to neighbours.
        // Its record takes the same path, since nodes have many sessions while a mesh grows.
        let snapshot = self.directory.snapshot();
        let is_visible = |id| id == from || snapshot.node(id).is_some();
        let audience = |id| if is_visible(id) { Audience::Connected } else { Audience::Neighbours };
        self.relay_queue.lock().enqueue(from, records.iter().map(|record| (record.id, audience(record.id))));
        self.unsynced.lock().extend(records.iter().map(|record| record.id));
        self.directory.apply(Event::Records(records.clone()));
        self.detect(|detector| {
            // Use the newest records, in case another thread has just verified later ones.
            let filter = self.filter.lock();
            for newest in records.iter().filter_map(|record| filter.newest(record.id)) {
                let (id, generation) = (newest.record.id, newest.record.generation);
                if newest.record.state == NodeState::Gone {
                    detector.remove(id);
                } else {
                    detector.register(id, generation, Instant::now());
                }
            }
        });
    }

    /// Schedules all records for a new instance of chitchat.
    fn resync_records(&self) {
        let ids: Vec<_> = self.filter.lock().ids().collect();
        self.unsynced.lock().extend(ids);
    }

    /// Runs one step of the failure detector, and passes a change of the live nodes to the directory.
    fn detect<T>(&self, step: impl FnOnce(&mut Detector) -> T) -> T {
        let mut detector = self.detector.lock();
        let result = step(&mut detector);
        // Apply the change under the lock, because another thread may have a later one.
        if let Some(alive) = detector.take_change() {
            self.directory.apply(Event::Alive(alive));
            self.wake_driver.notify_one();
        }
        result
    }

    /// Passes an input to the failure detector, and wakes the driver to send the resulting messages.
    fn notify_detector(&self, input: impl FnOnce(&mut Detector, Instant)) {
        self.detect(|detector| input(detector, Instant::now()));
        self.wake_driver.notify_one();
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
