//! How messages become dead letters, and how they are retried.

use qmesh_services::mailbox::{DeadReason, Message};
use tokio::time::{Instant, sleep};

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, secs, text, texts};

#[tokio::test(start_paused = true)]
async fn five_failures_with_backoff_create_a_dead_letter_that_can_be_retried() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["poison"]).await;
    let (mut deliveries, mut times) = (bob.mail.receive("bob").await.unwrap(), Vec::new());
    for attempt in 1..=5 {
        let delivery = deliveries.next().await.unwrap();
        times.push(Instant::now());
        assert_eq!(delivery.attempts, attempt);
        delivery.fail("no such order").await.unwrap();
    }
    for (pair, full) in times.windows(2).zip([1000, 2000, 4000, 8000]) {
        assert!((full * 3 / 4..full + 50).contains(&(pair[1] - pair[0]).as_millis()), "{times:?}");
    }
    let dead = bob.peek("bob.dead").await;
    assert_eq!(dead[0].dead.as_ref().unwrap().to_string(), "all attempts failed: no such order");
    assert_eq!((bob.peek("bob").await.len(), bob.mail.retry("bob", Some("another")).await), (0, Ok(0)));
    assert_eq!(bob.mail.retry("bob", None).await, Ok(1));
    let again = deliveries.next().await.unwrap();
    assert_eq!((text(&again), again.attempts, &again.dead), ("poison", 1, &None));
}

#[tokio::test(start_paused = true)]
async fn a_message_stays_stuck_across_a_restart_while_the_dead_letter_queue_is_full() {
    let scene = Scene::new();
    let (post, bob) =
        (scene.instance("post", |limits| limits.dead_messages = 1).await, scene.user("bob").await);
    bob.send(&["rejected"]).await;
    bob.fetch_ready().await.remove(0).reject("no").await.unwrap();
    bob.mail.send(Message::to("bob", "expired").ttl(secs(5))).await.unwrap();
    sleep(secs(6)).await;
    scene.crash(post).await;
    let _post = scene.instance("post", |limits| limits.dead_messages = 1).await;
    sleep(secs(3)).await;
    let row = bob.mail.overview().await.unwrap().remove(0).mailboxes.remove(0);
    assert_eq!((row.messages, row.stuck, row.dead, bob.fetch_ready().await.len()), (1, 1, 1, 0));

    let mut dead = bob.mail.fetch("bob.dead", secs(0)).await.unwrap();
    assert_eq!(
        (texts(&dead), dead[0].dead.as_ref().unwrap().reason),
        (vec!["rejected"], DeadReason::Rejected)
    );
    dead.remove(0).ack().await.unwrap();
    sleep(secs(20)).await;
    assert_eq!(bob.peek("bob.dead").await[0].dead.as_ref().unwrap().reason, DeadReason::Expired);
    assert_eq!(bob.peek("bob").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_crashes_its_node_is_eventually_dead_lettered() {
    let scene = Scene::new();
    let (mut post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["poison"]).await;
    for attempt in 1..=5 {
        let delivery = bob.fetch_ready().await.remove(0);
        assert_eq!(delivery.attempts, attempt, "the attempt was on disk before the delivery");
        scene.crash(post).await;
        post = scene.instance("post", |_| {}).await;
        sleep(secs(3)).await;
    }
    assert_eq!((bob.fetch_ready().await.len(), bob.peek("bob.dead").await.len()), (0, 1));
}

/// A busy loop would hang this test, because the paused clock advances only when all tasks are idle.
#[tokio::test(start_paused = true)]
async fn receivers_that_find_nothing_do_not_wake_each_other() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["dead"]).await;
    bob.fetch_ready().await.remove(0).reject("no").await.unwrap();
    let (mut first, _second) =
        (bob.mail.receive("bob").await.unwrap(), bob.mail.receive("bob").await.unwrap());
    assert!(tokio::time::timeout(secs(5), first.next()).await.is_err());
}
