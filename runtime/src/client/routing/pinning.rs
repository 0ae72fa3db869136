//! Pinning: a client sticks to one endpoint, where its calls start in the order in which they were issued.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{
            AtomicUsize,
            Ordering::{AcqRel, Acquire},
        },
    },
    task::{Poll, Waker},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::{
    sync::OwnedMutexGuard,
    task::yield_now,
    time::{Instant, error::Elapsed, timeout_at},
};
use try_lock::{Locked, TryLock};

use crate::{
    call::{Failure, Reason},
    client::{
        Choice, PeerEndpoint,
        outgoing::{answer::Classify, calls::ChannelCaller},
        retry::attempts::{CallAttempts, ReachedEndpoint},
    },
    service::RawReply,
    task,
};

/// State shared by all clones of a pinned client.
#[derive(Debug, Default)]
pub(crate) struct Pinning {
    /// The endpoint, once the first call has picked it. For a remote endpoint, a single channel preserves
    /// call order. A call that can start immediately holds this lock until it has started. No thread ever
    /// sleeps on a `TryLock`, so it costs half as much as a mutex.
    endpoint: TryLock<Option<ReachedEndpoint>>,
    /// FIFO queue for calls that cannot start immediately. Each holds this lock until it has started.
    queue: Arc<tokio::sync::Mutex<()>>,
    /// The number of queued calls. New calls must not overtake them.
    queued: AtomicUsize,
}

/// Permission to start a call. Dropping it lets the next call start.
pub(crate) struct TurnPermit {
    _first_in_queue: OwnedMutexGuard<()>,
    _queued: QueuedCall,
}

/// Counts a call in [`Pinning::queued`] until it is dropped.
struct QueuedCall(Arc<Pinning>);

/// A call's turn at the pinned endpoint. The next call waits until `turn` is dropped.
pub(crate) struct PinnedTurn {
    pub(crate) turn: TurnPermit,
    pub(crate) endpoint: ReachedEndpoint,
}

impl Pinning {
    /// Locks the endpoint, if it accepts calls and no other call is about to start. The next call can start
    /// once the guard is dropped.
    #[inline(always)]
    pub(crate) fn try_endpoint(&self) -> Option<Locked<'_, Option<ReachedEndpoint>>> {
        let endpoint = self.endpoint.try_lock().filter(|_| self.queued.load(Acquire) == 0)?;
        endpoint.as_ref().is_some_and(ReachedEndpoint::is_open).then_some(endpoint)
    }

    /// Runs `work` with the endpoint locked. A call on another thread may hold the lock while it encodes
    /// large arguments.
    async fn with_endpoint<T>(&self, work: impl FnOnce(&mut Option<ReachedEndpoint>) -> T) -> T {
        loop {
            if let Some(mut endpoint) = self.endpoint.try_lock() {
                return work(&mut endpoint);
            }
            yield_now().await;
        }
    }

    /// Waits until all earlier calls have started and the endpoint accepts calls.
    ///
    /// # Errors
    /// *Not sent*, if the endpoint is lost or the deadline has passed.
    ///
    /// # Cancel safety
    /// Cancel safe: the turn passes to the next call.
    pub(crate) async fn wait_for_turn(
        self: &Arc<Self>,
        attempts: &mut CallAttempts,
    ) -> Result<PinnedTurn, Failure> {
        if attempts.node.has_ended() {
            return Err(attempts.node.stopped_failure());
        }
        self.queued.fetch_add(1, AcqRel);
        let queued = QueuedCall(Arc::clone(self));
        let first = timeout_at(attempts.deadline(), Arc::clone(&self.queue).lock_owned()).await;
        let turn = TurnPermit { _first_in_queue: first.map_err(turn_timed_out)?, _queued: queued };
        if let Some(end) =
            attempts.route.referred().and_then(|referred| referred.permanent_failure(&attempts.node))
        {
            return Err(end);
        }
        attempts.prepare().await?;
        let endpoint = match self.with_endpoint(|known| known.clone()).await {
            None => attempts.reach_endpoint().await?,
            Some(ReachedEndpoint::Local(local)) if local.is_closed() => {
                return Err(endpoint_lost(Reason::Unavailable, attempts.node.name()));
            }
            Some(ReachedEndpoint::Remote { remote, channel }) if !channel.is_live() => {
                let channel = replace_channel(attempts, &remote, &channel).await?;
                ReachedEndpoint::Remote { remote, channel }
            }
            Some(endpoint) => endpoint,
        };
        match &endpoint {
            ReachedEndpoint::Local(local) => local.report_pinning(),
            ReachedEndpoint::Remote { channel, .. } => channel.report_pinning(),
        }
        self.with_endpoint(|known| *known = Some(endpoint.clone())).await;
        attempts.check_version(endpoint.remote())?;
        Ok(PinnedTurn { turn, endpoint })
    }
}

