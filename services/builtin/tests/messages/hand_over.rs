//! Interrupted handovers, restarts while another node is down, and nodes that return without their store.

use std::time::Duration;

use futures_util::future::try_join_all;
use qmesh::{Config, Node, ServiceClient as _, testing::Link};
use qmesh_services::mailbox::{MailboxClient, MailboxError, Message, NodeReport, Settings};
use tokio::time::sleep;

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, User, secs};

const NODES: [&str; 3] = ["post", "north", "south"];

fn names() -> impl Iterator<Item = String> {
    (0..24).map(|number| format!("box-{number}"))
}

/// Starts an instance for each name, one after another.
async fn start(scene: &Scene, names: &[&str]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(scene.instance(name, |_| {}).await);
        sleep(secs(3)).await;
    }
    nodes
}

/// Sends to each mailbox. Returns the mailboxes that accepted the message, with their nodes.
async fn send_to_all(user: &User) -> Vec<(String, String)> {
    let mut accepted = Vec::new();
    for name in names() {
        // `Away` means that the mailbox's node is unavailable.
        match user.mail.send(Message::to(&name, "x")).await {
            Ok(receipt) => accepted.push((name, receipt.node)),
            Err(error) => assert!(matches!(error, MailboxError::Away(_)), "{name}: {error}"),
        }
    }
    accepted
}

fn mailboxes_on<'a>(node: &str, accepted: &'a [(String, String)]) -> Vec<&'a str> {
    accepted.iter().filter(|(_, at)| at == node).map(|(name, _)| &**name).collect()
}

async fn report(user: &User, node: &str) -> NodeReport {
    user.node.client::<MailboxClient>().at(node).report().await.unwrap()
}

