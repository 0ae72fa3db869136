//! The connection loop. It maintains one session with one peer, dials on request, and replaces a lost
//! session.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt;
use qmesh_transport::{Address, Backoff, CloseCode, NodeId, SessionClosed};
use tokio::{
    sync::{MutexGuard, mpsc},
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    config::deadline_after,
    events::{self, MeshEvent},
    node::{
        NodeInner, Peer,
        peers::{
            PeerEvent, accept, control_channel, dial::DialProblem, gossip, hello::GreetedSession, idle,
            observed, path_upgrade, peer::DialFailure, punch,
        },
    },
    task,
    wire::link::Link,
};

/// Time for a replaced (*retired*) session to finish its calls before it is closed. There is no limit while
/// it has streams, or after a path upgrade.
const RETIREMENT: Duration = Duration::from_secs(5);
/// Minimum time that a replaced session stays open. The peer may still open channels on it until it has
/// switched too.
const RETIREMENT_MIN: Duration = Duration::from_millis(500);
/// If a session lasted less than this, the next dial is delayed, because the same cause may end the next
/// session too.
const SHORT_LIVED: Duration = Duration::from_secs(1);
/// When both nodes dial simultaneously, the session dialled by the node with the lower id wins. After the
/// other node's session arrives, the node with the lower id waits this long for its own dial to finish.
const OWN_DIAL_GRACE: Duration = Duration::from_millis(300);
/// A peer that is not in the directory and has not been heard from is removed after this time.
const FORGET_AFTER: Duration = Duration::from_secs(30);

/// Time that an unneeded connection waits for a session request before its actor is stopped.
const IDLE_LINGER: Duration = Duration::from_secs(5);

/// The close reason for the loser of two sessions between the same nodes.
const DUPLICATE_SESSION: &str = "duplicate session: the two nodes keep their other session";
/// The close reason for an idle session.
const NOT_NEEDED: &str = "neither node needs it; the next call dials again";

/// The parameters for closing a session that accepts no new calls.
#[derive(Clone, Copy)]
struct Retirement {
    /// Time limit for calls without streams. If `None`, only their own deadlines apply.
    calls_timeout: Option<Duration>,
    /// The close reason sent to the peer.
    why: &'static str,
}

/// The reason a session ended.
enum ConnectionEnd {
    Lost(String),
    /// The peer is alive, and has closed this session in favour of another one.
    ClosedForAnother(String),
    Replaced(GreetedSession),
    /// Neither node needs the session.
    ClosedIdle,
}

/// Closes the session when the loop exits, even if it is stopped or panics.
struct LoopGuard<'a> {
    node: &'a NodeInner,
    peer: &'a Peer,
    adopted: MutexGuard<'a, mpsc::Receiver<Box<GreetedSession>>>,
}

/// Maintains the session with `peer` for as long as the connection's actor lives. `peer.adopted` is a queue
/// of the sessions that were established outside this loop, such as incoming ones.
pub(crate) async fn run(node: Arc<NodeInner>, peer: Arc<Peer>) -> Result<(), String> {
    let mut guard = LoopGuard { node: &node, peer: &peer, adopted: peer.adopted.lock().await };
    let adopted = &mut *guard.adopted;
    let (mut replacement, mut backoff, mut delay) = (None, redial_backoff(&node), Duration::ZERO);
    loop {
        let session = match replacement.take() {
            Some(session) => session,
            None => wait_for_session(&node, &peer, adopted, delay).await,
        };
        let since = Instant::now();
        match hold_session(&node, &peer, session, adopted).await {
            ConnectionEnd::Replaced(newer) => {
                replacement = Some(newer);
                continue;
            }
            ConnectionEnd::ClosedIdle => {
                peer.clear_idle_session();
                node.invalidate_routes();
            }
            ConnectionEnd::ClosedForAnother(why) => peer.clear_session(&why),
            ConnectionEnd::Lost(why) => {
                path_upgrade::record_lost_session(&node, &peer, &why);
                peer.clear_session(&why);
                suspect(&node, peer.id());
                node.report_lost_session(peer.id());
            }
        }
        delay = if since.elapsed() < SHORT_LIVED {
            backoff.next_delay(node.random().next())
        } else {
            backoff.reset();
            Duration::ZERO
        };
        node.notify_change();
    }
}

