//! Sending, leases, ordering and limits, on one instance.

use std::time::Duration;

use qmesh::Outcome;
use qmesh_services::mailbox::{Durability, MailboxError, Message, PAYLOAD_BYTES_MAX, Receive};
use tokio::time::{Instant, sleep, timeout};

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, secs, text, texts};

#[tokio::test(start_paused = true)]
async fn a_message_is_stored_and_delivered_with_all_its_fields() {
    let scene = Scene::new();
    let (_post, ada) = (scene.instance("post", |_| {}).await, scene.user("ada").await);
    let payload: Vec<u8> = (0..251).cycle().take(PAYLOAD_BYTES_MAX).collect();
    let message =
        Message::to("bob", payload).key("k").content_type("image/png").header("a", "b").ttl(secs(99));
    let receipt = ada.mail.send(message.clone()).await.unwrap();
    assert_eq!((&receipt.id, receipt.durability, &*receipt.node), (&message.id, Durability::Synced, "post"));
    assert_eq!(
        ada.mail.send(Message::to("bob", "").buffered()).await.unwrap().durability,
        Durability::Buffered
    );
    let error = ada.mail.send(Message::to("bob", vec![0; PAYLOAD_BYTES_MAX + 1])).await.unwrap_err();
    assert!(matches!(error, MailboxError::Invalid(_)), "{error}");

    let bob = scene.user("bob").await;
    assert_eq!(bob.peek("bob").await[0].message, message);
    let delivery = bob.mail.receive("bob").await.unwrap().next().await.unwrap();
    assert_eq!((&delivery.message, &*delivery.sender, delivery.attempts), (&message, "node/ada", 1));
    delivery.ack().await.unwrap();
    assert_eq!((bob.mail.purge("bob").await, bob.peek("bob").await), (Ok(1), vec![]));
}

#[tokio::test(start_paused = true)]
async fn an_id_is_deduplicated_for_ten_minutes_even_after_an_ack_and_a_restart() {
    let scene = Scene::new();
    let (post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    let order = || Message::to("bob", "a pear").id("order-7");
    assert!(!ada.mail.send(order()).await.unwrap().is_repeat);
    bob.fetch_ready().await.remove(0).ack().await.unwrap();
    post.shutdown().await;
    let _post = scene.instance("post", |_| {}).await;
    sleep(secs(590)).await;
    assert!(ada.mail.send(order()).await.unwrap().is_repeat);
    assert!(!bob.mail.send(order()).await.unwrap().is_repeat, "ids are deduplicated per sender");
    sleep(secs(20)).await;
    assert!(!ada.mail.send(order()).await.unwrap().is_repeat);
}

#[tokio::test(start_paused = true)]
async fn a_held_delivery_renews_its_lease_and_an_ack_after_expiry_fails() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["slow"]).await;
    let first = bob.mail.fetch(Receive::of("bob").lease(secs(3)), secs(0)).await.unwrap().remove(0);
    sleep(secs(30)).await;
    assert!(bob.fetch_ready().await.is_empty(), "the lease is renewed");

    scene.network.cut("bob", "post");
    sleep(secs(10)).await;
    scene.network.heal_all();
    sleep(secs(5)).await;
    let second = bob.fetch_ready().await.remove(0);
    assert_eq!(first.ack().await, Err(MailboxError::LeaseLost));
    assert_eq!((second.attempts, bob.peek("bob").await.len()), (2, 1));
    second.ack().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_panic_counts_as_an_attempt_but_a_release_or_drop_does_not() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["one"]).await;
    let mut deliveries = bob.mail.receive("bob").await.unwrap();
    for _ in 0..6 {
        deliveries.next().await.unwrap().release().await.unwrap();
        assert_eq!(deliveries.next().await.unwrap().attempts, 1);
    }
    let delivery = deliveries.next().await.unwrap();
    assert!(bob.node.spawn(async move { panic!("{delivery:?} is poison") }).await.is_err());
    assert_eq!(deliveries.next().await.unwrap().attempts, 2);
}