/// Fills a mailbox so that moving it needs several transfers, and slows the link so that each transfer takes
/// a second.
async fn make_slow_to_move(scene: &Scene, user: &User, mailbox: &str) {
    try_join_all((0..40).map(|_| user.mail.send(Message::to(mailbox, vec![0; 500_000])))).await.unwrap();
    scene.network.set_link("post", "north", Link { delay: Duration::from_millis(20), ..Link::default() });
    scene.network.set_bandwidth("post", "north", Some(4_000_000.try_into().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_while_leaving_only_the_half_moved_mailbox_is_unavailable() {
    let scene = Scene::new();
    let (mut nodes, bob) = (start(&scene, &NODES[..2]).await, scene.user("bob").await);
    let before = send_to_all(&bob).await;
    let large = mailboxes_on("north", &before)[0];
    make_slow_to_move(&scene, &bob, large).await;
    // An empty mailbox on the remaining node must work too.
    let mut others = (0..).map(|number| format!("empty-{number}"));
    let empty = loop {
        let name = others.next().unwrap();
        if bob.node.client::<MailboxClient>().at("post").configure(&name, None).await.is_ok() {
            break name;
        }
    };
    let north = nodes.remove(1);
    tokio::select! {
        biased;
        () = north.shutdown() => panic!("the handover finished before the crash"),
        () = sleep(secs(3)) => {}
    }
    scene.crash(north).await;
    sleep(secs(10)).await;
    assert_eq!(
        mailboxes_on("post", &send_to_all(&bob).await),
        Vec::from_iter(names().filter(|name| name != large))
    );
    bob.mail.send(Message::to(empty, "x")).await.unwrap();
    nodes.extend(start(&scene, &["north"]).await);
    sleep(secs(20)).await;
    assert_eq!(bob.peek(large).await.len(), 41);
}

#[tokio::test(start_paused = true)]
async fn after_a_crash_while_joining_the_unmoved_mailboxes_stay_available() {
    let scene = Scene::new();
    let (_post, bob) = (start(&scene, &NODES[..1]).await, scene.user("bob").await);
    let many = Vec::from_iter((0..400).map(|number| format!("many-{number}")));
    try_join_all(many.iter().map(|name| bob.mail.send(Message::to(name, "x")))).await.unwrap();
    scene.network.set_link("post", "north", Link { delay: Duration::from_millis(20), ..Link::default() });
    let north = scene.instance("north", |_| {}).await;
    let mailboxes_left_on_post =
        async || report(&bob, "post").await.mailboxes.into_iter().filter(|row| row.messages > 0);
    while mailboxes_left_on_post().await.count() == many.len() {
        sleep(Duration::from_millis(5)).await;
    }
    scene.crash(north).await;
    sleep(secs(20)).await;
    let (mut remaining, mut unavailable) = (0, 0);
    for row in mailboxes_left_on_post().await {
        (remaining, unavailable) =
            (remaining + 1, unavailable + usize::from(bob.mail.peek(&row.name, 1).await.is_err()));
    }
    assert!(
        remaining > 300 && unavailable <= 16,
        "{unavailable} of {remaining} are unavailable, but only 16 move at a time"
    );
}

/// A node is *forgotten* when an operator removes it from the member list, which reassigns its mailboxes.
#[tokio::test(start_paused = true)]
async fn a_forgotten_node_does_not_serve_its_old_rows_in_place_of_their_new_owner() {
    let scene = Scene::new();
    let (mut nodes, bob) = (start(&scene, &NODES).await, scene.user("bob").await);
    let before = send_to_all(&bob).await;
    scene.crash(nodes.remove(2)).await;
    sleep(secs(10)).await;
    bob.node.client::<MailboxClient>().at("post").forget("south").await.unwrap();
    sleep(secs(3)).await;
    let after = send_to_all(&bob).await;
    scene.crash(nodes.remove(1)).await;
    sleep(secs(10)).await;
    nodes.extend(start(&scene, &["south"]).await);
    assert!(mailboxes_on("south", &before).iter().any(|name| mailboxes_on("north", &after).contains(name)));
    assert_eq!(mailboxes_on("south", &send_to_all(&bob).await), [""; 0]);
    let south = nodes.remove(1);
    south.shutdown().await;
    assert!(south.unfinished().concat().contains("north is unavailable"));
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_node_does_not_bring_its_old_settings_back() {
    let scene = Scene::new();
    let (mut nodes, ada, bob) =
        (start(&scene, &NODES[..2]).await, scene.user("ada").await, scene.user("bob").await);
    let before = send_to_all(&bob).await;
    let restricted = mailboxes_on("north", &before)[0];
    bob.mail.configure(restricted, Settings::default().receiver("node/ada")).await.unwrap();
    scene.crash(nodes.remove(1)).await;
    sleep(secs(10)).await;
    bob.node.client::<MailboxClient>().at("post").forget("north").await.unwrap();
    bob.mail.configure(restricted, Settings::default().sender("node/shop")).await.unwrap();
    nodes.extend(start(&scene, &["north"]).await);
    assert!(matches!(ada.mail.peek(restricted, 1).await, Err(MailboxError::Refused(_))));
    assert_eq!(bob.peek(restricted).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn rows_left_by_an_interrupted_handover_keep_their_settings() {
    let scene = Scene::new();
    let (mut nodes, ada, bob) =
        (start(&scene, &NODES[..2]).await, scene.user("ada").await, scene.user("bob").await);
    let before = send_to_all(&bob).await;
    let large = mailboxes_on("north", &before)[0];
    nodes.remove(1).shutdown().await;
    bob.mail.configure(large, Settings::default().sender("node/shop")).await.unwrap();
    make_slow_to_move(&scene, &bob, large).await;
    let north = start(&scene, &["north"]).await.remove(0);
    scene.crash(north).await;
    sleep(secs(10)).await;
    bob.node.client::<MailboxClient>().at("post").forget("north").await.unwrap();
    assert!((1..41).contains(&bob.peek(large).await.len()));
    assert!(matches!(ada.mail.send(Message::to(large, "x")).await, Err(MailboxError::Refused(_))));
}

#[tokio::test(start_paused = true)]
async fn a_handover_that_outlasts_the_drain_is_reported() {
    let scene = Scene::new();
    let (_post, bob) = (start(&scene, &NODES[..1]).await, scene.user("bob").await);
    let mut config = Config::default();
    config.drain_timeout = secs(3);
    let north = scene.builder("north").config(config).serve(scene.service("north").server());
    let north = north.start().await.unwrap();
    sleep(secs(3)).await;
    make_slow_to_move(&scene, &bob, mailboxes_on("north", &send_to_all(&bob).await)[0]).await;
    north.shutdown().await;
    let unfinished_text = north.unfinished().concat();
    assert!(
        unfinished_text.contains("drain timeout") && unfinished_text.contains("1 stay"),
        "{unfinished_text}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_restart_while_a_peer_is_down_leaves_the_other_mailboxes_available() {
    let scene = Scene::new();
    let (mut nodes, bob) = (start(&scene, &NODES).await, scene.user("bob").await);
    scene.crash(nodes.remove(2)).await;
    sleep(secs(10)).await;
    let north = nodes.remove(1);
    north.shutdown().await;
    assert!(north.unfinished().concat().contains("south is unavailable"));
    nodes.extend(start(&scene, &["north"]).await);
    let without_south = send_to_all(&bob).await;
    nodes.extend(start(&scene, &["south"]).await);
    let mut all = send_to_all(&bob).await;
    all.retain(|(_, node)| node != "south");
    assert!(without_south == all && !mailboxes_on("north", &all).is_empty(), "{without_south:?}");
}

#[tokio::test(start_paused = true)]
async fn keep_on_stop_moves_no_mailboxes_and_shutdowns_report_nothing_unfinished() {
    let scene = Scene::new();
    let (post, bob) = (start(&scene, &NODES[..1]).await, scene.user("bob").await);
    let north = scene.builder("north").serve(scene.service("north").keep_on_stop().server());
    let north = north.start().await.unwrap();
    sleep(secs(3)).await;
    let before = send_to_all(&bob).await;
    north.shutdown().await;
    assert_eq!(north.unfinished(), [""; 0]);
    assert_eq!(report(&bob, "post").await.mailboxes.len(), mailboxes_on("post", &before).len());
    let north = start(&scene, &["north"]).await.remove(0);
    assert_eq!(send_to_all(&bob).await, before);
    for node in [&north, &post[0]] {
        node.shutdown().await;
        assert_eq!(node.unfinished(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_new_or_outdated_store_serves_nothing_until_it_is_forgotten() {
    for is_outdated in [false, true] {
        let scene = Scene::new();
        let (mut nodes, ada, bob) =
            (start(&scene, &NODES[..2]).await, scene.user("ada").await, scene.user("bob").await);
        let copy = std::fs::read(scene.file("north")).unwrap();
        nodes.remove(1).shutdown().await;
        nodes.extend(start(&scene, &["north"]).await);
        let before = send_to_all(&bob).await;
        let restricted = mailboxes_on("north", &before)[0];
        bob.mail.configure(restricted, Settings::default().sender("node/shop")).await.unwrap();
        scene.crash(nodes.remove(1)).await;
        std::fs::remove_file(scene.file("north")).unwrap();
        if is_outdated {
            std::fs::write(scene.file("north"), copy).unwrap();
        }
        // Even after restarts, `north` still counts as having lost its store.
        for _ in 0..2 {
            start(&scene, &["north"]).await.remove(0).shutdown().await;
        }
        nodes.extend(start(&scene, &["north"]).await);
        assert_eq!(
            ada.mail.send(Message::to(restricted, "x")).await,
            Err(MailboxError::Away("north".to_owned()))
        );
        assert_eq!(mailboxes_on("post", &send_to_all(&bob).await), mailboxes_on("post", &before));
        assert!(report(&bob, "north").await.has_lost_store);

        let called_node = if is_outdated { "north" } else { "post" };
        bob.node.client::<MailboxClient>().at(called_node).forget("north").await.unwrap();
        sleep(secs(5)).await;
        assert_eq!(send_to_all(&bob).await, before);
        assert!(!report(&bob, "north").await.has_lost_store);
    }
}