impl PinnedTurn {
    /// Makes a call with encoded arguments, and passes the turn on once the call has started.
    pub(crate) fn call_encoded(
        self,
        mut attempts: CallAttempts,
        arguments: Bytes,
        classify: Classify<'_>,
    ) -> BoxFuture<'_, Result<RawReply, Failure>> {
        Box::pin(async move {
            let (remote, channel) = match self.endpoint {
                ReachedEndpoint::Local(local) => {
                    return in_turn(self.turn, attempts.call_local(&local, &arguments)).await;
                }
                ReachedEndpoint::Remote { remote, channel } => (remote, channel),
            };
            let (codec, terms) = (channel.codec(), &mut attempts.terms);
            let choice = Choice::remote(&attempts.node, &attempts.route, &remote).pinned(true);
            let sent = terms.send_attempt(choice, &channel, &arguments, Instant::now(), Waker::noop());
            drop(self.turn);
            let answer = match sent {
                Ok(call) => terms.end_attempt(call.await, |reply| classify(codec, reply)),
                Err(failure) => Err(failure),
            };
            answer.map_err(|failure| failure.at(remote.name()))
        })
    }
}

/// Awaits a pinned client's local call or send. The first poll of `call` delivers the request to the
/// service's queue or layers. `turn` is then dropped, which lets the client's next call start.
pub(crate) async fn in_turn<T>(turn: TurnPermit, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    let first = task::poll_once(call.as_mut()).await;
    drop(turn);
    match first {
        Poll::Ready(answer) => answer,
        Poll::Pending => call.await,
    }
}

/// Opens a new channel to the endpoint after the session of the `retired` channel was replaced. To preserve
/// order, first waits for all replies on the retired channel.
async fn replace_channel(
    attempts: &CallAttempts,
    remote: &PeerEndpoint,
    retired: &ChannelCaller,
) -> Result<Arc<ChannelCaller>, Failure> {
    timeout_at(attempts.deadline(), retired.wait_until_idle()).await.map_err(turn_timed_out)?;
    if retired.is_lost() {
        return Err(endpoint_lost(Reason::ConnectionLost, remote.name()));
    }
    let opened = remote.open_channel(&attempts.node, &attempts.route, attempts.deadline()).await;
    let channel = opened.map_err(|failure| failure.at(remote.name()))?;
    if !remote.is_same_incarnation() {
        return Err(endpoint_lost(Reason::ConnectionLost, remote.name()));
    }
    Ok(channel)
}

fn turn_timed_out(_: Elapsed) -> Failure {
    let detail = "earlier calls on the pinned client did not start in time";
    Failure::not_sent(Reason::DeadlineExceeded, detail)
}

fn endpoint_lost(reason: Reason, endpoint: &str) -> Failure {
    let detail = "the endpoint to which the client is pinned was lost; call `pinned` again for another one";
    Failure::not_sent(reason, detail).at(endpoint)
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        self.0.queued.fetch_sub(1, AcqRel);
    }
}

impl ReachedEndpoint {
    pub(crate) fn remote(&self) -> Option<&PeerEndpoint> {
        match self {
            Self::Local(_) => None,
            Self::Remote { remote, .. } => Some(remote),
        }
    }

    #[inline]
    fn is_open(&self) -> bool {
        match self {
            Self::Local(local) => !local.is_closed(),
            Self::Remote { channel, .. } => channel.is_live(),
        }
    }
}
