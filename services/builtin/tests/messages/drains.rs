//! Mailboxes and their subscriptions while the policy drains instances.

use futures_util::future::join_all;
use qmesh::{
    Node,
    policy::{Change, Drained},
};
use qmesh_services::{
    mailbox::{Delivery, MailboxService, Message, Settings},
    topics::Topics,
};
use qmesh_test_support::wait::eventually;
use tokio::time::{sleep, timeout};

use crate::scene::{Scene, User, secs, text};

fn mailboxes() -> impl Iterator<Item = String> {
    (0..12).map(|number| format!("bob/{number}"))
}

async fn start(scene: &Scene, service: impl Fn(&str) -> MailboxService) -> (Vec<Node>, User) {
    let mut nodes = Vec::new();
    for name in ["post", "north", "south"] {
        let topics = Topics::new();
        let node = scene.builder(name).serve(topics.server()).serve(service(name).topics(&topics).server());
        nodes.push(node.start().await.unwrap());
    }
    let bob = scene.user("bob").await;
    send_to_all(&bob, "0").await;
    wait_for_holders(&bob, &["north", "post", "south"]).await;
    (nodes, bob)
}

async fn send_to_all(bob: &User, text: &str) {
    join_all(mailboxes().map(async |it| bob.mail.send(Message::to(it, text.to_owned())).await.unwrap()))
        .await;
}

async fn change(scene: &Scene, bob: &User, change: fn(Drained) -> Change, node: &str) {
    bob.node.change_policy(&scene.authority, &change(Drained::node(node))).await.unwrap();
}

/// Waits until exactly these nodes have messages, and no drain has work left.
async fn wait_for_holders(bob: &User, expected: &[&str]) {
    eventually(secs(60), &format!("only {expected:?} have messages"), async || {
        let mut reports = bob.mail.overview().await.unwrap();
        reports.retain(|report| report.mailboxes.iter().any(|row| row.messages > 0));
        reports.sort_by_key(|report| report.node.clone());
        reports.iter().map(|report| &report.node).eq(expected)
            && bob.node.policy_status().await.busy.is_empty()
    })
    .await;
}

async fn sends_survive_drains(scene: &Scene, service: impl Fn(&str) -> MailboxService) {
    let (_nodes, bob) = start(scene, service).await;
    let (is_done, mut sent) = (std::cell::Cell::new(false), vec!["0".to_owned()]);
    let send = async {
        while !is_done.get() {
            sent.push(sent.len().to_string());
            send_to_all(&bob, sent.last().unwrap()).await;
            sleep(secs(1) / 100).await;
        }
    };
    let operate = async {
        change(scene, &bob, Change::Drain, "north").await;
        change(scene, &bob, Change::Drain, "south").await;
        wait_for_holders(&bob, &["post"]).await;
        change(scene, &bob, Change::Undrain, "north").await;
        change(scene, &bob, Change::Drain, "post").await;
        wait_for_holders(&bob, &["north"]).await;
        is_done.set(true);
    };
    tokio::join!(send, operate);
    for mailbox in mailboxes() {
        assert_eq!(Vec::from_iter(bob.peek(&mailbox).await.iter().map(text)), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn no_send_fails_and_no_message_is_lost_with_files() {
    let scene = Scene::new();
    Box::pin(sends_survive_drains(&scene, |name| scene.service(name))).await;
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn no_send_fails_and_no_message_is_lost_with_postgres() {
    use qmesh_services::mailbox::Postgres;
    use qmesh_test_support::postgres::Server;

    let database = Server::start();
    let service = |_: &str| MailboxService::new(Postgres::at(&database.url()).unwrap());
    Box::pin(sends_survive_drains(&Scene::new(), service)).await;
}

#[tokio::test(start_paused = true)]
async fn receivers_and_subscriptions_no_longer_need_a_drained_node() {
    let scene = Scene::new();
    let ((mut nodes, bob), (_ada, topics)) =
        (start(&scene, |name| scene.service(name)).await, scene.topics("ada").await);
    let mut receivers = Vec::new();
    for mailbox in mailboxes() {
        bob.mail.configure(&mailbox, Settings::default().topic("news")).await.unwrap();
        receivers.push(bob.mail.receive(&*mailbox).await.unwrap());
    }
    change(&scene, &bob, Change::Drain, "south").await;
    wait_for_holders(&bob, &["north", "post"]).await;
    scene.crash(nodes.pop().unwrap()).await;
    topics.publish("news", b"moved").await.unwrap();
    for deliveries in &mut receivers {
        let mut held = Vec::new();
        while held.last().is_none_or(|delivery: &Delivery| text(delivery) != "moved") {
            held.push(timeout(secs(5), deliveries.next()).await.unwrap().unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_names_an_unavailable_member_and_finishes_when_that_returns() {
    let scene = Scene::new();
    let (mut nodes, bob) = start(&scene, |name| scene.service(name)).await;
    scene.crash(nodes.pop().unwrap()).await;
    sleep(secs(30)).await;
    change(&scene, &bob, Change::Drain, "north").await;
    sleep(secs(5)).await;
    let busy = bob.node.policy_status().await.busy;
    assert!(busy[0].hand_over.as_ref().unwrap().contains("south is unavailable"), "{busy:?}");
    let _south = scene.instance("south", |_| {}).await;
    wait_for_holders(&bob, &["post", "south"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_instance_takes_over_only_the_mailboxes_that_are_used() {
    const ROWS_MAX: u64 = 10;
    let scene = Scene::new();
    let (_post, _small) =
        (scene.instance("post", |_| {}).await, scene.instance("small", |limits| limits.rows = 10).await);
    let bob = scene.user("bob").await;
    sleep(secs(3)).await;
    change(&scene, &bob, Change::Drain, "small").await;
    sleep(secs(3)).await;
    for text in ["0", "1"] {
        send_to_all(&bob, text).await;
    }
    change(&scene, &bob, Change::Undrain, "small").await;
    change(&scene, &bob, Change::Drain, "post").await;
    sleep(secs(30)).await;
    let reports = bob.mail.overview().await.unwrap();
    let small = reports.iter().find(|report| report.node == "small").unwrap();
    assert_eq!(small.mailboxes.iter().map(|row| row.messages).sum::<u64>(), ROWS_MAX);
    for mailbox in mailboxes() {
        assert_eq!(bob.peek(&mailbox).await.len(), 2, "{mailbox}");
    }
}
