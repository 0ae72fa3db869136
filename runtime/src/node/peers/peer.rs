//! Per-peer state: the sessions with another node, and any pending request for one.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::identity,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use qmesh_transport::{CloseCode, NodeId};
use tokio::{
    sync::{Notify, futures::Notified, mpsc, oneshot},
    time::{Instant, timeout_at},
};

use crate::{
    call::{Failure, Reason},
    events,
    node::{
        NodeInner,
        diagnostics::is_same_reason,
        peers::{PeerEvent, dial::DialProblem, hello::GreetedSession, nat::PeerNat, paths::Paths},
    },
    opaque::Opaque,
    supervisor::{ActorKind, ActorReport, ChildSpec, SupervisorRef, Work},
    task::{self, Executor},
    wire::{
        link::{Link, StreamingCall},
        path_kind::PathKind,
        rank::LostDials,
    },
};

/// Maximum replaced sessions per peer that stay open for their calls. Beyond it, the oldest is closed with
/// `LIMIT` and counted.
const RETIRED_MAX: usize = 8;
/// Maximum new sessions per peer that are queued for its connection loop. Further ones are closed with
/// `LIMIT`.
const ADOPTIONS: usize = 4;

/// The state that this node keeps for a peer. It outlives both the sessions with the peer and the connection
/// actor that owns those sessions.
pub(crate) type Peer = Opaque<PeerFields>;

#[derive(Debug)]
pub(crate) struct PeerFields {
    id: NodeId,
    link: ArcSwapOption<Link>,
    /// Replaced sessions with calls in flight, oldest first.
    retired: Mutex<VecDeque<Weak<Link>>>,
    connected: AtomicBool,
    /// Set if the last session was lost, the last dial failed, or the peer is draining. No call is routed to
    /// the peer while this is set.
    lost: AtomicBool,
    /// Whether a session request is pending.
    requested: AtomicBool,
    /// Whether the session with this peer stays open even without calls.
    persistent: AtomicBool,
    /// Whether the peer left the mesh gracefully, in which case it is removed immediately.
    pub(crate) has_left: AtomicBool,
    /// When the last session ended.
    disconnected_since: Mutex<Instant>,
    /// Wakes the connection's loop to dial.
    session_requested: Notify,
    /// Passes new sessions, such as incoming ones, to the connection's loop.
    pub(crate) adoptions: mpsc::Sender<Box<GreetedSession>>,
    /// The receiving end of `adoptions`. The connection's loop holds the lock while it runs.
    pub(crate) adopted: tokio::sync::Mutex<mpsc::Receiver<Box<GreetedSession>>>,
    /// The supervisor of the connection's actors. `None` while the connection is not running.
    pub(crate) supervisor: Mutex<Option<SupervisorRef>>,
    /// The number of channels started, used to number them.
    channels: AtomicU64,
    /// Notified when a channel, or a call with streams, has finished.
    channel_ended: Arc<Notify>,
    /// The reason given to calls that fail while `lost` is set.
    last_error: Mutex<String>,
    /// Why the last dial failed, if it did and there was no session since.
    dial_failure: Mutex<Option<DialFailure>>,
    pub(crate) paths: Mutex<Paths>,
    pub(crate) nat: PeerNat,
    /// Notified when the peer's announced addresses change.
    pub(crate) addresses_changed: Notify,
    lost_dials: Mutex<LostSessions>,
}

/// Identifies the most recently lost sessions with one incarnation of the peer, by the sequence numbers of
/// the dials that created them.
#[derive(Debug, Default)]
struct LostSessions {
    incarnation: u64,
    dials: LostDials,
}

