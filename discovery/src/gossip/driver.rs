//! The driver synchronizes our state with chitchat's. It runs in chitchat's own task, by acting as its
//! socket.
//!
//! chitchat polls its socket whenever it is idle. The driver reads and writes chitchat's state during that
//! poll, so no other task locks that state, and no additional task is needed.

use std::{collections::HashSet, future::poll_fn, net::SocketAddr, pin::pin, sync::Arc, task::Poll};

use anyhow::Context as _;
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    Chitchat, ChitchatId, ChitchatMessage, DeletionStatus, Deserializable, Heartbeat, NodeState,
    Serializable, VersionedValue,
    transport::{Socket, Transport},
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::yield_now,
    time::{Instant, sleep_until},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    QueuedMessage, Shared, chitchat_config,
    detector::{Context, Detector, Effects},
    filter::{KEY, SilenceLimits, VerifiedRecord},
    member::{address_of, chitchat_id, node_of},
    pace,
    wire::{DigestEntry, MemberId, Message},
};
use crate::{GossipStopped, Snapshot, config::MESSAGE_BYTES_MAX, directory::Event};

/// The minimum number of intervals between two checks for expired nodes, and between two evictions.
const CLEANING_INTERVALS: u32 = 5;

/// Runs the failure detector and updates chitchat, while chitchat waits for its next message.
pub(super) struct Driver {
    shared: Arc<Shared>,
    generation: u64,
    inbox: mpsc::Receiver<QueuedMessage>,
    chitchat: Arc<tokio::sync::Mutex<Chitchat>>,
    /// The version of our record that was last given to chitchat.
    applied_version: u64,
    /// The hash of the directory, and the version of the directory that it belongs to.
    view: u64,
    view_version: Option<u64>,
    /// The time of the last periodic exchange.
    exchanged_at: Instant,
    /// The hash that selected the peer of the last periodic exchange.
    pick: u64,
    /// The earliest time for the next check for expired nodes.
    clean_at: Instant,
    /// The earliest time for the next eviction.
    evict_at: Instant,
}

impl Driver {
    /// Creates the driver for a run of gossip.
    pub(super) fn new(
        shared: Arc<Shared>,
        generation: u64,
        inbox: mpsc::Receiver<QueuedMessage>,
        chitchat: Arc<tokio::sync::Mutex<Chitchat>>,
    ) -> Self {
        let now = Instant::now();
        Self {
            shared,
            generation,
            inbox,
            chitchat,
            applied_version: 0,
            view: 0,
            view_version: None,
            exchanged_at: now,
            pick: generation,
            clean_at: now,
            evict_at: now,
        }
    }

    /// Waits for the next message for chitchat, while doing all other work that must run in chitchat's task.
    ///
    /// # Cancel safety
    /// chitchat drops this future when its timer ticks. The next call resumes the work.
    async fn next(&mut self) -> Result<QueuedMessage, GossipStopped> {
        loop {
            self.update_chitchat().await;
            self.check_not_superseded()?;
            if self.needs_eviction() {
                self.evict().await;
            }
            self.shared.relay_new_records();
            let wakes_at = self.poll_detector().min(self.exchange_periodically());
            self.start_exchanges().await;
            let relay_at = self.shared.relay_queue.lock().due_at(Instant::now());
            tokio::select! {
                biased;
                Some(received) = self.inbox.recv() => {
                    if received.may_be_truncated {
                        self.shared.request_exchange(received.from);
                    }
                    return Ok(received);
                }
                () = self.shared.wake_driver.notified() => {}
                () = sleep_until(relay_at.map_or(wakes_at, |at| at.min(wakes_at))) => {}
            }
        }
    }

    /// Runs the failure detector, and performs its effects. Returns the time of its next poll.
    fn poll_detector(&mut self) -> Instant {
        if self.view_version != Some(self.shared.directory.version()) {
            let snapshot = self.shared.directory.snapshot();
            (self.view, self.view_version) = (view_of(&snapshot), Some(snapshot.version()));
        }
        let (shared, now) = (&*self.shared, Instant::now());
        let reaches = |id| shared.carrier.reaches(id);
        let cx = Context { now, view: self.view, reaches: &reaches };
        let (Effects { messages, exchange, dials }, wakes_at) =
            shared.detect(|detector: &mut Detector| (detector.poll(&cx), detector.wakes_at()));
        messages.into_iter().for_each(|(to, message)| shared.send(to, message.encode().into()));
        dials.into_iter().for_each(|peer| shared.carrier.dial(peer));
        if let Some(peer) = exchange {
            self.shared.request_exchange(peer);
        }
        wakes_at
    }

