//! A session with a peer after both sides have exchanged their `Hello`, and everything that its
//! channels share.

use std::{
    fmt,
    ops::Deref,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_transport::{CloseCode, NodeId, PeerIdentity, Session};
use tokio::{sync::Notify, time::Instant};

use crate::{
    config::Limits,
    limit::{Limiter, Slots},
    task::Executor,
    wire::{
        HIGH_WATER,
        credit::SessionCredit,
        frame::LargeFrames,
        idle_close_offers::IdleCloseOffers,
        messages::PolicyStamp,
        outbox::Outbox,
        path_kind::PathKind,
        proofs::Proofs,
        rank::{Dial, Rank},
        request_bytes_max,
        stream_pace::StreamPace,
        unread::Unread,
    },
};

/// A session with a peer that has sent its `Hello`.
#[derive(Debug)]
pub(crate) struct Link {
    session: Arc<dyn Session>,
    /// The minimum round-trip time that [`distance`](Self::distance) has seen.
    least_round_trip: Mutex<Option<Duration>>,
    /// The executor for the tasks of the session and its channels.
    executor: Executor,
    /// The properties that decide between this session and another with the same peer.
    rank: Rank,
    /// When this link was created.
    since: Instant,
    /// The id of the key with which the peer issues certificates, if it does.
    pub(crate) signer: Option<NodeId>,
    pub(crate) gossip: GossipSlot,
    /// Frames that leave on the control channel.
    pub(crate) control: Arc<Outbox>,
    pub(crate) idle_close: IdleCloseOffers,
    pub(crate) proofs: Proofs,
    pub(crate) credit: Arc<SessionCredit>,
    /// The channels on which this node calls.
    callers: Mutex<CallingEnds>,
    /// The number of channels on which the peer calls.
    served: AtomicUsize,
    /// The number of calls with streams in flight, in both directions.
    streams: AtomicUsize,
    /// The places for the streams that the peer opens.
    stream_slots: OnceLock<Slots>,
    /// Memory for the peer's large calls and streams.
    large_frames: OnceLock<Arc<LargeFrames>>,
    /// Memory for the peer's large replies. It is separate from `large_frames`, so that the peer's queued
    /// calls cannot block replies that this node is waiting for.
    large_answers: OnceLock<Arc<LargeFrames>>,
    /// Replies that the peer has not read yet.
    unread: OnceLock<Arc<Unread>>,
    /// The pacer for this node's streams.
    stream_pace: OnceLock<Arc<StreamPace>>,
    /// Each of the peer's queries about this node holds a clone.
    pub(crate) questions: Arc<()>,
    /// Each of the peer's monitors and watches of a service holds a clone.
    pub(crate) monitors: Arc<()>,
    /// The revocation lists that the peer has announced.
    pub(crate) announced_lists: Mutex<AnnouncedLists>,
    pub(crate) announced_policy: Mutex<AnnouncedPolicy>,
}

/// The traffic policy that a peer has announced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedPolicy {
    /// Reset once it has been fetched.
    pub(crate) stamp: PolicyStamp,
    /// The number of times in a row that the peer failed to return it.
    pub(crate) failures: u32,
}

/// The revocation lists that a peer has announced.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedLists {
    pub(crate) lists: Vec<AnnouncedList>,
    /// The number of times that the peer failed to return its announced lists.
    pub(crate) failures: u32,
}

/// The sequence number of a list that a peer has announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AnnouncedList {
    pub(crate) authority: NodeId,
    pub(crate) number: u64,
    /// Whether the peer also has a newer list that lacks some of this list's revocations.
    pub(crate) is_older: bool,
    /// The root CA that the list's CA replaces.
    pub(crate) replaces: Option<NodeId>,
}

/// Identifies one of the sessions with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionId {
    /// The incarnation of the peer.
    pub(crate) incarnation: u64,
    /// The side that dialled the session, and the number of that dial.
    pub(crate) dial: Dial,
}

#[derive(Debug, Default)]
struct CallingEnds {
    /// The channels on which this node calls the peer.
    channels: Vec<Weak<dyn CallingEnd>>,
    /// Whether the session accepts no new calls from this node.
    retired: bool,
}

/// The calling end of a channel, as its session sees it.
pub(crate) trait CallingEnd: fmt::Debug + Send + Sync {
    /// Stops new calls. The channel closes when all calls in flight have their replies.
    fn retire(&self);
    /// Whether calls are unanswered, or one-way sends unacknowledged.
    fn is_busy(&self) -> bool;
    /// Whether one-way sends are unacknowledged.
    fn is_sending(&self) -> bool;
    /// How many bytes were written for calls and one-way sends.
    fn written(&self) -> u64;
}

