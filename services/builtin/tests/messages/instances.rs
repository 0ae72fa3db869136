//! Several instances: mailboxes that move under load, unavailable owners, and a shared store.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use qmesh::{Node, ServiceClient as _, testing::Link};
use qmesh_services::mailbox::{DeadReason, MailboxClient, MailboxError, Message, Receive, Settings};
use qmesh_test_support::size;
use tokio::time::{Instant, sleep, timeout};

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, User, secs, text};

const MAILBOXES: usize = 8;

fn names() -> impl Iterator<Item = String> {
    (0..MAILBOXES).map(|number| format!("box-{number}"))
}

/// Sends numbers to all mailboxes while `changes` runs, and receives them at a slower rate. First deliveries
/// must be in order, and no number may be redelivered after its ack. Returns the nodes that stored messages.
async fn under_load(ada: &User, bob: &User, changes: impl Future<Output = ()>) -> BTreeSet<String> {
    let is_done = &Cell::new(false);
    let flows = names().map(|name| async move {
        let (total, mut nodes) = (Cell::new(None), BTreeSet::new());
        let send = async {
            let mut number = 0_u32;
            while !is_done.get() {
                let message = Message::to(&name, number.to_string());
                let receipt = loop {
                    match ada.mail.send(message.clone()).await {
                        Ok(receipt) => break receipt,
                        Err(_) => sleep(Duration::from_millis(100)).await,
                    }
                };
                nodes.insert(receipt.node);
                number += 1;
                sleep(Duration::from_millis(100)).await;
            }
            total.set(Some(number));
        };
        let receive = async {
            let mut deliveries = bob.mail.receive(Receive::of(&name).prefetch(4)).await.unwrap();
            let (mut next, mut acked) = (0_u32, BTreeSet::new());
            while total.get() != Some(next) {
                let Ok(delivery) = timeout(secs(1), deliveries.next()).await else { continue };
                let delivery = delivery.unwrap();
                let number: u32 = text(&delivery).parse().unwrap();
                assert!(number <= next && !acked.contains(&number), "{name}: got {number}, expected {next}");
                next = next.max(number + 1);
                sleep(Duration::from_millis(if is_done.get() { 0 } else { 130 })).await;
                acked.extend(delivery.ack().await.ok().map(|()| number));
            }
            assert!(next > 20, "{name} got {next} messages");
        };
        Box::pin(timeout(secs(120), async { tokio::join!(send, receive) }))
            .await
            .unwrap_or_else(|_| panic!("{name} did not receive all messages"));
        nodes
    });
    let changes = async {
        changes.await;
        is_done.set(true);
    };
    tokio::join!(join_all(flows), changes).0.into_iter().flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn messages_stay_in_order_when_nodes_join_leave_and_crash_under_load() {
    for crash_after_ms in size::cases([0, 230, 260, 420]) {
        let scene = Scene::new();
        scene.network.set_default_link(Link { delay: Duration::from_millis(3), ..Default::default() });
        let (first, ada, bob) =
            (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
        let mut last = Vec::new();
        let changes = async {
            sleep(secs(3)).await;
            let mut second = scene.instance("north", |_| {}).await;
            if crash_after_ms > 0 {
                sleep(Duration::from_millis(crash_after_ms)).await;
                scene.crash(second).await;
                second = scene.instance("north", |_| {}).await;
            }
            sleep(secs(2)).await;
            last.push(scene.instance("south", |_| {}).await);
            sleep(secs(2)).await;
            first.shutdown().await;
            sleep(secs(1)).await;
            second.shutdown().await;
            sleep(secs(1)).await;
        };
        let nodes = Box::pin(under_load(&ada, &bob, changes)).await;
        assert_eq!(nodes.into_iter().collect::<Vec<_>>(), ["north", "post", "south"], "{crash_after_ms}");
    }
}

/// Starts the instances `post` and `north`. Returns them, and for each the name of a mailbox that it owns.
async fn two_instances(scene: &Scene, ada: &User) -> ([Node; 2], [String; 2]) {
    let nodes = [scene.instance("post", |_| {}).await, scene.instance("north", |_| {}).await];
    sleep(secs(3)).await;
    let mut found = [String::new(), String::new()];
    for name in names() {
        let receipt = ada.mail.send(Message::to(&name, "1")).await.unwrap();
        found[usize::from(receipt.node == "north")] = name;
    }
    (nodes, found)
}

#[tokio::test(start_paused = true)]
async fn receive_waits_up_to_ten_seconds_for_an_unavailable_owner() {
    let scene = Scene::new();
    let (ada, bob) = (scene.user("ada").await, scene.user("bob").await);
    let ([_post, north], [_, on_north]) = two_instances(&scene, &ada).await;
    drop(north);
    sleep(secs(3)).await;
    let failed_receive = timeout(secs(12), bob.mail.receive(Receive::of(&on_north))).await.unwrap();
    assert_eq!(failed_receive.unwrap_err(), MailboxError::Away("north".to_owned()));
    let start = async {
        sleep(secs(2)).await;
        Box::pin(scene.instance("north", |_| {})).await
    };
    let (deliveries, _north) = tokio::join!(bob.mail.receive(Receive::of(&on_north)), start);
    assert_eq!(text(&deliveries.unwrap().next().await.unwrap()), "1");
}

#[tokio::test(start_paused = true)]
async fn sends_to_an_unavailable_owner_fail_fast_or_use_the_fallback_node() {
    let scene = Scene::new();
    let (ada, bob) = (scene.user("ada").await, scene.user("bob").await);
    let ([_post, north], [on_post, on_north]) = two_instances(&scene, &ada).await;
    bob.mail.configure(&on_north, Settings::default().sender("node/ada")).await.unwrap();
    drop(north);
    sleep(secs(3)).await;
    let sent_at = Instant::now();
    assert_eq!(ada.mail.send(Message::to(&on_north, "x")).await, Err(MailboxError::Away("north".to_owned())));
    assert!(sent_at.elapsed() < Duration::from_millis(50));
    ada.mail.send(Message::to(&on_post, "the other mailboxes work")).await.unwrap();
    assert_eq!(bob.mail.overview().await.unwrap()[0].away, ["north"]);

    // The "second node" is the fallback node, which stores the message until the owner returns.
    let fallback = Message::to(&on_north, "2").or_second_node();
    let receipt = ada.mail.send(fallback.clone()).await.unwrap();
    assert_eq!((&*receipt.node, receipt.is_on_second_node), ("post", true));
    scene.user("eve").await.mail.send(Message::to(&on_north, "spam").or_second_node()).await.unwrap();
    let _north = scene.instance("north", |_| {}).await;
    while ada.mail.send(Message::to(&on_north, "3")).await.is_err() {
        sleep(Duration::from_millis(5)).await;
    }
    assert!(ada.mail.send(fallback).await.unwrap().is_repeat);
    assert_eq!(bob.peek(&on_north).await.iter().map(text).collect::<Vec<_>>(), ["1", "2", "3"]);
    assert_eq!(
        bob.peek(&format!("{on_north}.dead")).await[0].dead.as_ref().unwrap().reason,
        DeadReason::Refused
    );
}

#[tokio::test(start_paused = true)]
async fn a_crash_while_a_fallback_node_hands_messages_back_loses_and_duplicates_none() {
    let mut crashes_mid_transfer = 0;
    for crash_after_ms in [0, 10, 25, 40] {
        let scene = Scene::new();
        let (ada, bob) = (scene.user("ada").await, scene.user("bob").await);
        let ([post, north], [_, on_north]) = two_instances(&scene, &ada).await;
        scene.crash(north).await;
        sleep(secs(10)).await;
        // These messages need three transfers to move.
        for number in 2..=20_u8 {
            let message = Message::to(&on_north, vec![b'0'; 500_000]).id(number.to_string());
            assert!(ada.mail.send(message.or_second_node()).await.unwrap().is_on_second_node);
        }
        scene.network.set_link("post", "north", Link { delay: Duration::from_millis(5), ..Link::default() });
        let north = scene.instance("north", |_| {}).await;
        let messages_on_north = async || {
            let report = north.client::<MailboxClient>().at("north").report().await.unwrap();
            report.mailboxes.iter().find(|row| row.name == on_north).unwrap().messages
        };
        while messages_on_north().await == 1 {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_millis(crash_after_ms)).await;
        crashes_mid_transfer += u32::from(messages_on_north().await < 20);
        scene.crash(post).await;
        let _post = scene.instance("post", |_| {}).await;
        sleep(secs(5)).await;
        let ids =
            bob.peek(&on_north).await.into_iter().skip(1).map(|envelope| envelope.id.parse::<u8>().unwrap());
        assert_eq!(Vec::from_iter(ids), Vec::from_iter(2..=20), "{crash_after_ms}");
    }
    assert!(crashes_mid_transfer > 0);
}

#[tokio::test(start_paused = true)]
async fn the_messages_of_a_forgotten_node_are_merged_when_it_returns() {
    let scene = Scene::new();
    let (ada, bob) = (scene.user("ada").await, scene.user("bob").await);
    let ([post, north], [on_post, on_north]) = two_instances(&scene, &ada).await;
    // `forget` removes an unavailable node from the member list, which reassigns its mailboxes.
    let client = bob.node.client::<MailboxClient>();
    assert!(client.forget("north").await.is_err(), "an available node cannot be forgotten");
    drop((post, north));
    sleep(secs(3)).await;
    let _post = scene.instance("post", |_| {}).await;
    sleep(secs(3)).await;
    assert_eq!(bob.peek(&on_post).await.len(), 1, "a node serves its own mailboxes without the others");
    assert_eq!(bob.mail.peek(&on_north, 1).await, Err(MailboxError::Away("north".to_owned())));
    client.forget("north").await.unwrap();
    ada.mail.send(Message::to(&on_north, "2")).await.unwrap();
    let _north = scene.instance("north", |_| {}).await;
    sleep(secs(3)).await;
    assert_eq!(bob.peek(&on_north).await.iter().map(text).collect::<Vec<_>>(), ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn a_merge_sets_aside_what_was_accepted_without_the_list_of_senders() {
    let scene = Scene::new();
    let (ada, bob, eve) = (scene.user("ada").await, scene.user("bob").await, scene.user("eve").await);
    let post = scene.instance("post", |_| {}).await;
    sleep(secs(3)).await;
    // Some mailboxes will move to each instance.
    for name in names() {
        eve.mail.send(Message::to(&name, "before the list")).await.unwrap();
        bob.mail.configure(&name, Settings::default().sender("node/ada")).await.unwrap();
    }
    drop(post);
    sleep(secs(60)).await;
    let _north = scene.instance("north", |_| {}).await;
    sleep(secs(10)).await;
    for name in names() {
        for (user, payload) in [(&ada, "listed"), (&bob, "owner"), (&eve, "stranger")] {
            user.mail.send(Message::to(&name, payload)).await.unwrap();
        }
    }
    let _post = scene.instance("post", |_| {}).await;
    sleep(secs(10)).await;
    for name in names() {
        let (live, dead) = (bob.peek(&name).await, bob.peek(&format!("{name}.dead")).await);
        assert_eq!(live.iter().map(text).collect::<Vec<_>>(), ["before the list", "listed", "owner"]);
        assert_eq!((dead.len(), dead[0].dead.as_ref().unwrap().reason), (1, DeadReason::Refused));
    }
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn with_postgres_any_node_serves_any_mailbox_also_after_crashes() {
    use qmesh_services::mailbox::{MailboxService, Postgres};

    let (scene, database) = (Scene::new(), qmesh_test_support::postgres::Server::start());
    let post = async |name| {
        let service = MailboxService::new(Postgres::at(&database.url()).unwrap()).owners("node/bob", "*");
        scene.builder(name).serve(service.server()).start().await.unwrap()
    };
    let (first, ada, bob) = (post("post").await, scene.user("ada").await, scene.user("bob").await);
    let mut last = None;
    let changes = async {
        sleep(secs(2)).await;
        last = Some(post("north").await);
        sleep(secs(2)).await;
        drop(first);
        sleep(secs(2)).await;
        database.restart();
        sleep(secs(3)).await;
    };
    assert_eq!(Box::pin(under_load(&ada, &bob, changes)).await.len(), 2);
}

size::also_in_full!(messages_stay_in_order_when_nodes_join_leave_and_crash_under_load);
