//! One peer's session: handshake, authentication, limits and drain.

use std::{
    mem::DropGuard,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use qmesh::{Caller, Code};
use qmesh_ingress::{
    Named,
    budget::{Account, Exhausted},
};
use qmesh_qtalk::{Address, Arrival, Call, Handlers, Peer, PeerConfig, Room, Session, SessionError, Visitor};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    ListenerState,
    exchange::{self, Unwritten},
    offers::Offers,
};
use crate::dispatch::{
    access::{self, CHECK_EVERY, RequestAuth},
    status::Status,
};

/// Maximum frame size for an unauthenticated peer. A larger call is not read.
const UNAUTHENTICATED_FRAME_BYTES_MAX: usize = 16 << 10;

/// Memory reserved for each session: its tasks and its buffers.
pub(crate) const SESSION_BYTES: usize = 64 << 10;
/// Memory reserved while a peer has stopped reading, for the errors and control messages in its session's
/// output.
const STALLED_OUTPUT_BYTES: usize = 1 << 20;

/// State shared by the calls of one session.
pub(super) struct SessionState {
    pub(super) listener_state: Arc<ListenerState>,
    /// The authenticated caller, and when its credentials expire.
    pub(super) authenticated: Named,
    /// The calls in flight. The drain waits for them.
    pub(super) calls: TaskTracker,
    /// The peer's services and callbacks. Weak to avoid a reference cycle: the services and callbacks hold
    /// the peer, whose handlers hold this state.
    pub(super) offers: Weak<Offers>,
    /// Whether a call has arrived since the last idle check.
    was_used: AtomicBool,
    /// The memory of the responses that were passed to the session since its last flush started.
    unwritten: Mutex<Vec<Unwritten>>,
    has_unwritten: Notify,
}

/// Serves an incoming connection: completes the handshake, then handles the peer's calls until its session
/// ends.
pub(super) async fn serve(listener_state: Arc<ListenerState>, incoming: Arrival) {
    let shared = &listener_state.shared;
    let _counted = (
        listener_state.sessions.reserve(1, usize::MAX),
        shared.counters.qtalk_sessions.reserve(1, usize::MAX),
    );
    let _signal_input_end =
        (listener_state.settings.address == Address::Stdio).then(|| shared.input_ended.drop_guard_ref());
    let remote = incoming.remote_address();
    let budget = &shared.memory.budget;
    let account = remote.map_or_else(|| budget.account("<local>"), |remote| budget.address(remote.ip()));
    let account = account.lasting();
    let Ok(_reservation) = account.reserve(SESSION_BYTES) else {
        return shared.counters.count_broken_connection();
    };
    let handshake =
        incoming.present(listener_state.certificate.current()).handshake(Some(shared.node.credentials()));
    let handshake = timeout(shared.limits.handshake_time, Box::pin(handshake));
    let Some(accepted) = shared.drain_started.run_until_cancelled(handshake).await else { return };
    let accepted = match accepted.unwrap_or_else(|late| Err(late.into())) {
        Ok(accepted) => accepted,
        Err(error) => {
            shared.counters.count_broken_connection();
            return tracing::debug!(target: "qmesh::gateway", ?remote, %error, "a qtalk handshake has failed");
        }
    };
    // Closes the session on drop, because its call tasks would otherwise keep it open.
    let session_guard = DropGuard::new(accepted.session.clone(), |session| session.close());
    match Box::pin(identify_caller(&listener_state, &accepted)).await {
        Ok(authenticated) => {
            Box::pin(serve_calls(Arc::clone(&listener_state), accepted.session, authenticated)).await
        }
        Err(status) => Box::pin(refuse(&listener_state, accepted.session, account, status)).await,
    }
    session_guard.close();
    session_guard.closed().await;
}

/// Authenticates the peer. `accepted` holds its session and the credentials that it presented.
async fn identify_caller(listener_state: &ListenerState, accepted: &Visitor) -> Result<Named, Status> {
    if let (Some(authenticated), None, None) =
        (&listener_state.without_proof, &accepted.certificate, &accepted.token)
    {
        return Ok(authenticated.clone());
    }
    let peer = access::Peer {
        is_on_loopback: accepted.address.is_none_or(|address| address.ip().to_canonical().is_loopback()),
        certificate: accepted.certificate.clone(),
        is_plaintext: false,
    };
    let auth = RequestAuth { peer: Arc::new(peer), authorization: None };
    let takes_tokens = matches!(listener_state.settings.address, Address::Ws(..) | Address::Wss(..));
    let authenticated = listener_state.shared.authenticate(&auth, accepted.token.as_deref()).await;
    authenticated.map_err(|status| match accepted.certificate {
        None if !takes_tokens => {
            Status::refusal(Code::Unauthenticated, "a certificate of the mesh is needed")
        }
        _ => status,
    })
}