/// Counts a channel on which the peer calls, until it is dropped.
#[derive(Debug)]
pub(crate) struct ServingGuard(Arc<Link>);

/// Counts a call with streams, until it is dropped.
#[derive(Debug)]
pub(crate) struct StreamingCall(Arc<Link>);

/// The gossip message that is sent next. A newer message replaces it.
#[derive(Debug, Default)]
pub(crate) struct GossipSlot {
    waiting: Mutex<Option<Bytes>>,
    filled: Notify,
}

impl Link {
    /// Creates a link whose tasks run on the current executor.
    pub(crate) fn new(session: Arc<dyn Session>, rank: Rank, signer: Option<NodeId>) -> Self {
        let control = Arc::new(Outbox::new(HIGH_WATER));
        Self {
            session,
            least_round_trip: Mutex::default(),
            executor: Executor::here(),
            rank,
            since: Instant::now(),
            signer,
            gossip: GossipSlot::default(),
            credit: Arc::new(SessionCredit::new(Arc::clone(&control))),
            control,
            idle_close: IdleCloseOffers::default(),
            proofs: Proofs::default(),
            callers: Mutex::default(),
            served: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            stream_slots: OnceLock::new(),
            large_frames: OnceLock::new(),
            large_answers: OnceLock::new(),
            unread: OnceLock::new(),
            stream_pace: OnceLock::new(),
            questions: Arc::new(()),
            monitors: Arc::new(()),
            announced_lists: Mutex::default(),
            announced_policy: Mutex::default(),
        }
    }

    pub(crate) const fn session(&self) -> &Arc<dyn Session> {
        &self.session
    }

    /// The peer's most recently proven identity. The session has the identity from the handshake.
    pub(crate) fn peer(&self) -> PeerIdentity {
        self.proofs.accepted().unwrap_or_else(|| self.session.peer().clone())
    }

    pub(crate) const fn executor(&self) -> &Executor {
        &self.executor
    }

    pub(crate) const fn incarnation(&self) -> u64 {
        self.rank.incarnation
    }

    /// The rank that decides between this session and another with the same peer.
    pub(crate) const fn rank(&self) -> &Rank {
        &self.rank
    }

    pub(crate) const fn is_dialled(&self) -> bool {
        matches!(self.rank.dial, Dial::Ours(_))
    }

    pub(crate) const fn id(&self) -> SessionId {
        SessionId { incarnation: self.rank.incarnation, dial: self.rank.dial }
    }

    /// The round-trip time without queueing delay. Zero within a host, and until it is measured.
    pub(crate) fn distance(&self) -> Duration {
        let stats = self.session.stats();
        let now = stats.min_round_trip.unwrap_or(stats.round_trip);
        let mut least = self.least_round_trip.lock();
        if !now.is_zero() && least.is_none_or(|least| now < least) {
            let is_within_host = matches!(self.path_name(), "unix" | "stdio");
            *least = Some(if is_within_host { Duration::ZERO } else { now });
        }
        least.unwrap_or_default()
    }

    /// How long the session has existed.
    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// The number of call channels, in both directions.
    pub(crate) fn channels(&self) -> usize {
        let callers = self.callers.lock().channels.iter().filter(|caller| caller.strong_count() > 0).count();
        callers + self.served.load(Relaxed)
    }

