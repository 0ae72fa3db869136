//! The guarantees of every session.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Wake, Waker},
};

use bytes::{Bytes, BytesMut};
use qmesh_transport::{CloseCode, Role, SessionClosed};
use tokio::time::{Instant, sleep};

use super::{Fixture, Pair, assert_delivers, mesh};

const CODE: CloseCode = CloseCode(99);

/// A task that only records that it was woken.
#[derive(Default)]
pub(super) struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

pub(crate) async fn both_sides_report_the_peers_identity_and_address<F: Fixture>(fixture: &F) {
    let mesh = mesh();
    let (ours, theirs) = (mesh.credentials("a").unwrap(), mesh.credentials("b").unwrap());
    let (a, b) = (fixture.bind("a", ours.clone()), fixture.bind("b", theirs.clone()));
    let (dialed, accepted) = b.connect_from(&a, None).await;
    let (dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
    assert_eq!(dialed.peer(), &theirs.peer_identity());
    assert_eq!(accepted.peer(), &ours.peer_identity());
    assert_eq!(
        (accepted.peer().name(), accepted.peer().mesh(), accepted.peer().role()),
        ("a", "test", Role::Node)
    );
    assert_eq!((dialed.remote_address(), accepted.local_address()), (b.address(), b.address()));
    assert_eq!(dialed.local_address().scheme(), b.address().scheme());
    if F::SHOWS_DIALERS_ADDRESS {
        assert_eq!((dialed.local_address(), accepted.remote_address()), (a.address(), a.address()));
    }
    assert!(accepted.peer().verify_signature(b"record", &ours.sign(b"record")));
}

pub(crate) async fn a_close_tells_the_peer_its_code_and_reason(fixture: &impl Fixture) {
    let pair = Pair::new(fixture).await;
    let reason = format!("{}é", "x".repeat(255));
    pair.dialed.close(CODE, &reason);
    let reason = "x".repeat(255);
    assert_eq!(pair.dialed.closed().await, SessionClosed::Local { code: CODE, reason: reason.clone() });
    let peer_closed = SessionClosed::Peer { code: CODE, reason };
    assert_eq!(pair.accepted.closed().await, peer_closed, "the reason is truncated at a character boundary");
}

pub(crate) async fn the_close_reason_never_changes(fixture: &impl Fixture) {
    let pair = Pair::new(fixture).await;
    pair.dialed.close(CODE, "first");
    pair.dialed.close(CloseCode::SHUTDOWN, "second");
    let peer_closed = pair.accepted.closed().await;
    assert_eq!(peer_closed, SessionClosed::Peer { code: CODE, reason: "first".to_owned() });
    pair.accepted.close(CloseCode::SHUTDOWN, "too late");
    assert_eq!(pair.accepted.closed().await, peer_closed);
    assert_eq!(pair.accepted.open().await.unwrap_err(), peer_closed);
    let reason = "first".to_owned();
    assert_eq!(pair.dialed.closed().await, SessionClosed::Local { code: CODE, reason });
}

pub(crate) async fn dropping_the_last_handle_closes(fixture: &impl Fixture) {
    let pair = Pair::new(fixture).await;
    let (mut ours, _theirs) = pair.channel().await;
    drop(pair.dialed);
    let peer_closed = SessionClosed::Peer { code: CloseCode::DROPPED, reason: String::new() };
    assert_eq!(pair.accepted.closed().await, peer_closed);
    let written = ours.writer.write_all(Bytes::from_static(b"x")).await;
    assert_eq!(
        written,
        Err(SessionClosed::Local { code: CloseCode::DROPPED, reason: String::new() }.into()),
        "a channel does not keep its session open"
    );
}

pub(crate) async fn pending_operations_fail_when_the_session_closes(fixture: &impl Fixture) {
    let pair = Pair::new(fixture).await;
    let (_ours, mut theirs) = pair.channel().await;
    let mut buffer = BytesMut::new();
    let close = async {
        tokio::task::yield_now().await;
        pair.dialed.close(CODE, "");
    };
    let (accept, read, stopped, ()) = tokio::join!(
        pair.accepted.accept(),
        theirs.reader.read(&mut buffer, 1),
        theirs.writer.stopped(),
        close
    );
    let peer_closed = SessionClosed::Peer { code: CODE, reason: String::new() };
    assert_eq!(accept.unwrap_err(), peer_closed);
    assert_eq!(read, Err(peer_closed.clone().into()));
    assert_eq!(stopped, peer_closed.into());
}

/// Wakers must not leak: a session may serve millions of channels, each with a task that waits for the
/// session to close.
pub(crate) async fn a_cancelled_wait_releases_its_waker(fixture: &impl Fixture) {
    let (pair, task) = (Pair::new(fixture).await, Arc::new(WakeFlag::default()));
    let waker = Waker::from(Arc::clone(&task));
    let mut cx = Context::from_waker(&waker);
    assert!(pair.dialed.closed().as_mut().poll(&mut cx).is_pending());
    assert!(pair.dialed.accept().as_mut().poll(&mut cx).is_pending());
    assert_eq!(Arc::strong_count(&task), 2, "the session must release the task's waker");

    // Cancelling one `closed()` future does not affect another `closed()` future of the same task.
    let mut closed = pair.dialed.closed();
    assert!(closed.as_mut().poll(&mut cx).is_pending());
    assert!(pair.dialed.closed().as_mut().poll(&mut cx).is_pending());
    pair.dialed.close(CODE, "");
    assert!(task.0.load(Relaxed), "closing the session must wake the task");
}

pub(crate) async fn a_killed_peer_is_detected<F: Fixture>(fixture: &F) {
    let pair = Pair::new(fixture).await;
    pair.b.crash();
    assert_eq!(pair.dialed.closed().await, F::KILLED);
}

pub(crate) async fn a_restarted_node_resets_its_old_sessions<F: Fixture>(fixture: &F) {
    let mesh = mesh();
    let [a, b] = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap()));
    let (dialed, accepted) = b.connect_from(&a, None).await;
    let (dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
    let address = b.address();
    b.crash();
    drop(accepted);
    let started = Instant::now();
    let _restarted = fixture.rebind(&address, mesh.credentials("b").unwrap());
    assert_eq!(dialed.closed().await, F::RESTARTED);
    assert!(started.elapsed() < F::IDLE_TIMEOUT * 9 / 10, "after {:?}", started.elapsed());
}

pub(crate) async fn an_idle_session_stays_open<F: Fixture>(fixture: &F) {
    let pair = Pair::new(fixture).await;
    sleep(F::IDLE_TIMEOUT * 5 / 2).await;
    assert_delivers(&pair.accepted, &pair.dialed, "still here").await;
}

pub(crate) async fn two_nodes_dial_each_other(fixture: &impl Fixture) {
    let mesh = mesh();
    let [a, b] = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap()));
    // `ab` is the session that `a` dialled to `b`, and `at_b` is the side of it that `b` accepted.
    let ((ab, at_b), (ba, at_a)) = tokio::join!(b.connect_from(&a, None), a.connect_from(&b, None));
    assert_delivers(&ab.unwrap(), &at_b.unwrap(), "from a").await;
    assert_delivers(&ba.unwrap(), &at_a.unwrap(), "from b").await;
}

pub(crate) async fn a_closed_listener_rejects_dials_and_keeps_sessions_open(fixture: &impl Fixture) {
    let pair = Pair::new(fixture).await;
    pair.b.listener.close();
    assert!(pair.b.listener.accept().await.is_none());
    pair.a.dial(&pair.b.address(), None).await.unwrap_err();
    assert_delivers(&pair.dialed, &pair.accepted, "still here").await;
}