/// Reports an authentication failure to the peer. qtalk can only do so in the response to a call.
async fn refuse(listener_state: &ListenerState, session: Session, account: Account, why: Status) {
    let mut config = PeerConfig::new(listener_state.settings.codec);
    config.channel_room = Some(room(usize::MAX, account));
    (config.frame_bytes_max, config.held_bytes_max) =
        (UNAUTHENTICATED_FRAME_BYTES_MAX, UNAUTHENTICATED_FRAME_BYTES_MAX);
    let (reported, text) = (CancellationToken::new(), why.message_with_outcome());
    let on_report = reported.clone();
    let handlers = Handlers::new().raw("", move |call: Call| {
        let (on_report, text) = (on_report.clone().drop_guard(), text.clone());
        async move {
            let _on_report = on_report;
            Ok(call.fail(&text).await?)
        }
    });
    let (peer, shared) = (Peer::new(session, config, handlers), &listener_state.shared);
    tokio::select! {
        _ = closed(&peer, &shared.node) => {}
        () = reported.cancelled() => {}
        () = shared.draining() => {}
        () = sleep(shared.limits.handshake_time) => {}
    }
}

/// Serves calls. Returns when the session has ended, or must be closed.
async fn serve_calls(listener_state: Arc<ListenerState>, session: Session, authenticated: Named) {
    let (offers, calls) = (Arc::<Offers>::default(), TaskTracker::new());
    let state = Arc::new(SessionState {
        listener_state,
        authenticated,
        calls,
        offers: Arc::downgrade(&offers),
        was_used: false.into(),
        unwritten: Mutex::default(),
        has_unwritten: Notify::new(),
    });
    let handlers = Handlers::new().raw("", {
        let state = Arc::clone(&state);
        let limiter = state.listener_state.shared.request_limiter();
        move |call: Call| {
            state.was_used.store(true, Relaxed);
            // The calls after this one are refused before they reach a handler.
            if state.calls.len() + 1 >= limiter.max() {
                limiter.report();
            }
            state.calls.track_future(exchange::answer(Arc::clone(&state), call))
        }
    });
    let (shared, caller) = (&state.listener_state.shared, &state.authenticated.caller);
    let peer = Peer::new(session, config(&state.listener_state, caller), handlers);
    state.calls.close();
    let drained = async {
        shared.draining().await;
        state.calls.wait().await;
    };
    let auth_expired = async {
        let status = shared.auth_expiry(&state.authenticated).await;
        // Streams detect invalid credentials themselves, so give them time to report it. New calls are
        // already rejected.
        sleep(2 * CHECK_EVERY).await;
        status.text
    };
    let why = tokio::select! {
        biased;
        error = closed(&peer, &shared.node) => error.to_string(),
        () = drained => "the gateway is stopping".to_owned(),
        why = auth_expired => why,
        why = state.charge_output(peer.session()) => why.to_string(),
        () = state.should_evict(&offers) => "the listener is full, and the session is idle".to_owned(),
    };
    tracing::debug!(target: "qmesh::gateway", %caller, why, "a qtalk session has ended");
}

/// Waits for the session's end, and reports a panic of its tasks.
async fn closed(peer: &Peer, node: &qmesh::NodeRef) -> SessionError {
    let why = peer.closed().await;
    if let SessionError::Panicked(message) = &why {
        node.task_group("gateway/qtalk").report_panic(&message.to_string());
    }
    why
}

fn config(listener_state: &ListenerState, caller: &Caller) -> PeerConfig {
    let (mut config, limits) =
        (PeerConfig::new(listener_state.settings.codec), &listener_state.shared.limits);
    config.frame_bytes_max = limits.message_bytes_max;
    config.held_bytes_max = limits.message_bytes_max.saturating_mul(4);
    config.calls_max = limits.requests_per_connection as usize;
    config.shared_room = Some(room(limits.bodies_bytes_max, listener_state.frame_budget.caller(caller)));
    config.channel_room = Some(room(usize::MAX, listener_state.shared.memory.account(caller).lasting()));
    (config.request_timeout, config.answer_timeout) = (limits.body_time, limits.idle_time);
    config
}

fn room(bytes_max: usize, account: Account) -> Room {
    Room::delegated(bytes_max, move |from, to| account.resize(from, to).is_ok())
}

impl SessionState {
    /// Releases the memory of a response once it has left the session's buffers. That may be after its call
    /// has ended.
    pub(super) fn release_when_flushed(&self, unwritten: Unwritten) {
        self.unwritten.lock().push(unwritten);
        self.has_unwritten.notify_one();
    }

    /// Releases the memory of responses as the session writes them. Resolves if the peer has stopped reading,
    /// and the rest of the output does not fit.
    async fn charge_output(&self, session: &Session) -> Exhausted {
        let account = self.listener_state.shared.memory.account(&self.authenticated.caller).lasting();
        loop {
            let _idle = timeout(CHECK_EVERY, self.has_unwritten.notified()).await;
            let _unwritten = std::mem::take(&mut *self.unwritten.lock());
            if timeout(CHECK_EVERY, session.flushed()).await.is_err()
                && let Err(why) = account.while_blocked(STALLED_OUTPUT_BYTES, session.flushed()).await
            {
                return why;
            }
        }
    }

    /// Resolves when the session is idle while new peers wait for a slot. qtalk has no pings, so an idle
    /// session is kept while the listener has capacity. A peer with services or callbacks is never idle.
    async fn should_evict(&self, offers: &Offers) {
        let limits = &self.listener_state.shared.limits;
        let sessions_max = self.listener_state.shared.session_limiter(SESSION_BYTES).max();
        loop {
            sleep(limits.handshake_time).await;
            let is_idle =
                !self.was_used.swap(false, Relaxed) && self.calls.is_empty() && offers.is_empty().await;
            if is_idle && self.listener_state.sessions.current() >= sessions_max {
                return;
            }
        }
    }
}
