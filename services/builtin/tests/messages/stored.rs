//! Persistence: files written by earlier versions, and timestamps across clock jumps.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use qmesh::testing::{Fault, Mesh};
use qmesh_services::mailbox::{DeadReason, Embedded, MailboxService, Mailboxes, Message, Settings};
use tokio::time::sleep;

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::{Scene, secs, text};

const FOREVER: Duration = Duration::from_secs(1000 * 365 * 24 * 60 * 60);

/// A payload whose last bytes (its tail) the embedded store packs into a block together with other rows, from
/// format 3 onwards.
fn payload_with_tail() -> Vec<u8> {
    (0..251).cycle().take(16 << 10).collect()
}

/// Writes a file in the current format to `QMESH_WRITE_MAILBOXES`, for the test below. Add a new file for
/// each new format.
#[tokio::test(start_paused = true)]
#[ignore = "makes a fixture, and checks nothing"]
async fn write_a_file_of_the_present_format() {
    let scene = Scene::new();
    let (post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
    let message = |id: &'static str| Message::to("bob", id).id(id).ttl(FOREVER);
    bob.mail.configure("bob", Settings::default().receiver("node/ada").sender("node/shop-*")).await.unwrap();
    for id in ["acked", "rejected", "failed"] {
        bob.mail.send(message(id)).await.unwrap();
    }
    let mut batch = bob.fetch_ready().await;
    batch.remove(0).ack().await.unwrap();
    batch.remove(0).reject("no").await.unwrap();
    batch.remove(0).fail("later").await.unwrap();
    bob.mail.send(Message::to("bob/large", vec![7; 20_000]).ttl(FOREVER)).await.unwrap();
    bob.mail.send(Message::to("bob/tail", payload_with_tail()).ttl(FOREVER)).await.unwrap();
    // A graceful shutdown moves the journal's contents into the tables.
    post.shutdown().await;
    let post = scene.instance("post", |_| {}).await;
    sleep(secs(3)).await;
    let all_fields = message("whole").key("k").content_type("text/plain").header("a", "b");
    bob.mail.clone().signing().send(all_fields).await.unwrap();
    bob.mail.send(message("delayed").delay(FOREVER)).await.unwrap();
    // Copy the file as a crash would leave it, with messages in the journal.
    let crash_image = std::fs::read(scene.file("post")).unwrap();
    post.shutdown().await;
    let compressed = zstd::encode_all(&crash_image[..], 19).unwrap();
    std::fs::write(std::env::var_os("QMESH_WRITE_MAILBOXES").unwrap(), compressed).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_format_1_file_opens_with_all_its_contents() {
    check_contents(include_bytes!("mailboxes-1.db.zst")).await;
}

#[tokio::test(start_paused = true)]
async fn a_format_2_file_opens_with_all_its_contents() {
    check_contents(include_bytes!("mailboxes-2.db.zst")).await;
}

#[tokio::test(start_paused = true)]
async fn a_format_3_file_opens_with_all_its_contents() {
    let tails = check_contents(include_bytes!("mailboxes-3.db.zst")).await;
    assert!(tails == [payload_with_tail()]);
}

#[tokio::test(start_paused = true)]
async fn a_format_4_file_opens_with_all_its_contents() {
    let tails = check_contents(include_bytes!("mailboxes-4.db.zst")).await;
    assert!(tails == [payload_with_tail()]);
}

/// Checks the contents that the files of all formats share. Returns the payloads of `bob/tail`.
async fn check_contents(compressed: &[u8]) -> Vec<Bytes> {
    let scene = Scene::new();
    std::fs::write(scene.file("post"), zstd::decode_all(compressed).unwrap()).unwrap();
    assert!(Embedded::verify(&scene.file("post")).unwrap().is_sound());
    // The first start migrates the file to the current format.
    scene.instance("post", |_| {}).await.shutdown().await;
    let (_post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    let live = ada.peek("bob").await;
    assert_eq!(
        live.iter().map(|one| (text(one), one.attempts)).collect::<Vec<_>>(),
        [("failed", 1), ("whole", 0), ("delayed", 0)]
    );
    let all_fields = &live[1];
    assert_eq!(
        (&*all_fields.sender, all_fields.key.as_deref(), all_fields.content_type.as_deref()),
        ("node/bob", Some("k"), Some("text/plain"))
    );
    assert!(all_fields.headers["a"] == "b" && all_fields.signature.is_some());
    let dead = bob.peek("bob.dead").await.remove(0).dead.unwrap();
    assert_eq!((dead.reason, &*dead.detail), (DeadReason::Rejected, "no"));
    assert_eq!(bob.peek("bob/large").await[0].payload, vec![7; 20_000]);
    assert!(ada.mail.send(Message::to("bob", "")).await.is_err(), "the sender rule was restored");
    bob.peek("bob/tail").await.into_iter().map(|one| one.message.payload).collect()
}

#[tokio::test(start_paused = true)]
async fn the_file_shrinks_when_its_messages_are_gone() {
    for (count, bytes) in [(300, 100_000), (25_000, 900)] {
        let scene = Scene::new();
        let (_post, bob) = (scene.instance("post", |_| {}).await, scene.user("bob").await);
        let send = || bob.mail.send(Message::to("bob/many", vec![7; bytes]));
        for _ in 0..count / 100 {
            try_join_all((0..100).map(|_| send())).await.unwrap();
        }
        bob.send(&["kept"]).await;
        let size = || std::fs::metadata(scene.file("post")).unwrap().len() >> 20;
        let full = size();
        bob.mail.purge("bob/many").await.unwrap();
        sleep(secs(5)).await;
        assert!(size() < full / 2, "the file shrank only from {full} to {} MiB", size());
        assert_eq!(text(&bob.peek("bob").await[0]), "kept");
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_jumps_loses_and_reorders_nothing() {
    const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1000;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    // `furnish` configures each node. Only node 0 serves mailboxes.
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| match site.number() {
        0 => node.serve(MailboxService::new(Embedded::file(&file)).server()),
        _ => node,
    });
    let mesh = mesh.build().await;
    let mail = Mailboxes::new(&mesh.node(1));
    let send = async |text: &'static str| {
        mail.send(Message::to("node-1", text).id(text).ttl(secs(3600))).await.unwrap()
    };
    let peek = async |name| {
        mail.peek(name, 9).await.unwrap().iter().map(|one| text(one).to_owned()).collect::<Vec<_>>()
    };
    send("1").await;
    let leased = mail.fetch("node-1", secs(0)).await.unwrap().remove(0);
    send("2").await;
    mesh.inject(Fault::ClockJump(0, YEAR_MS)).await;
    sleep(secs(5)).await;
    assert!(send("1").await.is_repeat);
    leased.ack().await.unwrap();
    assert_eq!(peek("node-1.dead").await, ["2"], "its time to live has passed");

    mesh.inject(Fault::ClockJump(0, -YEAR_MS - 3_600_000)).await;
    assert_eq!(mail.retry("node-1", None).await, Ok(1));
    mesh.restart(0).await;
    sleep(secs(10)).await;
    send("3").await;
    assert_eq!(peek("node-1").await, ["2", "3"], "the order holds although the clock went back");

    mesh.inject(Fault::ClockJump(0, YEAR_MS / 100)).await;
    mesh.restart(0).await;
    sleep(secs(10)).await;
    assert_eq!(
        peek("node-1.dead").await,
        ["2", "3"],
        "the clock jump expired the messages, which became dead letters"
    );
}