/// Marks the peer as suspect after its session was lost, except during this node's shutdown, which closes
/// sessions deliberately.
fn suspect(node: &NodeInner, peer: NodeId) {
    if node.has_ended() {
        return;
    }
    if let Some(record) = node.snapshot().node(peer) {
        let event = || MeshEvent::Suspected { peer: record.name.clone() };
        node.events().emit_limited(&node.events().sessions, event);
    }
    node.gopher_map().suspect(peer);
}

fn redial_backoff(node: &NodeInner) -> Backoff {
    Backoff::new(node.config().redial.0, node.config().redial.1)
}

/// Waits until the peer has dialled this node, or dials the peer when a session is requested. Does
/// not dial before `first_backoff` has passed.
async fn wait_for_session(
    node: &Arc<NodeInner>,
    peer: &Peer,
    adopted: &mut mpsc::Receiver<Box<GreetedSession>>,
    first_backoff: Duration,
) -> GreetedSession {
    if !first_backoff.is_zero() {
        tokio::select! {
            biased;
            Some(session) = adopted.recv() => return *session,
            () = sleep(first_backoff) => {}
        }
    }
    let mut backoff = redial_backoff(node);
    let waits_since = Instant::now();
    let mut last_in_directory = waits_since;
    loop {
        if node.snapshot().node(peer.id()).is_some() {
            last_in_directory = Instant::now();
            if !peer.is_usable() && !node.is_draining() {
                // The session was lost, but gossip reports the peer alive, so keep dialling.
                peer.request_session(node);
            } else if !peer.is_persistent() && !peer.is_requested() && waits_since.elapsed() >= IDLE_LINGER {
                node.send_peer_event(PeerEvent::ClosedIdle(peer.id()));
            }
        } else if peer.has_left.load(Relaxed) || last_in_directory.elapsed() >= FORGET_AFTER {
            // Remove the peer even if gossip still requests sessions with it in case it comes back.
            node.send_peer_event(PeerEvent::Unused(peer.id()));
        }
        tokio::select! {
            biased;
            Some(session) = adopted.recv() => return *session,
            () = peer.wait_for_request() => {}
            () = sleep(FORGET_AFTER / 4) => continue,
        }
        let problem = match dial_or_adopt(node, peer, adopted).await {
            Ok(session) => return session,
            Err(problem) => problem,
        };
        report_dial_failure(node, peer, &problem);
        tokio::select! {
            biased;
            Some(session) = adopted.recv() => return *session,
            () = sleep(backoff.next_delay(node.random().next())) => {}
        }
    }
}

fn report_dial_failure(node: &NodeInner, peer: &Peer, problem: &DialProblem) {
    let why = problem.to_string();
    peer.clear_session(&why);
    let snapshot = node.snapshot();
    match snapshot.node(peer.id()) {
        Some(record) if peer.record_dial_failure(DialFailure::new(problem)) => {
            let (peer, addresses) = (record.name.clone(), events::addresses(&record.addresses));
            let event = || MeshEvent::Unreachable { peer, addresses, why: events::why(why) };
            node.events().emit_limited(&node.events().sessions, event);
        }
        _ => tracing::debug!(target: "qmesh::runtime", peer = %peer.id(), why, "the peer cannot be reached"),
    }
    node.notify_change();
}

/// Dials the peer, or adopts an incoming session from it that arrives first.
///
/// If both nodes dialled simultaneously and each abandoned its dial for the other's session, both sessions
/// would close. So the node with the lower id, whose session wins, waits briefly for its own dial. A node
/// also waits if the adopted session came from its own earlier dial of a seed address. In that case the peer
/// may prefer the dial that this function started, which is newer and still in flight.
async fn dial_or_adopt(
    node: &Arc<NodeInner>,
    peer: &Peer,
    adopted: &mut mpsc::Receiver<Box<GreetedSession>>,
) -> Result<GreetedSession, DialProblem> {
    let mut dialling = pin!(dial(node, peer));
    let incoming = tokio::select! {
        biased;
        Some(session) = adopted.recv() => *session,
        dialled = &mut dialling => return dialled,
    };
    let own_id_is_lower = node.id() < peer.id();
    if (own_id_is_lower || incoming.link.is_dialled())
        && let Ok(Ok(dialled)) = timeout(OWN_DIAL_GRACE, dialling).await
    {
        let dialled_wins = incoming.link.is_replaced_by(&dialled.link, own_id_is_lower);
        let (winner, loser) = if dialled_wins { (dialled, incoming) } else { (incoming, dialled) };
        loser.link.close(CloseCode::REPLACED, DUPLICATE_SESSION);
        return Ok(winner);
    }
    Ok(incoming)
}

