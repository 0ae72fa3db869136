//! The limit, backoff, drain and cancellation of the accept loop, in virtual time.

use std::{future::pending, sync::Arc};

use tokio::time::{Instant, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn connections_above_the_limit_wait_for_a_slot() {
    let start = Instant::now();
    serve(stream::repeat_with(|| sleep(SECOND)).take(5), 2, pending()).await;
    assert_eq!(start.elapsed(), 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_panic_frees_its_slot_and_the_loop_continues() {
    let connections = stream::iter([true, false]).map(|panics| async move {
        assert!(!panics, "this connection panics");
        sleep(SECOND).await;
    });
    let start = Instant::now();
    serve(connections, 1, pending()).await;
    assert_eq!(start.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn stopping_closes_the_listener_and_waits_for_open_connections() {
    let (listener, start) = (Arc::new(()), Instant::now());
    let weak_listener = Arc::downgrade(&listener);
    let connections = stream::repeat(listener).map(|_listener| sleep(3 * SECOND));
    let mut serving = pin!(serve(connections, 1, sleep(SECOND)));
    assert!(timeout(2 * SECOND, &mut serving).await.is_err());
    assert_eq!(weak_listener.strong_count(), 0);
    serving.await;
    assert_eq!(start.elapsed(), 3 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_loop_aborts_its_connections() {
    let socket = Arc::new(());
    let connections = stream::repeat_with(|| Arc::clone(&socket)).map(|socket| async move {
        pending::<()>().await;
        drop(socket);
    });
    let mut serving = Box::pin(serve(connections, 2, pending()));
    assert!(timeout(SECOND, &mut serving).await.is_err());
    assert_eq!(Arc::strong_count(&socket), 3);
    drop(serving);
    sleep(SECOND).await;
    assert_eq!(Arc::strong_count(&socket), 1);
}

#[tokio::test(start_paused = true)]
async fn each_error_is_reported_and_delays_the_next_attempt() {
    let failed = || Err(io::Error::other("too many open files"));
    let (mut reported, start) = (0, Instant::now());
    let attempts = stream::iter([Ok(1), failed(), failed(), Ok(2)]);
    let accepted: Vec<_> = with_backoff(attempts, |_error| reported += 1).collect().await;
    assert_eq!((accepted, reported, start.elapsed()), (vec![1, 2], 2, 2 * ACCEPT_BACKOFF));
}

#[tokio::test(start_paused = true)]
async fn a_listener_that_panics_keeps_its_connections_and_accepts_the_next() {
    let mesh = qmesh::testing::Mesh::builder().nodes(1).build().await;
    let node = mesh.node(0);
    let served = Arc::new(Mutex::new(Vec::new()));
    let mut number = 0;
    let accepted = repeat(move || {
        number += 1;
        async move {
            sleep(SECOND).await;
            assert_ne!(number, 2, "the listener panics");
            (number <= 4).then_some(number)
        }
    });
    let connections = accepted.map(|number| {
        let served = Arc::clone(&served);
        async move {
            sleep(10 * SECOND).await;
            assert_ne!(number, 3, "a connection panics");
            served.lock().await.push(number);
        }
    });
    supervise(&NodeRef::from(&node), "test", connections, 2, pending()).await;
    assert_eq!(*served.lock().await, [1, 4]);
    let panics: Vec<_> = node.tree().into_iter().filter_map(|actor| actor.last_panic).collect();
    assert!(
        panics[0].contains("the listener panics") && panics[1].contains("a connection panics"),
        "{panics:?}"
    );
}