#[tokio::test(start_paused = true)]
async fn prefetch_limits_leases_and_closing_releases_prefetched_messages() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["1", "2", "3", "4"]).await;
    let mut deliveries = bob.mail.receive(Receive::of("bob").prefetch(2)).await.unwrap();
    let (first, second) = (deliveries.next().await.unwrap(), deliveries.next().await.unwrap());
    assert!(timeout(secs(5), deliveries.next()).await.is_err());
    first.ack().await.unwrap();
    sleep(secs(1)).await;
    assert_eq!(bob.mail.overview().await.unwrap()[0].mailboxes[0].leased, 2);
    deliveries.close().await;
    let rest = bob.fetch_ready().await;
    assert_eq!((texts(&rest), rest[0].attempts), (vec!["3", "4"], 1));
    second.ack().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_retried_message_blocks_only_messages_with_its_key() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    for name in ["a1", "a2", "b1", "b2"] {
        bob.mail.send(Message::to("bob", name).key(&name[..1])).await.unwrap();
    }
    bob.send(&["free"]).await;
    let mut first = bob.fetch_ready().await;
    assert_eq!(texts(&first), ["a1", "b1", "free"]);
    first.remove(0).fail("not now").await.unwrap();
    first.remove(0).ack().await.unwrap();
    let next = bob.fetch_ready().await;
    assert_eq!(texts(&next), ["b2"]);
    let mut again = bob.mail.fetch("bob", secs(5)).await.unwrap();
    assert_eq!(texts(&again), ["a1"]);
    again.remove(0).ack().await.unwrap();
    assert_eq!(texts(&bob.fetch_ready().await), ["a2"]);
}

#[tokio::test(start_paused = true)]
async fn a_delay_holds_a_message_back_and_a_fetch_waits_for_it() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.mail.send(Message::to("bob", "later").delay(secs(20)).ttl(secs(1))).await.unwrap();
    let sent_at = Instant::now();
    assert!(bob.mail.fetch("bob", secs(15)).await.unwrap().is_empty());
    assert_eq!(text(&bob.mail.fetch("bob", secs(60)).await.unwrap()[0]), "later");
    assert!(sent_at.elapsed().abs_diff(secs(20)) < Duration::from_millis(100), "{:?}", sent_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn count_and_byte_limits_apply_per_mailbox_and_per_sender() {
    let scene = Scene::new();
    let limit = |limits: &mut qmesh_services::mailbox::Limits| {
        (limits.messages, limits.sender_messages, limits.bytes, limits.sender_bytes) = (3, 2, 9000, 6000);
    };
    let (_post, ada, bob) =
        (scene.instance("post", limit).await, scene.user("ada").await, scene.user("bob").await);
    let steps =
        [(&ada, 5000, true), (&ada, 2000, false), (&bob, 5000, false), (&ada, 1, true), (&ada, 1, false)];
    for (sender, bytes, fits) in steps.into_iter().chain([(&bob, 1, true), (&bob, 1, false)]) {
        match sender.mail.send(Message::to("bob", vec![0; bytes])).await {
            Ok(_) => assert!(fits, "{bytes}"),
            Err(full) => {
                assert!(!fits && full.to_string().starts_with("not executed: full"), "{bytes}: {full}");
                assert_eq!(full.outcome(), Outcome::NotExecuted);
            }
        }
    }
    bob.fetch_ready().await.remove(0).ack().await.unwrap();
    ada.send(&["room again"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_nearly_exhausted_disk_rejects_sends_but_accepts_acks() {
    let scene = Scene::new();
    let (post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.send(&["before"]).await;
    post.shutdown().await;
    let _post = scene.instance("post", |limits| limits.disk_reserve = u64::MAX).await;
    sleep(secs(3)).await;
    let full = bob.mail.send(Message::to("bob", "after")).await.unwrap_err();
    assert!(matches!(&full, MailboxError::Full(why) if why.contains("disk")), "{full}");
    bob.fetch_ready().await.remove(0).ack().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_receiver_keeps_its_lease_and_its_order_while_its_loops_restart() {
    let scene = Scene::new();
    let _post = scene.instance("post", |_| {}).await;
    let bob = scene.user("bob").await;
    bob.send(&["1", "2", "3"]).await;
    let mut deliveries = bob.mail.receive(Receive::of("bob").lease(secs(3))).await.unwrap();
    for expected in ["1", "2", "3"] {
        let delivery = deliveries.next().await.unwrap();
        assert!(
            bob.node.inject_panic("node/mailboxes/leases")
                && bob.node.inject_panic("node/mailboxes/receivers")
        );
        sleep(secs(10)).await;
        assert_eq!(text(&delivery), expected);
        delivery.ack().await.unwrap();
    }
    assert_eq!(bob.peek("bob").await, vec![]);
}