    /// Starts an exchange with an arbitrary live node, if one is due. Returns the time of the next one.
    fn exchange_periodically(&mut self) -> Instant {
        let (shared, now) = (&*self.shared, Instant::now());
        let spacing = pace::spacing(shared.config.interval, shared.filter.lock().digest_nodes());
        if self.exchanged_at + spacing <= now {
            let snapshot = shared.directory.snapshot();
            let mut peers: Vec<_> =
                snapshot.nodes().map(|node| node.id).filter(|id| *id != shared.own).collect();
            if peers.is_empty() {
                peers.extend(shared.filter.lock().ids().filter(|id| !snapshot.has_left(*id)));
            }
            (self.exchanged_at, self.pick) = (now, xxh3_64_with_seed(shared.own.as_bytes(), self.pick));
            if let Some(peer) = peers.into_iter().min_by_key(|id| xxh3_64_with_seed(id.as_bytes(), self.pick))
            {
                self.shared.request_exchange(peer);
            }
        }
        self.exchanged_at + spacing
    }

    /// Sends our digest to the peers of the requested exchanges. chitchat has a command for that, but handles
    /// commands and messages in random order.
    async fn start_exchanges(&self) {
        if self.shared.exchanges.lock().is_empty() {
            return;
        }
        // The carrier holds one message per peer, so let it send before and after these.
        yield_now().await;
        let entry = |(id, state): (&ChitchatId, &NodeState)| {
            Some(DigestEntry {
                member: MemberId::new(node_of(id.gossip_advertise_addr)?, id.generation_id),
                heartbeat: state.heartbeat().into(),
                gc_version: state.last_gc_version(),
                version: state.max_version(),
            })
        };
        let mut digest: Vec<_> = self.chitchat.lock().await.node_states().iter().filter_map(entry).collect();
        digest.extend(self.shared.filter.lock().unwanted(Instant::now()));
        let syn = Bytes::from(Message::Syn { digest, mesh: self.shared.mesh.clone() }.encode());
        let peers = std::mem::take(&mut *self.shared.exchanges.lock());
        peers.into_iter().for_each(|peer| self.shared.send_to_any(peer, syn.clone()));
        yield_now().await;
    }

    /// Whether a new node needs capacity, or a dead node or an earlier generation has expired.
    fn needs_eviction(&mut self) -> bool {
        let (now, config) = (Instant::now(), &self.shared.config);
        let mut filter = self.shared.filter.lock();
        if now < self.evict_at || (now < self.clean_at && !filter.needs_eviction()) {
            return false;
        }
        self.clean_at = now + config.interval * CLEANING_INTERVALS;
        filter.mark_alive(self.shared.directory.snapshot().nodes().map(|node| node.id), now);
        filter.needs_eviction() || filter.has_expired(config.dead_grace, now)
    }