/// The reason a dial failed.
#[derive(Clone, Debug)]
pub(crate) struct DialFailure {
    pub(crate) why: String,
    pub(crate) kind: DialFailureKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialFailureKind {
    /// Nothing answered.
    Silent,
    /// A node answered, and one side refused the other.
    Refused,
    Other,
}

/// Keeps a session open for a call with streams, even if a newer session replaces it.
#[derive(Debug)]
pub(crate) struct SessionHold {
    // Dropped first, so that the session is released before `_end` notifies.
    streams: StreamingCall,
    _end: NotifyOnDrop,
}

/// The future that a channel's actor runs. Notifies [`Peer::channel_ended`] when it has finished or was
/// dropped.
struct ChannelWork {
    // Dropped first, so that the channel releases its session before `_end` notifies.
    work: Work,
    _end: NotifyOnDrop,
}

#[derive(Debug)]
struct NotifyOnDrop(Arc<Notify>);

impl Peer {
    pub(crate) fn new(id: NodeId) -> Self {
        let (adoptions, adopted) = mpsc::channel(ADOPTIONS);
        Self::from(PeerFields {
            id,
            link: ArcSwapOption::empty(),
            retired: Mutex::default(),
            connected: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            requested: AtomicBool::new(false),
            persistent: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            disconnected_since: Mutex::new(Instant::now()),
            session_requested: Notify::new(),
            adoptions,
            adopted: tokio::sync::Mutex::new(adopted),
            supervisor: Mutex::default(),
            channels: AtomicU64::new(0),
            channel_ended: Arc::default(),
            last_error: Mutex::default(),
            dial_failure: Mutex::default(),
            paths: Mutex::default(),
            nat: PeerNat::default(),
            addresses_changed: Notify::new(),
            lost_dials: Mutex::default(),
        })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Whether calls may be routed to this peer: its session is up, or no dial has been tried yet.
    #[inline]
    pub(crate) fn is_usable(&self) -> bool {
        !self.lost.load(Relaxed)
    }

    /// Whether there is a session.
    #[inline]
    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Relaxed)
    }

    /// The current session.
    pub(crate) fn current(&self) -> Option<Arc<Link>> {
        self.link.load_full()
    }

    /// The state of the session, for the supervision tree.
    pub(crate) fn report(&self, now: Instant) -> ActorReport {
        let link = self.current();
        let time_disconnected = || now.saturating_duration_since(*self.disconnected_since.lock());
        ActorReport::Session {
            is_up: link.is_some(),
            age: link.map_or_else(time_disconnected, |link| link.age()),
        }
    }

    pub(crate) fn set_session(&self, link: Arc<Link>) {
        *self.dial_failure.lock() = None;
        *self.nat.observed.lock() = None;
        if link.rank().path != PathKind::Relay {
            self.nat.reset_backoff();
        }
        self.link.store(Some(link));
        self.connected.store(true, Relaxed);
        self.lost.store(false, Relaxed);
        self.requested.store(false, Relaxed);
    }

    /// Keeps a replaced session open for its calls. Returns whether the oldest replaced session was closed to
    /// stay within the limit.
    pub(crate) fn retire_session(&self, link: &Arc<Link>) -> bool {
        link.retire();
        let mut retired = self.retired.lock();
        retired.retain(|link| link.strong_count() > 0);
        retired.push_back(Arc::downgrade(link));
        let oldest = if retired.len() > RETIRED_MAX { retired.pop_front() } else { None };
        drop(retired);
        let Some(oldest) = oldest.and_then(|oldest| oldest.upgrade()) else { return false };
        let why = format!(
            "replaced and closed: {RETIRED_MAX} newer replaced sessions of these two nodes are still open"
        );
        oldest.close(CloseCode::LIMIT, &why);
        true
    }