/// Dials the addresses of the peer, the cheapest path first, and then the relays.
async fn dial(node: &Arc<NodeInner>, peer: &Peer) -> Result<GreetedSession, DialProblem> {
    let snapshot = node.snapshot();
    let unknown = || DialProblem::Other("its address is not known".to_owned());
    let record = snapshot.node(peer.id()).ok_or_else(unknown)?;
    let mut addresses = peer.paths.lock().order(&record.addresses, Instant::now());
    addresses.extend(node.relays_to(peer.id()));
    let mut dialled = punch::dial(node, peer, addresses).await;
    path_upgrade::record_failed_dials(node, peer, &dialled);
    let failed_relays = dialled.failed.extract_if(.., |failed| matches!(failed.address, Address::Relay(_)));
    let relay_error = failed_relays.filter_map(|failed| failed.error).last();
    dialled
        .into_result()
        .map_err(|problem| problem.unwrap_or_else(DialProblem::no_address).and_relay(relay_error))
}

/// Uses a session until it ends or is replaced.
async fn hold_session(
    node: &Arc<NodeInner>,
    peer: &Arc<Peer>,
    session: GreetedSession,
    adopted: &mut mpsc::Receiver<Box<GreetedSession>>,
) -> ConnectionEnd {
    let GreetedSession { link, name, mut frames, mut writer } = session;
    node.localities.record_session(peer.id(), &link.session().remote_address());
    let idle_close = idle::wait_for_agreement(node, peer, &link);
    let emit = |event: MeshEvent| node.events().emit_limited(&node.events().sessions, || event);
    let path = link.path_name().to_owned();
    emit(MeshEvent::SessionUp { peer: name.clone(), path, dialled: link.is_dialled() });
    peer.set_session(Arc::clone(&link));
    node.notify_change();
    // Start gossiping with the peer immediately.
    node.gopher_map().greet(peer.id());
    node.announce_revocation_lists(&link);
    node.announce_policy(&link);
    node.remember_issuer(&link);
    let control = control_channel::run(node, Some(peer), &link, &mut frames, &mut writer);
    let ended = tokio::select! {
        biased;
        closed = link.session().closed() => ConnectionEnd::Lost(closed.to_string()),
        newer = wait_for_replacement(node, &link, adopted) => ConnectionEnd::Replaced(newer),
        () = idle_close => ConnectionEnd::ClosedIdle,
        newer = path_upgrade::find(node, peer, &link) => ConnectionEnd::Replaced(newer),
        why = accept::run(node, peer, &link) => ConnectionEnd::Lost(why),
        why = control => ConnectionEnd::Lost(why),
        never = observed::report(node, &link) => match never {},
        never = punch::while_relayed(node, peer, &link) => match never {},
        why = gossip::write(&link) => ConnectionEnd::Lost(why),
    };
    // Check the close code, because any of the loops above may be the first to see that the peer has replaced
    // the session.
    let ended = match (ended, link.session().closed().now_or_never()) {
        (ConnectionEnd::Lost(why), Some(SessionClosed::Peer { code: CloseCode::REPLACED, .. })) => {
            ConnectionEnd::ClosedForAnother(why)
        }
        (ended, _) => ended,
    };
    match &ended {
        ConnectionEnd::Lost(why) | ConnectionEnd::ClosedForAnother(why) => {
            emit(MeshEvent::SessionDown { peer: name, why: events::why(why) });
            link.close(CloseCode::PROTOCOL, why);
            node.report_driver_panic(&link);
        }
        ConnectionEnd::Replaced(newer) if newer.link.incarnation() != link.incarnation() => {
            let why = "the node has restarted";
            emit(MeshEvent::SessionReplaced { peer: name, why: why.to_owned() });
            link.close(CloseCode::REPLACED, why);
        }
        ConnectionEnd::Replaced(newer) => {
            emit(MeshEvent::SessionReplaced { peer: name.clone(), why: DUPLICATE_SESSION.to_owned() });
            // A session replaced only by a path upgrade still works, so it may finish all its calls.
            let calls_timeout = (newer.link.rank().path >= link.rank().path).then_some(RETIREMENT);
            let retirement = Retirement { calls_timeout, why: DUPLICATE_SESSION };
            retire_session(node, peer, GreetedSession { link, name, frames, writer }, retirement);
        }
        ConnectionEnd::ClosedIdle => {
            emit(MeshEvent::SessionDown { peer: name.clone(), why: NOT_NEEDED.to_owned() });
            let retirement = Retirement { calls_timeout: None, why: NOT_NEEDED };
            retire_session(node, peer, GreetedSession { link, name, frames, writer }, retirement);
        }
    }
    ended
}

