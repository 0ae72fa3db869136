//! A session with a peer after both sides have exchanged their `Hello`, and everything that its
//! channels share.

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_transport::{CloseCode, NodeId, Session};
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};

use crate::{
    config::Limits,
    task::Executor,
    wire::{
        HIGH_WATER,
        credit::SessionCredit,
        frame::LargeFrames,
        outbox::Outbox,
        path_kind::PathKind,
        rank::{Dial, Rank},
        request_bytes_max,
        rest_offers::RestOffers,
        stream_pace::StreamPace,
        unread::Unread,
    },
};

/// Maximum concurrent queries from one peer or control client. Further queries of a control client wait, and
/// those of a peer are rejected.
pub(crate) const QUESTIONS_MAX: usize = 32;
/// Maximum services of this node that one peer may monitor or watch for changes. Further requests are
/// rejected and retried. Until then, `Monitor::ready` waits, and a watch reports a change every second.
pub(crate) const MONITORS_MAX: usize = 1024;

/// A session with a peer that has sent its `Hello`.
#[derive(Debug)]
pub(crate) struct Link {
    session: Arc<dyn Session>,
    /// The shortest round trip that [`distance`](Self::distance) has seen.
    least_round_trip: Mutex<Option<Duration>>,
    /// Where the tasks of the session and its channels run.
    executor: Executor,
    rank: Rank,
    since: Instant,
    pub(crate) knows: Knows,
    pub(crate) gossip: GossipSlot,
    /// Frames that leave on the control channel.
    pub(crate) control: Arc<Outbox>,
    pub(crate) rest: RestOffers,
    pub(crate) credit: Arc<SessionCredit>,
    /// The channels on which this node calls.
    callers: Mutex<CallingEnds>,
    /// How many channels there are on which the peer calls.
    served: AtomicUsize,
    /// How many calls with streams are under way, in both directions.
    streams: AtomicUsize,
    /// Memory for the peer's large calls and streams.
    large_frames: OnceLock<Arc<LargeFrames>>,
    /// Memory for the peer's large answers. It is separate, so that the peer's queued calls do not
    /// hold up answers that this node waits for.
    large_answers: OnceLock<Arc<LargeFrames>>,
    /// Answers that the peer has not read yet.
    unread: OnceLock<Arc<Unread>>,
    /// The pace of this node's streams.
    stream_pace: OnceLock<Arc<StreamPace>>,
    /// Limits how many questions about this node the peer may have open at once.
    pub(crate) questions: Arc<Semaphore>,
    /// Limits how many services of this node the peer may monitor at once.
    pub(crate) monitors: Arc<Semaphore>,
    /// What the peer has told of its lists of revoked certificates.
    pub(crate) told_lists: Mutex<ToldLists>,
}

/// The lists of revoked certificates that a peer says it has.
#[derive(Debug, Default)]
pub(crate) struct ToldLists {
    pub(crate) lists: Vec<ToldList>,
    /// How often the peer did not give the lists of which it had told.
    pub(crate) failures: u32,
}

/// The number of a list that a peer says it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ToldList {
    pub(crate) authority: NodeId,
    pub(crate) number: u64,
    /// Whether the peer has a newer one, too, which lacks some of its revocations.
    pub(crate) is_older: bool,
}

/// The optional features of the protocol that the peer supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Knows {
    /// The peer answers questions about itself.
    pub(crate) questions: bool,
    /// The peer supports [`Codec::Exact`](crate::Codec::Exact).
    pub(crate) exact: bool,
    /// The peer can issue certificates of the mesh.
    pub(crate) issues: bool,
    /// The key with which it signs them. Older versions do not say.
    pub(crate) signer: Option<NodeId>,
    /// The peer lets keys go when it is asked.
    pub(crate) keys: bool,
    /// The peer answers and forwards questions about keys.
    pub(crate) key_questions: bool,
    /// The peer can agree to end a session that is not needed.
    pub(crate) rest: bool,
    /// The peer takes relayed sessions, and takes part in hole punching.
    pub(crate) relayed: bool,
}

/// Tells the sessions with one peer apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionId {
    /// The incarnation of the peer.
    pub(crate) incarnation: u64,
    pub(crate) dial: Dial,
}

#[derive(Debug, Default)]
struct CallingEnds {
    channels: Vec<Weak<dyn CallingEnd>>,
    retired: bool,
}

/// The calling end of a channel, as its session sees it.
pub(crate) trait CallingEnd: fmt::Debug + Send + Sync {
    /// Begins no further calls. The channel ends when all calls under way are answered.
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
    /// A link whose tasks run where this function is called.
    pub(crate) fn new(session: Arc<dyn Session>, rank: Rank, knows: Knows) -> Self {
        let control = Arc::new(Outbox::new(HIGH_WATER));
        Self {
            session,
            least_round_trip: Mutex::default(),
            executor: Executor::here(),
            rank,
            since: Instant::now(),
            knows,
            gossip: GossipSlot::default(),
            credit: Arc::new(SessionCredit::new(Arc::clone(&control))),
            control,
            rest: RestOffers::default(),
            callers: Mutex::default(),
            served: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            large_frames: OnceLock::new(),
            large_answers: OnceLock::new(),
            unread: OnceLock::new(),
            stream_pace: OnceLock::new(),
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
            monitors: Arc::new(Semaphore::new(MONITORS_MAX)),
            told_lists: Mutex::default(),
        }
    }

    pub(crate) const fn session(&self) -> &Arc<dyn Session> {
        &self.session
    }

    pub(crate) const fn executor(&self) -> &Executor {
        &self.executor
    }

