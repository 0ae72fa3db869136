//! An endpoint on another node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use qmesh_discovery::NodeRecord;
use qmesh_transport::{Address, NodeId};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout_at},
};

use crate::{
    call::{Failure, Reason},
    client::{
        Route,
        outgoing::{
            self,
            calls::ChannelCaller,
            open::{self, OpenChannel},
        },
        routing::load::Load,
    },
    config::deadline_after,
    limit::Limit,
    node::{NodeInner, Peer, Target, peers::peer::SessionHold},
    supervisor::Work,
    task::{self, Executor},
    wire::link::{CallingEnd, Link},
};

/// Time that one attempt waits for a session. The attempt then fails as *not sent: unreachable*, and the next
/// endpoint is tried.
const SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// An endpoint on another node, and the channel to it once that is open.
#[derive(Debug)]
pub(crate) struct PeerEndpoint {
    peer: Arc<Peer>,
    name: String,
    incarnation: u64,
    load: Arc<Load>,
    channel: ArcSwapOption<ChannelCaller>,
    /// Held while a call opens the channel, so that other calls wait for the same channel.
    opening: Mutex<()>,
    is_opening_in_background: AtomicBool,
}

/// The network path (such as QUIC or a Unix socket) of the session with an endpoint's node.
pub(crate) struct SessionPath {
    pub(crate) name: &'static str,
    pub(crate) round_trip_us: i64,
}