    /// All sessions, including replaced ones.
    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        let retired = self.retired.lock();
        retired.iter().filter_map(Weak::upgrade).chain(self.current()).collect()
    }

    pub(crate) fn clear_session(&self, why: &str) {
        if let Some(lost) = self.link.swap(None) {
            *self.disconnected_since.lock() = Instant::now();
            let mut dials = self.lost_dials.lock();
            if dials.incarnation != lost.incarnation() {
                // A new incarnation restarts its dial numbering.
                *dials = LostSessions { incarnation: lost.incarnation(), dials: LostDials::default() };
            }
            dials.dials.add(lost.rank().dial);
        }
        self.connected.store(false, Relaxed);
        why.clone_into(&mut self.last_error.lock());
        self.requested.store(false, Relaxed);
        self.lost.store(true, Relaxed);
    }

    /// The reasons why a path upgrade failed, keyed by the name of each path tried.
    pub(crate) fn blocked_paths(&self) -> BTreeMap<String, String> {
        let Some(link) = self.current() else { return BTreeMap::new() };
        self.paths.lock().blocked_cheaper_paths(link.rank().path)
    }

    /// Returns the most recently lost sessions with the peer. The result is empty if the peer has a later
    /// `incarnation`, which restarts its dial numbering.
    pub(crate) fn lost_dials(&self, incarnation: Option<u64>) -> LostDials {
        let lost = self.lost_dials.lock();
        if incarnation > Some(lost.incarnation) { LostDials::default() } else { lost.dials }
    }

    /// Closes the sessions that are queued for the connection loop, after this node has stopped. They would
    /// otherwise hold the node's sockets for as long as a node handle keeps this peer alive. A running
    /// connection loop does the same when it exits.
    pub(crate) fn close_waiting_sessions(&self) {
        if let Ok(mut adopted) = self.adopted.try_lock() {
            Self::close_adopted(&mut adopted);
        }
    }

    /// Drops the queued sessions, and rejects further ones.
    pub(crate) fn close_adopted(adopted: &mut mpsc::Receiver<Box<GreetedSession>>) {
        adopted.close();
        while adopted.try_recv().is_ok() {}
    }

    /// Records that the session was closed as idle. The next call requests a new one.
    pub(crate) fn clear_idle_session(&self) {
        self.link.store(None);
        *self.disconnected_since.lock() = Instant::now();
        self.connected.store(false, Relaxed);
        self.requested.store(false, Relaxed);
    }

    pub(crate) fn set_persistent(&self, is_persistent: bool) {
        self.persistent.store(is_persistent, Relaxed);
    }

    /// Whether the session with this peer stays open even without calls.
    pub(crate) fn is_persistent(&self) -> bool {
        self.persistent.load(Relaxed)
    }

    /// Records why a dial failed. Returns whether the reason has changed.
    pub(crate) fn record_dial_failure(&self, why: DialFailure) -> bool {
        let mut last = self.dial_failure.lock();
        let has_changed = last.as_ref().is_none_or(|last| !last.has_same_reason(&why));
        *last = Some(why);
        has_changed
    }

    /// Why the peer cannot be dialled, if the last dial has failed.
    pub(crate) fn dial_failure(&self) -> Option<DialFailure> {
        self.dial_failure.lock().clone()
    }

    /// Stops routing new calls to the peer, because it is draining.
    pub(crate) fn stop_new_calls(&self) {
        self.lost.store(true, Relaxed);
        "the node is draining".clone_into(&mut self.last_error.lock());
    }

    /// Allows calls again, after the peer has restarted.
    pub(crate) fn allow_calls(&self) {
        self.nat.reset_backoff();
        if self.link.load().is_none() {
            self.lost.store(false, Relaxed);
        }
    }

    /// Withdraws a session request that cannot be met now. It may be requested again.
    pub(crate) fn clear_request(&self) {
        self.requested.store(false, Relaxed);
    }

    /// Wakes the connection for a request that it may not have seen.
    pub(crate) fn repeat_request(&self) {
        if self.link.load().is_none() {
            self.requested.store(true, Relaxed);
            self.session_requested.notify_one();
        }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.link.load().is_some() || self.is_requested() || self.supervisor.lock().is_some()
    }

    /// Whether a session request is pending.
    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Relaxed)
    }

    /// Requests a session, unless there is one or one is requested. Never blocks.
    pub(crate) fn request_session(&self, node: &NodeInner) {
        if self.link.load().is_some() || self.requested.swap(true, Relaxed) {
            return;
        }
        self.session_requested.notify_one();
        if !node.send_peer_event(PeerEvent::SessionRequested(self.id)) {
            // The queue of the peer loop is full. The next call that needs the session requests it
            // again.
            self.requested.store(false, Relaxed);
        }
    }

    /// Waits until a session is requested.
    pub(crate) async fn wait_for_request(&self) {
        while !self.is_requested() {
            self.session_requested.notified().await;
        }
    }

    /// Waits for a session, and requests one if there is none.
    pub(crate) async fn link(&self, node: &NodeInner, deadline: Instant) -> Result<Arc<Link>, Failure> {
        let mut changes = node.follow_changes();
        loop {
            if let Some(link) = self.current() {
                return Ok(link);
            }
            if node.has_ended() {
                return Err(node.stopped_failure());
            }
            if !self.is_usable() {
                return Err(Failure::not_sent(Reason::Unreachable, self.last_error.lock().clone()));
            }
            self.request_session(node);
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(Failure::not_sent(Reason::DeadlineExceeded, "no session in time"));
            }
        }
    }

    /// Keeps a session open for a call with streams, even if a newer session replaces it.
    pub(crate) fn hold_session(&self, link: &Arc<Link>) -> SessionHold {
        SessionHold {
            streams: link.add_streaming_call(),
            _end: NotifyOnDrop(Arc::clone(&self.channel_ended)),
        }
    }

    /// Resolves when the next channel, or the next call with streams, has ended on a session of
    /// this peer.
    pub(crate) fn channel_ended(&self) -> Notified<'_> {
        self.channel_ended.notified()
    }

    /// Starts the actor of a channel that carries calls or their data, as a child of the connection's actor. It runs
    /// on the program's workers, unless `executor`, the session's executor, is a shard.
    pub(crate) async fn start_channel(&self, executor: &Executor, work: Work) -> Result<(), String> {
        self.start_channel_with(executor, work, task::io).await
    }

    /// Like [`start_channel`](Self::start_channel), for a channel of the node itself. It runs on the node runtime, so
    /// it must call no code of the program.
    pub(crate) async fn start_own_channel(&self, executor: &Executor, work: Work) -> Result<(), String> {
        self.start_channel_with(executor, work, identity).await
    }

    async fn start_channel_with(
        &self,
        executor: &Executor,
        work: Work,
        place: fn(Work) -> Work,
    ) -> Result<(), String> {
        let supervisor = self.supervisor.lock().clone().ok_or("the connection has ended")?;
        let number = self.channels.fetch_add(1, Relaxed) + 1;
        let work = ChannelWork { work, _end: NotifyOnDrop(Arc::clone(&self.channel_ended)) };
        let (name, start) = (format!("channel/{number}"), move || place(Box::pin(work)));
        supervisor.start(ChildSpec::once(name, ActorKind::Channel, executor.clone(), start)).await
    }

    /// Starts the actor of a call with streams.
    ///
    /// The call is sent only after the actor is confirmed to be running. A call that fails here was therefore
    /// *not sent*, even if its actor did start.
    pub(crate) async fn start_stream(&self, executor: &Executor, work: Work) -> Result<(), Failure> {
        let (start, started) = oneshot::channel();
        let work: Work = Box::pin(async move {
            match started.await {
                Ok(()) => work.await,
                Err(_caller_gave_up) => Ok(()),
            }
        });
        let actor = self.start_channel(executor, work).await;
        actor.map_err(|why| Failure::not_sent(Reason::ConnectionLost, why))?;
        // Ignore the error: if the actor was stopped in the meantime, the call was dropped and its caller
        // gets a failure.
        let _stopped = start.send(());
        Ok(())
    }
}