/// Waits for a session that replaces `current`. Closes the sessions that do not.
async fn wait_for_replacement(
    node: &NodeInner,
    current: &Link,
    adopted: &mut mpsc::Receiver<Box<GreetedSession>>,
) -> GreetedSession {
    loop {
        let Some(newer) = adopted.recv().await else { std::future::pending().await };
        let own_id_is_lower = node.id() < current.session().peer().id();
        if current.is_replaced_by(&newer.link, own_id_is_lower) {
            return *newer;
        }
        newer.link.close(CloseCode::REPLACED, DUPLICATE_SESSION);
    }
}

/// Keeps a replaced or idle session open in a background task, until its calls in both directions have
/// finished.
fn retire_session(node: &Arc<NodeInner>, peer: &Arc<Peer>, replaced: GreetedSession, retirement: Retirement) {
    node.counters().retired_sessions.increment();
    if peer.retire_session(&replaced.link) {
        node.counters().cut_sessions.increment();
        let event = || MeshEvent::SessionCut { peer: replaced.name.clone() };
        node.events().emit_limited(&node.events().sessions, event);
    }
    let (weak, peer) = (Arc::downgrade(node), Arc::clone(peer));
    task::spawn_in(node.tasks(), async move {
        let GreetedSession { link, mut frames, mut writer, .. } = replaced;
        let Some(node) = weak.upgrade() else { return };
        tokio::select! {
            biased;
            _ = link.session().closed() => {}
            _ = accept::run(&node, &peer, &link) => {}
            _ = control_channel::run(&node, Some(&peer), &link, &mut frames, &mut writer) => {}
            () = wait_until_unused(&peer, &link, retirement.calls_timeout) => {}
        }
        link.close(CloseCode::REPLACED, retirement.why);
        node.report_driver_panic(&link);
    });
}

/// Waits until a retired session has no calls in flight in either direction. If `calls_timeout` is set, it
/// limits the wait for calls without streams.
async fn wait_until_unused(peer: &Peer, link: &Link, calls_timeout: Option<Duration>) {
    let calls_end = deadline_after(Instant::now(), calls_timeout.unwrap_or(Duration::MAX));
    sleep(RETIREMENT_MIN).await;
    loop {
        let mut channel_ended = pin!(peer.channel_ended());
        // Register before checking, so that a channel that closes in between is not missed.
        channel_ended.as_mut().enable();
        let waits_for_calls = link.is_busy() && Instant::now() < calls_end;
        if !waits_for_calls && !link.has_streams() {
            return;
        }
        tokio::select! {
            biased;
            () = channel_ended => {}
            () = sleep_until(calls_end), if waits_for_calls => {}
        }
    }
}

// === impl LoopGuard ===

impl Drop for LoopGuard<'_> {
    fn drop(&mut self) {
        const WHY: &str = "its connection has ended";
        match self.peer.current() {
            Some(link) => {
                link.close(CloseCode::DROPPED, WHY);
                self.peer.clear_session(WHY);
            }
            None => self.peer.clear_request(),
        }
        if self.node.has_ended() {
            Peer::close_adopted(&mut self.adopted);
        }
        self.node.notify_change();
    }
}
