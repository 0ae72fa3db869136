//! Large backlogs, delays, and a message that crashes its receiver.

use std::time::Duration;

use futures_util::future::try_join_all;
use qmesh::{Rules, ServiceClient as _, diagnostics::history::HistoryRequest};
use qmesh_services::mailbox::{Assembler, Ending, MailboxClient, MailboxRow, Message, Receive, Settlement};
use tokio::time::sleep;

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, User, secs, text};

/// Returns the first mailbox's row in the overview.
async fn row(user: &User) -> MailboxRow {
    user.mail.overview().await.unwrap().remove(0).mailboxes.remove(0)
}

#[tokio::test(start_paused = true)]
async fn only_the_message_that_crashes_its_receiver_is_dead_lettered() {
    for attempts in [1, 5] {
        let scene = Scene::new();
        let (_post, bob) =
            (scene.instance("post", |limits| limits.attempts = attempts).await, scene.user("bob").await);
        for number in 0..40 {
            bob.mail.send(Message::to("bob", number.to_string())).await.unwrap();
        }
        let (client, mut handled) = (bob.node.client::<MailboxClient>().at("post"), 0);
        for receiver in 0..100 {
            // A fetch streams its messages in parts, which an `Assembler` puts together again.
            let mut parts = client.fetch(Receive::of("bob").lease(secs(1)), receiver, 0_u64).await.unwrap();
            let mut batch = Vec::new();
            while let Some(part) = parts.recv().await.unwrap() {
                batch.extend(Assembler::default().take(part).unwrap());
            }
            if batch.iter().any(|leased| text(&leased.envelope) == "7") {
                sleep(secs(30)).await;
                continue;
            }
            handled += batch.len();
            let acks =
                batch.iter().map(|leased| Settlement { lease: leased.lease.unwrap(), ending: Ending::Ack });
            client.settle("bob", Vec::from_iter(acks)).await.unwrap();
        }
        assert_eq!((handled, Vec::from_iter(bob.peek("bob.dead").await.iter().map(text))), (39, vec!["7"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_does_not_block_other_calls_or_delete_later_messages() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    for _ in 0..40 {
        try_join_all((0..500).map(|_| bob.mail.send(Message::to("bob", "old")))).await.unwrap();
    }
    let concurrent = async {
        let mut remaining = 20_000;
        while remaining == 20_000 {
            remaining = row(&bob).await.messages;
        }
        bob.send(&["new"]).await;
        remaining
    };
    let (purged, seen) = tokio::join!(bob.mail.purge("bob"), concurrent);
    assert!(purged == Ok(20_000) && seen > 0, "{purged:?}, a concurrent report saw {seen} messages");
    assert_eq!(Vec::from_iter(bob.peek("bob").await.iter().map(text)), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_delayed_message_does_not_count_as_lag_until_it_is_due() {
    let scene = Scene::new();
    let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    bob.mail.send(Message::to("bob", "later").delay(secs(100))).await.unwrap();
    sleep(secs(90)).await;
    let early = row(&bob).await;
    assert_eq!((early.delayed, early.oldest_ms, &*early.oldest_text), (1, 0, ""));
    sleep(secs(20)).await;
    let due = row(&bob).await;
    assert_eq!((due.delayed, due.oldest_ms / 1000), (0, 10));
}

#[tokio::test(start_paused = true)]
async fn reports_distinguish_a_full_mailbox_from_an_instance_full_of_deduplication_ids() {
    let scene = Scene::new();
    let window = Duration::from_secs(30);
    let post = scene
        .instance("post", |limits| (limits.messages, limits.rows, limits.deduplication) = (2, 3, window));
    let (_post, bob) = (post.await, scene.user("bob").await);
    bob.send(&["1", "2"]).await;
    bob.mail.send(Message::to("bob", "3")).await.unwrap_err();
    assert!(row(&bob).await.full.is_some());
    bob.mail.purge("bob").await.unwrap();
    assert_eq!(row(&bob).await.full, None);
    // Twenty ids count as one message, so the 41st id takes the third row.
    for _ in 2..41 {
        bob.send(&["more"]).await;
        bob.mail.purge("bob").await.unwrap();
    }
    bob.mail.send(Message::to("bob", "5")).await.unwrap_err();
    assert!(bob.mail.overview().await.unwrap()[0].is_full_of_ids);
    sleep(window + secs(2)).await;
    bob.send(&["5"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_growing_backlog_is_a_finding_and_stays_in_the_history() {
    let scene = Scene::new();
    let (post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    let growing = async || {
        let findings = post.diagnose().await.findings.into_iter();
        Vec::from_iter(findings.filter(|it| it.kind == "growing_backlog").map(|it| it.about))
    };
    let send = async |count| try_join_all((0..count).map(|_| bob.mail.send(Message::to("bob", "job")))).await;
    send(50).await.unwrap();
    sleep(secs(90)).await;
    assert!(growing().await.is_empty(), "one burst is no growth");
    for _ in 0..4 {
        send(5).await.unwrap();
        sleep(secs(10)).await;
    }
    assert_eq!(growing().await, ["bob"]);
    bob.mail.purge("bob").await.unwrap();
    sleep(secs(20)).await;
    assert!(growing().await.is_empty());
    let incidents = post.history(&HistoryRequest::default()).await.incidents;
    assert!(incidents[0].text.starts_with("bob had a backlog of 70 messages"), "{incidents:?}");
}

#[tokio::test(start_paused = true)]
async fn the_name_of_a_mailbox_is_withheld_from_members_once_rules_apply() {
    let scene = Scene::new();
    let post = scene.instance("post", |_| {}).await;
    let ada = scene.user("ada").await;
    let bob = scene.user("bob").await;
    for _ in 0..9 {
        try_join_all((0..5).map(|_| bob.mail.send(Message::to("secret", "job")))).await.unwrap();
        sleep(secs(10)).await;
    }
    let names_the_mailbox = async || {
        let findings = ada.node.diagnose().await.findings;
        assert!(findings.iter().any(|finding| finding.kind == "growing_backlog"), "{findings:?}");
        let history = ada.node.history(&HistoryRequest::default()).await;
        assert!(history.silent.is_empty(), "{history:?}");
        [format!("{findings:?}"), format!("{history:?}")].map(|answer| answer.contains("secret"))
    };
    assert_eq!(names_the_mailbox().await, [true, true]);
    post.authorize_by(Rules::new().allow(["node/post", "node/bob"], ["*"]).unwrap());
    assert_eq!(names_the_mailbox().await, [false, false]);
}