    /// Updates chitchat with the newest records, and with a heartbeat above any that others reported for us.
    async fn update_chitchat(&mut self) {
        let shared = &self.shared;
        let newest = shared.announcement.lock().clone();
        let newest = newest.filter(|own| {
            own.record.generation == self.generation && own.record.version > self.applied_version
        });
        if newest.is_none() && shared.unsynced.lock().is_empty() && !shared.tally.is_own_heartbeat_reported()
        {
            return;
        }
        let mut chitchat = self.chitchat.lock().await;
        let unsynced = std::mem::take(&mut *shared.unsynced.lock());
        for id in unsynced {
            shared.filter.lock().newest(id).inspect(|newest| store_record(&mut chitchat, newest));
        }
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

    /// Evicts dead nodes and earlier generations. chitchat cannot drop a node on request, so this replaces
    /// chitchat's state with a new instance that has only the remaining nodes.
    async fn evict(&mut self) {
        let now = Instant::now();
        let config = &self.shared.config;
        self.evict_at = now + config.interval * CLEANING_INTERVALS;
        let silence = config.silence().max(config.silence_min) * 2;
        let unconfirmed = self.shared.detector.lock().confirmation_time(now);
        let limits = SilenceLimits { unconfirmed, silence, retention: config.dead_grace };
        // Lock chitchat before evicting from the filter: this future may be dropped while it waits for the
        // lock, and the filter and chitchat must drop the same nodes.
        let mut chitchat = self.chitchat.lock().await;
        let Some(evicted_nodes) = self.shared.filter.lock().evict(limits, now) else {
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
        self.shared.resync_records();
        // The new instance also needs our own record.
        self.applied_version = 0;
        *chitchat = next;
        drop(chitchat);
        self.shared.detect(|detector| evicted_nodes.iter().for_each(|id| detector.remove(*id)));
        self.shared.directory.apply(Event::Forgotten(evicted_nodes));
        self.update_chitchat().await;
    }

    fn check_not_superseded(&self) -> Result<(), GossipStopped> {
        let newest = self.shared.filter.lock().newest_own_generation();
        if newest > self.generation { Err(GossipStopped::Superseded { generation: newest }) } else { Ok(()) }
    }
}

/// Stores another node's record in chitchat, unless it is there already.
fn store_record(chitchat: &mut Chitchat, VerifiedRecord { text, record }: &VerifiedRecord) {
    let (member, version) = (chitchat_id(record.id, record.generation), record.version);
    if chitchat.node_state(&member).map_or(0, NodeState::max_version) < version {
        let value = VersionedValue { value: text.clone(), version, status: DeletionStatus::Set };
        chitchat.reset_node_state_if_update(&member, [(KEY.to_owned(), value)].into_iter(), version, 0);
    }
}

/// Hashes the id, generation and version of each live node. The result is never 0.
fn view_of(snapshot: &Snapshot) -> u64 {
    let hashes = snapshot.nodes().map(|record| {
        let run = xxh3_64_with_seed(record.id.as_bytes(), record.generation);
        xxh3_64_with_seed(&record.version.to_le_bytes(), run)
    });
    hashes.fold(0, u64::wrapping_add).max(1)
}

/// The socket that chitchat polls, which runs the driver. The driver arrives later through `pending_driver`,
/// because chitchat opens its socket before it creates the state that the driver needs.
struct DriverSocket {
    shared: Arc<Shared>,
    pending_driver: oneshot::Receiver<Driver>,
    driver: Option<Driver>,
    inbox: mpsc::WeakSender<QueuedMessage>,
}

/// A transport that opens exactly one socket.
pub(super) struct SingleSocketTransport(Mutex<Option<DriverSocket>>);

impl SingleSocketTransport {
    /// Creates the transport. Its socket receives the driver through `pending_driver`.
    pub(super) const fn new(
        shared: Arc<Shared>,
        pending_driver: oneshot::Receiver<Driver>,
        inbox: mpsc::WeakSender<QueuedMessage>,
    ) -> Self {
        Self(Mutex::new(Some(DriverSocket { shared, pending_driver, driver: None, inbox })))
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
        // The driver starts all exchanges. This one comes from the first tick of chitchat's timer.
        if matches!(message, ChitchatMessage::Syn { .. }) {
            return Ok(());
        }
        let message = message.serialize_to_vec();
        debug_assert!(message.len() <= MESSAGE_BYTES_MAX, "the node limit also limits the message size");
        let repeatable = if self.shared.carrier.is_simulated() { repeatable(&message) } else { None };
        self.shared.send(to, repeatable.unwrap_or(message).into());
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let driver = match &mut self.driver {
            Some(driver) => driver,
            none => {
                none.insert((&mut self.pending_driver).await.context("gossip was abandoned during startup")?)
            }
        };
        let (carrier, mut next) = (&self.shared.carrier, pin!(driver.next()));
        let while_running = poll_fn(|cx| {
            // A stopped run leaves all work to its successor, whichever branch chitchat polls first.
            let is_stopped = self.inbox.strong_count() == 0;
            if is_stopped || carrier.poll_running(cx).is_pending() {
                Poll::Pending
            } else {
                next.as_mut().poll(cx)
            }
        });
        let QueuedMessage { from, message, .. } = while_running.await?;
        Ok((address_of(from), message))
    }
}

/// Encodes a message again, so that a simulation replays exactly. chitchat shuffles the records, and their compressed
/// size depends on the CA's random key. `None` if the result is too large.
fn repeatable(message: &[u8]) -> Option<Vec<u8>> {
    let mut message = Message::decode(message).ok()?;
    if let Message::SynAck { delta, .. } | Message::Ack { delta } = &mut message {
        delta.sort_by_key(|it| (it.member.address, it.member.generation));
    }
    Some(message.encode()).filter(|it| it.len() <= MESSAGE_BYTES_MAX)
}

/// Creates a heartbeat by decoding it, since chitchat has no public constructor for one.
fn heartbeat(count: u64) -> Heartbeat {
    Heartbeat::deserialize(&mut &count.to_le_bytes()[..]).expect("any eight bytes decode as a heartbeat")
}
