//! One peer's session: handshake, authentication, limits and drain.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use qmesh::Code;
use qmesh_ingress::Named;
use qmesh_qtalk::{Address, Arrival, Call, Handlers, Peer, PeerConfig, Session, Visitor};
use tokio::time::{sleep, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Listening, exchange, offers::Offers};
use crate::dispatch::{
    access::{self, CHECK_EVERY, RequestAuth},
    status::Status,
};

/// Maximum frame size for an unauthenticated peer. A larger call is not read.
const NAMELESS_FRAME_BYTES_MAX: usize = 16 << 10;

/// When frames above 16 KiB have filled the listener's `bodies_bytes_max`, each session may still use that
/// limit divided by this number. Beyond that, the call fails. A session never holds more than four times
/// `message_bytes_max`.
const RESERVE_DIVISOR: usize = 256;

/// State shared by the calls of one session.
pub(super) struct Served {
    pub(super) listening: Arc<Listening>,
    pub(super) named: Named,
    /// The calls in flight. The drain waits for them.
    pub(super) calls: TaskTracker,
    /// Weak, since the offers hold the peer, whose handlers hold this state.
    pub(super) offers: Weak<Offers>,
    /// Whether a call has arrived since the last idle check.
    was_used: AtomicBool,
}

/// Closes a session on drop, because its call tasks would otherwise keep it open.
struct Ending(Session);

/// Serves a peer until its session ends.
pub(super) async fn serve(listening: Arc<Listening>, arrival: Arrival) {
    let shared = &listening.shared;
    let _counted =
        (listening.sessions.take(1, usize::MAX), shared.counters.qtalk_sessions.take(1, usize::MAX));
    let _ends_input =
        (listening.settings.address == Address::Stdio).then(|| shared.input_ended.drop_guard_ref());
    let remote = arrival.remote_address();
    let handshake =
        arrival.present(listening.certificate.current()).handshake(Some(shared.node.credentials()));
    let handshake = timeout(shared.limits.handshake_time, Box::pin(handshake));
    let Some(visitor) = shared.drain_begun.run_until_cancelled(handshake).await else { return };
    let visitor = match visitor.unwrap_or_else(|late| Err(late.into())) {
        Ok(visitor) => visitor,
        Err(error) => {
            shared.counters.count_broken_connection();
            return tracing::debug!(target: "qmesh::gateway", ?remote, %error, "a qtalk handshake has failed");
        }
    };
    let ending = Ending(visitor.session.clone());
    match name(&listening, &visitor) {
        Ok(named) => Box::pin(answer_calls(Arc::clone(&listening), visitor.session, named)).await,
        Err(status) => Box::pin(refuse(&listening, visitor.session, status)).await,
    }
    ending.0.close();
    ending.0.closed().await;
}

fn name(listening: &Listening, visitor: &Visitor) -> Result<Named, Status> {
    if let (Some(named), None, None) = (&listening.without_proof, &visitor.certificate, &visitor.token) {
        return Ok(named.clone());
    }
    let peer = access::Peer {
        is_on_loopback: visitor.address.is_none_or(|address| address.ip().to_canonical().is_loopback()),
        certificate: visitor.certificate.clone(),
        is_plaintext: false,
    };
    let auth = RequestAuth { peer: Arc::new(peer), authorization: None };
    let takes_tokens = matches!(listening.settings.address, Address::Ws(..) | Address::Wss(..));
    let named = listening.shared.name(&auth, visitor.token.as_deref());
    named.map_err(|status| match visitor.certificate {
        None if !takes_tokens => {
            Status::refusal(Code::Unauthenticated, "a certificate of the mesh is needed")
        }
        _ => status,
    })
}

/// Reports an authentication failure to the peer. qtalk can only do so in the response to a call.
async fn refuse(listening: &Listening, session: Session, why: Status) {
    let mut config = PeerConfig::new(listening.settings.codec);
    (config.frame_bytes_max, config.held_bytes_max) = (NAMELESS_FRAME_BYTES_MAX, NAMELESS_FRAME_BYTES_MAX);
    let (told, text) = (CancellationToken::new(), why.sentence());
    let tells = told.clone();
    let handlers = Handlers::new().raw("", move |call: Call| {
        let (tells, text) = (tells.clone().drop_guard(), text.clone());
        async move {
            let _tells = tells;
            Ok(call.fail(&text).await?)
        }
    });
    let (peer, shared) = (Peer::new(session, config, handlers), &listening.shared);
    tokio::select! {
        _ = peer.closed() => {}
        () = told.cancelled() => {}
        () = shared.draining() => {}
        () = sleep(shared.limits.handshake_time) => {}
    }
}

/// Returns when the session has ended, or has to end.
async fn answer_calls(listening: Arc<Listening>, session: Session, named: Named) {
    let (offers, calls) = (Arc::<Offers>::default(), TaskTracker::new());
    let served =
        Arc::new(Served { listening, named, calls, offers: Arc::downgrade(&offers), was_used: false.into() });
    let handlers = Handlers::new().raw("", {
        let served = Arc::clone(&served);
        move |call: Call| {
            served.was_used.store(true, Relaxed);
            served.calls.track_future(exchange::answer(Arc::clone(&served), call))
        }
    });
    let (shared, caller) = (&served.listening.shared, &served.named.caller);
    let peer = Peer::new(session, config(&served.listening), handlers);
    served.calls.close();
    let drained = async {
        shared.draining().await;
        served.calls.wait().await;
    };
    let lapsed = async {
        let status = shared.lapse(&served.named).await;
        // Streams detect invalid credentials themselves, so give them time to report it. New calls are
        // already rejected.
        sleep(2 * CHECK_EVERY).await;
        status.text
    };
    let why = tokio::select! {
        biased;
        error = peer.closed() => error.to_string(),
        () = drained => "the gateway is stopping".to_owned(),
        why = lapsed => why,
        () = served.is_in_the_way(&offers) => "the listener is full, and the session is idle".to_owned(),
    };
    tracing::debug!(target: "qmesh::gateway", %caller, why, "a qtalk session has ended");
}

fn config(listening: &Listening) -> PeerConfig {
    let (mut config, limits) = (PeerConfig::new(listening.settings.codec), &listening.shared.limits);
    config.frame_bytes_max = limits.message_bytes_max;
    config.held_bytes_max = limits.message_bytes_max.saturating_mul(4);
    config.calls_max = limits.requests_per_connection as usize;
    config.shared_room = Some(listening.room.clone());
    config.reserved_bytes = limits.bodies_bytes_max / RESERVE_DIVISOR;
    (config.request_timeout, config.answer_timeout) = (limits.body_time, limits.idle_time);
    config
}

impl Served {
    /// Resolves when the session is idle while new peers wait for a slot. qtalk has no pings, so an idle
    /// session is kept while the listener has capacity. A peer with services or callbacks is never idle.
    async fn is_in_the_way(&self, offers: &Offers) {
        let limits = &self.listening.shared.limits;
        loop {
            sleep(limits.handshake_time).await;
            let is_idle =
                !self.was_used.swap(false, Relaxed) && self.calls.is_empty() && offers.is_empty().await;
            if is_idle && self.listening.sessions.now() >= limits.connections {
                return;
            }
        }
    }
}

// === impl Ending ===

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.close();
    }
}