impl SessionHold {
    /// The executor that drives the session.
    pub(crate) fn executor(&self) -> &Executor {
        self.streams.executor()
    }
}

// === impl ChannelWork, NotifyOnDrop ===

impl Future for ChannelWork {
    type Output = Result<(), String>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.work.as_mut().poll(cx)
    }
}

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

// === impl DialFailure ===

impl DialFailure {
    pub(crate) fn new(problem: &DialProblem) -> Self {
        let kind = match problem {
            DialProblem::Silent(_) | DialProblem::NobodyListens(_) => DialFailureKind::Silent,
            DialProblem::Refused(_) => DialFailureKind::Refused,
            DialProblem::Itself | DialProblem::HasSession | DialProblem::Other(_) => DialFailureKind::Other,
        };
        Self { why: events::why(problem), kind }
    }

    /// Whether the reason is the same, apart from numbers.
    pub(crate) fn has_same_reason(&self, other: &Self) -> bool {
        self.kind == other.kind && is_same_reason(&self.why, &other.why)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use qmesh_transport::{Authority, Identity};
    use tokio::time::sleep;

    use super::*;
    use crate::supervisor::Tree;

    /// If the call were sent earlier, a failed start would be reported as *not sent* while its frames are in
    /// flight.
    #[tokio::test(start_paused = true)]
    async fn a_stream_call_is_sent_only_after_its_actor_start_is_confirmed() {
        let identity = Identity::issued_by(&Authority::ephemeral("tests").unwrap());
        let peer = Peer::new(identity.credentials("peer").unwrap().id());
        let supervisor = SupervisorRef::root("node", Arc::new(Tree::new(Arc::default()))).await.unwrap();
        *peer.supervisor.lock() = Some(supervisor.clone());
        for is_awaited in [true, false] {
            let was_sent = Arc::new(AtomicBool::new(false));
            let sent_flag = Arc::clone(&was_sent);
            let mut starting = Box::pin(peer.start_stream(
                &Executor::Ambient,
                Box::pin(async move {
                    sent_flag.store(true, Relaxed);
                    Ok(())
                }),
            ));
            assert!(starting.as_mut().now_or_never().is_none(), "the start waits for the supervisor's reply");
            sleep(Duration::from_millis(10)).await;
            assert!(!was_sent.load(Relaxed), "the actor is running, but must not send yet");
            if is_awaited {
                starting.await.unwrap();
            } else {
                drop(starting);
            }
            sleep(Duration::from_millis(10)).await;
            assert_eq!(was_sent.load(Relaxed), is_awaited);
        }
        supervisor.end().await;
        let failure =
            peer.start_stream(&Executor::Ambient, Box::pin(async { unreachable!() })).await.unwrap_err();
        assert_eq!(failure.outcome(), crate::call::Outcome::NotSent, "{failure}");
    }
}