impl PeerEndpoint {
    pub(crate) fn new(peer: Arc<Peer>, record: &NodeRecord) -> Self {
        Self {
            peer,
            name: record.name.clone(),
            incarnation: record.incarnation,
            load: Arc::default(),
            channel: ArcSwapOption::empty(),
            opening: Mutex::default(),
            is_opening_in_background: AtomicBool::new(false),
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.peer.id()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether this endpoint belongs to `peer`, and has the same incarnation as `record`.
    pub(crate) fn matches_record(&self, record: &NodeRecord, peer: &Arc<Peer>) -> bool {
        Arc::ptr_eq(&self.peer, peer) && self.incarnation == record.incarnation
    }

    /// Whether the current session is with the incarnation of the node that was picked, not with a
    /// later one.
    pub(crate) fn is_same_incarnation(&self) -> bool {
        self.peer.current().is_some_and(|link| link.incarnation() == self.incarnation)
    }

    /// Returns this endpoint as the target of a reference. The session may have a later incarnation than the
    /// directory.
    pub(crate) fn target(&self) -> Target {
        let incarnation = self.peer.current().map_or(self.incarnation, |link| link.incarnation());
        Target { node: self.node(), incarnation, callback: None }
    }

    /// Whether calls may go here: the session is up, or was not tried yet.
    #[inline]
    pub(crate) fn is_usable(&self) -> bool {
        self.peer.is_usable()
    }

    /// Whether there is a session with the node.
    #[inline]
    pub(crate) fn is_connected(&self) -> bool {
        self.peer.is_connected()
    }

    /// The path of the session, if there is one.
    pub(crate) fn path(&self) -> Option<SessionPath> {
        let link = self.peer.current()?;
        let round_trip = link.session().stats().round_trip.as_micros();
        Some(SessionPath {
            name: link.path_name(),
            round_trip_us: i64::try_from(round_trip).unwrap_or(i64::MAX),
        })
    }

    /// The peer's address in the session, if there is one, and whether this node has dialled it.
    pub(crate) fn address(&self) -> Option<(Address, bool)> {
        let link = self.peer.current()?;
        Some((link.session().remote_address(), link.is_dialled()))
    }

    /// The reasons why a path upgrade failed, keyed by the name of each path tried.
    pub(crate) fn blocked_paths(&self) -> BTreeMap<String, String> {
        self.peer.blocked_paths()
    }

    /// Requests a session with the node, so that it can be called.
    pub(crate) fn request_session(&self, node: &NodeInner) {
        if self.is_usable() {
            self.peer.request_session(node);
        }
    }

    /// Whether the service declares the method idempotent.
    pub(crate) fn is_idempotent(&self, method: usize) -> bool {
        self.channel.load().as_ref().is_some_and(|channel| channel.is_idempotent(method))
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.channel.load().as_ref().is_some_and(|channel| channel.is_durable())
    }

    /// The session's minimum round-trip time, or zero without a session.
    pub(crate) fn distance(&self) -> Duration {
        self.peer.current().map(|link| link.distance()).unwrap_or_default()
    }

    /// The endpoint's queueing delay, as reported in its last reply.
    pub(crate) fn queue_wait(&self) -> Duration {
        self.load.queue_wait()
    }

    /// Whether the last calls of this method were answered within a millisecond.
    #[inline]
    pub(crate) fn is_quick(&self, method: usize) -> bool {
        self.load.is_quick(method)
    }

    /// Opens the channel for later sends, with at most one task at a time. Does nothing outside a runtime.
    pub(crate) fn open_in_background(self: &Arc<Self>, node: &Arc<NodeInner>, route: &Arc<Route>) {
        if tokio::runtime::Handle::try_current().is_err() || self.is_opening_in_background.swap(true, Relaxed)
        {
            return;
        }
        let (this, own, route) = (Arc::clone(self), Arc::clone(node), Arc::clone(route));
        task::spawn_in(node.tasks(), async move {
            let deadline = deadline_after(Instant::now(), own.config().call_timeout);
            match this.open_channel(&own, &route, deadline).await {
                Ok(channel) => channel.request_updates(),
                Err(failure) => {
                    tracing::debug!(target: "qmesh::client", peer = this.name(), %failure, "a channel was not opened");
                    tokio::time::sleep(SESSION_TIMEOUT).await;
                }
            }
            this.is_opening_in_background.store(false, Relaxed);
        });
    }

    /// The channel, if it is open.
    pub(crate) fn channel(&self) -> Option<Arc<ChannelCaller>> {
        self.channel.load_full().filter(|channel| channel.is_live())
    }

    /// Opens the channel, unless it is open. Waits for a session, which is dialled if there is
    /// none.
    ///
    /// A failure is *not sent* or *not executed*.
    pub(crate) async fn open_channel(
        &self,
        node: &Arc<NodeInner>,
        route: &Route,
        deadline: Instant,
    ) -> Result<Arc<ChannelCaller>, Failure> {
        let timed_out = |_elapsed| {
            Failure::not_sent(Reason::DeadlineExceeded, format!("{} could not be reached in time", self.name))
        };
        let _opening = timeout_at(deadline, self.opening.lock()).await.map_err(timed_out)?;
        if let Some(open) = self.channel() {
            return Ok(open);
        }
        let link = self.wait_for_session(node, route, deadline).await?;
        let limits = &node.config().limits;
        let codec = route.spec.codec;
        let OpenChannel { opened, frames, writer, pace } =
            open::open(link.session(), route.open_request(), limits, Some(&link), deadline).await?;
        let (tally, turns) = (Arc::clone(&node.counters().one_way), Arc::clone(&route.turns));
        let channel = Arc::new(
            ChannelCaller::new(opened, codec, Arc::clone(&self.load), tally, turns)
                .with_pacer(pace)
                .with_limiter(node.limiters.get(Limit::ChannelCalls)),
        );
        link.add_caller(Arc::<ChannelCaller>::clone(&channel));
        // Store the channel before the next await, so that the next call can use it even if this call is
        // cancelled.
        self.channel.store(Some(Arc::clone(&channel)));
        route.count_opened_channel();
        let running = outgoing::calls::run(Arc::clone(&channel), frames, writer);
        let started = self.peer.start_channel(link.executor(), running).await;
        started.map_err(|why| Failure::not_sent(Reason::ConnectionLost, why))?;
        Ok(channel)
    }

    /// Waits for a session with the node, which is dialled if there is none.
    ///
    /// A failure is *not sent*, or *not executed* if the client's reference names an earlier incarnation of
    /// the node.
    pub(crate) async fn wait_for_session(
        &self,
        node: &Arc<NodeInner>,
        route: &Route,
        deadline: Instant,
    ) -> Result<Arc<Link>, Failure> {
        // Time out before the deadline, so that the call has time to try another endpoint.
        let timed_out = |_elapsed| Failure::not_sent(Reason::Unreachable, "no session in time");
        let session = timeout_at(Instant::now() + SESSION_TIMEOUT, self.peer.link(node, deadline));
        let link = session.await.map_err(timed_out)??;
        route.spec.target.map_or(Ok(()), |target| target.check_session(&link)).map(|()| link)
    }

    /// Keeps a session open for a call with streams, even if a newer session replaces it.
    pub(crate) fn hold_session(&self, link: &Arc<Link>) -> SessionHold {
        self.peer.hold_session(link)
    }

    /// Runs the channel of a call with streams as a child of the connection's actor.
    ///
    /// A failure is *not sent*.
    pub(crate) async fn start_stream(&self, executor: &Executor, work: Work) -> Result<(), Failure> {
        self.peer.start_stream(executor, work).await
    }
}

// === impl PeerEndpoint ===

impl Drop for PeerEndpoint {
    fn drop(&mut self) {
        if let Some(channel) = self.channel.load_full() {
            channel.retire();
        }
    }
}

impl Failure {
    /// Names the peer at which the call failed, unless it ran on this node.
    pub(crate) fn at_peer(self, remote: Option<&PeerEndpoint>) -> Self {
        match remote {
            Some(remote) => self.at(remote.name()),
            None => self,
        }
    }
}