    pub(crate) const fn incarnation(&self) -> u64 {
        self.rank.incarnation
    }

    /// What decides whether this session or another one stays.
    pub(crate) const fn rank(&self) -> &Rank {
        &self.rank
    }

    pub(crate) const fn is_dialled(&self) -> bool {
        matches!(self.rank.dial, Dial::Ours(_))
    }

    pub(crate) const fn id(&self) -> SessionId {
        SessionId { incarnation: self.rank.incarnation, dial: self.rank.dial }
    }

    /// The round trip without the queues that load adds to it. Zero within a host, and until it is measured.
    pub(crate) fn distance(&self) -> Duration {
        let (now, mut least) = (self.session.stats().round_trip, self.least_round_trip.lock());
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

    /// How many call channels there are, in both directions.
    pub(crate) fn channels(&self) -> usize {
        let callers = self.callers.lock().channels.iter().filter(|caller| caller.strong_count() > 0).count();
        callers + self.served.load(Relaxed)
    }

    /// The path of the session, as people see it: `quic`, `unix`.
    pub(crate) fn path_name(&self) -> &'static str {
        PathKind::name_of(&*self.session)
    }

    /// Whether another session with the same peer replaces this one.
    pub(crate) fn gives_way_to(&self, newer: &Self, own_id_is_lower: bool) -> bool {
        self.rank.gives_way_to(&newer.rank, own_id_is_lower)
    }

    /// Registers a channel on which this node calls.
    pub(crate) fn add_caller(&self, channel: Arc<dyn CallingEnd>) {
        let mut callers = self.callers.lock();
        callers.channels.retain(|caller| caller.strong_count() > 0);
        callers.channels.push(Arc::downgrade(&channel));
        if callers.retired {
            channel.retire();
        }
    }

    /// Begins no further calls on this session. Calls under way go on.
    pub(crate) fn retire(&self) {
        let mut callers = self.callers.lock();
        callers.retired = true;
        for caller in callers.channels.iter().filter_map(Weak::upgrade) {
            caller.retire();
        }
    }

    /// Whether calls may be under way on this session. For calls of the peer, an open channel
    /// counts as a call.
    pub(crate) fn is_busy(&self) -> bool {
        self.served.load(Relaxed) > 0 || self.is_calling()
    }

    /// Whether calls of this node are unanswered on this session, or one-way sends unacknowledged.
    pub(crate) fn is_calling(&self) -> bool {
        self.any_caller(|caller| caller.is_busy())
    }

    /// Whether the peer waits for an answer about this node, or monitors a service of this node.
    pub(crate) fn is_asked(&self) -> bool {
        self.questions.available_permits() < QUESTIONS_MAX || self.monitors.available_permits() < MONITORS_MAX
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

    fn any_caller(&self, is: impl Fn(&dyn CallingEnd) -> bool) -> bool {
        self.callers.lock().channels.iter().filter_map(Weak::upgrade).any(|caller| is(&*caller))
    }

    /// The memory for large frames on all channels that the peer has opened on this session.
    pub(crate) fn large_frames(&self, limits: &Limits) -> Arc<LargeFrames> {
        Arc::clone(self.large_frames.get_or_init(|| new_large_frames(limits)))
    }

    /// The memory for large frames on all channels that this node has opened on this session.
    pub(crate) fn large_answers(&self, limits: &Limits) -> Arc<LargeFrames> {
        Arc::clone(self.large_answers.get_or_init(|| new_large_frames(limits)))
    }

    /// The pace of the streams that this node sends on this session, unless the limits switch it off.
    pub(crate) fn stream_pace(&self, limits: &Limits) -> Option<Arc<StreamPace>> {
        let new = || Arc::new(StreamPace::new(Arc::clone(&self.control)));
        limits.pace_streams.then(|| Arc::clone(self.stream_pace.get_or_init(new)))
    }

    /// Takes the peer's answer to a ping.
    pub(crate) fn hear_pong(&self, number: u64) {
        self.stream_pace.get().inspect(|pace| pace.hear_pong(number));
    }

    /// Counts a channel on which the peer calls, until the returned value is dropped.
    pub(crate) fn add_served_channel(self: &Arc<Self>) -> ServingGuard {
        self.served.fetch_add(1, Relaxed);
        ServingGuard(Arc::clone(self))
    }

    /// Counts a call with streams, until the returned value is dropped.
    pub(crate) fn add_streaming_call(self: &Arc<Self>) -> StreamingCall {
        self.streams.fetch_add(1, Relaxed);
        StreamingCall(Arc::clone(self))
    }

    /// Whether streams are under way on this session.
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

impl ServingGuard {
    pub(crate) fn session(&self) -> &Arc<dyn Session> {
        &self.0.session
    }

    /// The answers that the peer has not read yet, on all channels of this session.
    pub(crate) fn unread(&self, limits: &Limits) -> Arc<Unread> {
        Arc::clone(self.0.unread.get_or_init(|| Arc::new(Unread::new(limits))))
    }

    /// As [`Link::stream_pace`].
    pub(crate) fn stream_pace(&self, limits: &Limits) -> Option<Arc<StreamPace>> {
        self.0.stream_pace(limits)
    }

    /// Counts the call of this channel as a call with streams, until the returned value is dropped.
    pub(crate) fn add_streaming_call(&self) -> StreamingCall {
        self.0.add_streaming_call()
    }
}

impl Drop for ServingGuard {
    fn drop(&mut self) {
        self.0.served.fetch_sub(1, Relaxed);
    }
}

impl StreamingCall {
    /// Where the tasks of the session run.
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