    /// The display name of the session's path, such as `quic` or `unix`.
    pub(crate) fn path_name(&self) -> &'static str {
        PathKind::name_of(&*self.session)
    }

    /// Whether another session with the same peer replaces this one.
    pub(crate) fn is_replaced_by(&self, newer: &Self, own_id_is_lower: bool) -> bool {
        self.rank.is_replaced_by(&newer.rank, own_id_is_lower)
    }

    /// Registers a channel on which this node calls.
    pub(crate) fn add_caller(&self, channel: Arc<dyn CallingEnd>) {
        let mut callers = self.callers.lock();
        let channels = &mut callers.channels;
        // Sweep only a full list, so that the cost per channel is constant.
        if channels.len() == channels.capacity() {
            channels.retain(|caller| caller.strong_count() > 0);
            channels.reserve(channels.len());
        }
        channels.push(Arc::downgrade(&channel));
        if callers.retired {
            channel.retire();
        }
    }

    /// Stops new calls on this session. Calls in flight continue.
    pub(crate) fn retire(&self) {
        let mut callers = self.callers.lock();
        callers.retired = true;
        for caller in callers.channels.iter().filter_map(Weak::upgrade) {
            caller.retire();
        }
    }

    /// Whether calls may be in flight on this session. Any open channel of the peer counts as a call.
    pub(crate) fn is_busy(&self) -> bool {
        self.served.load(Relaxed) > 0 || self.is_calling()
    }

    /// Whether calls of this node are unanswered on this session, or one-way sends unacknowledged.
    pub(crate) fn is_calling(&self) -> bool {
        self.any_caller(|caller| caller.is_busy())
    }

    /// Whether the peer has a pending query about this node, or monitors one of its services.
    pub(crate) fn has_pending_queries(&self) -> bool {
        Arc::strong_count(&self.questions) > 1 || Arc::strong_count(&self.monitors) > 1
    }

    /// Whether one-way sends of this node are unacknowledged on this session.
    pub(crate) fn is_sending(&self) -> bool {
        self.any_caller(|caller| caller.is_sending())
    }

    /// How many bytes this node has written for calls and one-way sends, on the channels that are
    /// open.
    pub(crate) fn written(&self) -> u64 {
        self.callers.lock().channels.iter().filter_map(Weak::upgrade).map(|caller| caller.written()).sum()
    }

    fn any_caller(&self, predicate: impl Fn(&dyn CallingEnd) -> bool) -> bool {
        self.callers.lock().channels.iter().filter_map(Weak::upgrade).any(|caller| predicate(&*caller))
    }

    /// The memory for large frames on all channels that the peer has opened on this session.
    pub(crate) fn large_frames(&self, limits: &Limits) -> Arc<LargeFrames> {
        Arc::clone(self.large_frames.get_or_init(|| new_large_frames(limits)))
    }

    /// The memory for large frames on all channels that this node has opened on this session.
    pub(crate) fn large_answers(&self, limits: &Limits) -> Arc<LargeFrames> {
        Arc::clone(self.large_answers.get_or_init(|| new_large_frames(limits)))
    }

    /// The replies that the peer has not read yet, on all channels of this session.
    pub(crate) fn unread(&self, limits: &Limits) -> Arc<Unread> {
        Arc::clone(self.unread.get_or_init(|| Arc::new(Unread::new(limits))))
    }

    /// The pacer for the streams that this node sends on this session, unless the limits disable pacing.
    pub(crate) fn stream_pace(&self, limits: &Limits) -> Option<Arc<StreamPace>> {
        let new = || Arc::new(StreamPace::new(Arc::clone(&self.control)));
        limits.pace_streams.then(|| Arc::clone(self.stream_pace.get_or_init(new)))
    }

    /// Handles the peer's pong.
    pub(crate) fn handle_pong(&self, number: u64) {
        self.stream_pace.get().inspect(|pace| pace.handle_pong(number));
    }

    /// Counts a channel on which the peer calls, until the returned value is dropped.
    pub(crate) fn add_served_channel(self: &Arc<Self>) -> ServingGuard {
        self.served.fetch_add(1, Relaxed);
        ServingGuard(Arc::clone(self))
    }

    /// The number of channels on which the peer calls.
    pub(crate) fn served_channels(&self) -> usize {
        self.served.load(Relaxed)
    }

    /// The places for the peer's streams. They are fewer than its channels, so that calls still get one.
    pub(crate) fn stream_slots(&self, limiter: Limiter) -> &Slots {
        self.stream_slots.get_or_init(|| Slots::patient(limiter))
    }

    /// Counts a call with streams, until the returned value is dropped.
    pub(crate) fn add_streaming_call(self: &Arc<Self>) -> StreamingCall {
        self.streams.fetch_add(1, Relaxed);
        StreamingCall(Arc::clone(self))
    }

    /// Whether this session has open streams.
    pub(crate) fn has_streams(&self) -> bool {
        self.streams.load(Relaxed) > 0
    }

    pub(crate) fn close(&self, code: CloseCode, reason: &str) {
        self.session.close(code, reason);
    }
}

fn new_large_frames(limits: &Limits) -> Arc<LargeFrames> {
    Arc::new(LargeFrames::new(limits.large_frames_bytes_max.max(request_bytes_max(limits))))
}

impl Deref for ServingGuard {
    type Target = Arc<Link>;

    fn deref(&self) -> &Arc<Link> {
        &self.0
    }
}

impl Drop for ServingGuard {
    fn drop(&mut self) {
        self.0.served.fetch_sub(1, Relaxed);
    }
}

impl StreamingCall {
    /// The executor for the session's tasks.
    pub(crate) fn executor(&self) -> &Executor {
        self.0.executor()
    }
}

impl Drop for StreamingCall {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Relaxed);
    }
}

// === impl GossipSlot ===

impl GossipSlot {
    pub(crate) fn put(&self, message: Bytes) {
        *self.waiting.lock() = Some(message);
        self.filled.notify_one();
    }

    pub(crate) async fn take(&self) -> Bytes {
        loop {
            if let Some(message) = self.waiting.lock().take() {
                return message;
            }
            self.filled.notified().await;
        }
    }
}
