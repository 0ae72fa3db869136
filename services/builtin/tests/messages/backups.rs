//! Backups: the contents of an export, its failures, and importing it.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use qmesh::{Node, Rules, testing::Link};
use qmesh_services::mailbox::{
    DeadReason, Delivery, Envelope, Limits, MailboxClient, MailboxError, Message, PAYLOAD_BYTES_MAX, Receive,
    Settings,
    backup::{BackupError, Backups, Imported, verify},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, duplex},
    time::sleep,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, User, secs, text};

const FOREVER: Duration = Duration::from_secs(1000 * 365 * 24 * 60 * 60);

/// Starts a mesh with these instances, and the operator `bob`.
async fn mesh(names: &[&str]) -> (Scene, Vec<Node>, User) {
    let (scene, mut nodes) = (Scene::new(), Vec::new());
    for name in names {
        nodes.push(scene.instance(name, |_| {}).await);
    }
    let bob = scene.user("bob").await;
    sleep(secs(3)).await;
    (scene, nodes, bob)
}

impl User {
    async fn export(&self) -> Result<Vec<u8>, BackupError> {
        let mut backup = Vec::new();
        Box::pin(Backups::new(&self.node).export(&mut backup)).await.map(|_| backup)
    }

    async fn import(&self, backup: &[u8]) -> Result<Imported, BackupError> {
        Box::pin(Backups::new(&self.node).import(backup)).await
    }

    async fn ids(&self, mailbox: &str) -> Vec<String> {
        self.peek(mailbox).await.into_iter().map(|envelope| envelope.message.id).collect()
    }
}

/// The records of a backup without their checksums, sorted by mailbox.
fn records(backup: &[u8]) -> Vec<Value> {
    let lines =
        str::from_utf8(backup).unwrap().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let record = |line: Value| ["settings", "message"].iter().find_map(|kind| line.get(kind).cloned());
    let mut records: Vec<_> = lines.filter_map(record).collect();
    records.sort_by_cached_key(|record| record["mailbox"].to_string());
    records
}

/// Builds a backup in the format of `docs/protocol/formats.md`. Its messages date from 1970, and their ids
/// start at 1 in each mailbox.
fn old_backup(mailboxes: usize, messages: usize) -> Vec<u8> {
    let message = |number: usize| {
        let (mailbox, at) = (format!("box-{}", number / messages), number % messages + 1);
        let (seq, id) = (json!({ "at": at, "origin": 1 }), at.to_string());
        let message = json!({
            "mailbox": mailbox, "seq": seq, "sender": "node/ada", "id": id, "unix_ms": 1, "accepted_ms": 1,
            "expires_ms": 1_u64 << 50, "lifetime_ms": 1000, "attempts": 0, "payload": { "text": "hello" },
        });
        json!({ "message": message }).to_string()
    };
    let all = mailboxes * messages;
    let header = r#"{"header":{"qmesh_mailbox_backup":1,"id":"1","unix_ms":2}}"#.to_owned();
    let trailer =
        json!({ "mailboxes": mailboxes, "settings": 0, "messages": all, "dead_letters": 0, "damaged": 0 });
    let lines =
        [header].into_iter().chain((0..all).map(message)).chain([json!({ "trailer": trailer }).to_string()]);
    let mut checksum = 0;
    let seal = |line: String| {
        let open = line.strip_suffix('}').unwrap();
        checksum = xxh3_64_with_seed(open.as_bytes(), checksum);
        format!("{open},\"checksum\":\"{checksum:016x}\"}}\n").into_bytes()
    };
    lines.flat_map(seal).collect()
}

/// Configures the mailbox `bob`, and sends it messages that use every field.
async fn fill(bob: &User) {
    let message = |id: &'static str| Message::to("bob", id).id(id).ttl(FOREVER);
    bob.mail.configure("bob", Settings::default().receiver("node/ada").sender("node/shop-*")).await.unwrap();
    for id in ["acked", "rejected", "failed"] {
        bob.mail.send(message(id)).await.unwrap();
    }
    let mut batch = bob.fetch_ready().await;
    batch.remove(0).ack().await.unwrap();
    batch.remove(0).reject("no").await.unwrap();
    batch.remove(0).fail("later").await.unwrap();
    let signed = message("signed").key("k").content_type("text/plain").header("ä", "\n").or_second_node();
    bob.mail.clone().signing().send(signed).await.unwrap();
    bob.mail.send(message("delayed").delay(FOREVER).buffered()).await.unwrap();
    bob.mail.send(Message::to("bob/bytes", vec![0, 255, 10]).id("bytes").ttl(FOREVER)).await.unwrap();
}

/// Reads the messages that `fill` stored.
async fn contents(bob: &User) -> [Vec<Envelope>; 3] {
    [bob.peek("bob").await, bob.peek("bob.dead").await, bob.peek("bob/bytes").await]
}

/// Writes a backup in the current format to `QMESH_WRITE_BACKUP`, for the test below. Add a new file for each
/// new format.
#[tokio::test(start_paused = true)]
#[ignore = "makes a fixture, and checks nothing"]
async fn write_a_backup_of_the_present_format() {
    let (_scene, _nodes, bob) = mesh(&["post"]).await;
    fill(&bob).await;
    std::fs::write(std::env::var_os("QMESH_WRITE_BACKUP").unwrap(), bob.export().await.unwrap()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_format_1_is_imported_completely() {
    let (scene, _nodes, bob) = mesh(&["post"]).await;
    let imported = bob.import(include_bytes!("backup-1.jsonl")).await.unwrap();
    assert_eq!((imported.stored, imported.settings), (5, 1));
    let [live, dead, bytes] = contents(&bob).await;
    let attempts: Vec<_> = live.iter().map(|one| (text(one), one.attempts)).collect();
    assert_eq!(attempts, [("failed", 1), ("signed", 0), ("delayed", 0)]);
    let signed = &live[1];
    assert_eq!(
        (&*signed.sender, signed.key.as_deref(), &*signed.headers["ä"]),
        ("node/bob", Some("k"), "\n")
    );
    assert!(signed.signature.is_some() && signed.content_type.as_deref() == Some("text/plain"));
    let dead = dead[0].dead.as_ref().unwrap();
    assert_eq!((dead.reason, &*dead.detail), (DeadReason::Rejected, "no"));
    assert_eq!(bytes[0].payload, [0, 255, 10][..]);
    let ada = scene.user("ada").await;
    assert!(ada.mail.send(Message::to("bob", "")).await.is_err(), "the sender rule was restored");
    assert_eq!(ada.peek("bob").await.len(), 3, "the receiver rule was restored");
    assert!(bob.fetch_ready().await.iter().all(|delivery| delivery.id != "delayed"));
}

#[tokio::test(start_paused = true)]
async fn a_backup_preserves_every_field_and_the_largest_payloads() {
    let (old, _nodes, bob) = mesh(&["post"]).await;
    fill(&bob).await;
    let large = [vec![0xff; PAYLOAD_BYTES_MAX], vec![1; 512 << 10]];
    for payload in large.clone() {
        bob.mail.send(Message::to("large", payload)).await.unwrap();
    }
    let (backup, before) = (bob.export().await.unwrap(), contents(&bob).await);

    let mut new = Scene::new();
    new.identity = old.identity.clone();
    let (_nodes, bob) =
        ([new.instance("north", |_| {}).await, new.instance("south", |_| {}).await], new.user("bob").await);
    sleep(secs(3)).await;
    assert_eq!(bob.import(&backup).await.unwrap().stored, 7);
    assert_eq!(contents(&bob).await, before);
    assert!(before[0][1].verify(&qmesh::NodeRef::from(&bob.node).credentials()).unwrap().is_some());
    assert!(bob.peek("large").await.iter().map(|one| &one.payload).eq(&large));
    assert!(records(&bob.export().await.unwrap()) == records(&backup));
    assert!(bob.mail.send(Message::to("bob", "").id("signed")).await.unwrap().is_repeat);
}

#[tokio::test(start_paused = true)]
async fn an_export_includes_more_mailboxes_than_fit_in_one_page() {
    let (_scene, _nodes, bob) = mesh(&["post"]).await;
    let backup = old_backup(8200, 1);
    assert_eq!(bob.import(&backup).await.unwrap().stored, 8200);
    assert!(records(&bob.export().await.unwrap()) == records(&backup));
}

/// Exports into a pipe that is read in chunks, and calls `change` after each chunk.
async fn export_slowly(bob: &User, mut change: impl AsyncFnMut(usize)) -> Result<Vec<u8>, BackupError> {
    let ((output, mut input), mut backup) = (duplex(1024), Vec::new());
    let read = async {
        for step in 0.. {
            if (&mut input).take(200_000).read_to_end(&mut backup).await.unwrap() == 0 {
                break;
            }
            change(step).await;
        }
    };
    let mut backups = Backups::new(&bob.node);
    let (exported, ()) = tokio::join!(Box::pin(backups.export(output)), Box::pin(read));
    exported.map(|_| backup)
}

#[tokio::test(start_paused = true)]
async fn an_export_is_complete_despite_load_rebalancing_and_requeued_dead_letters() {
    let (scene, mut nodes, bob) = mesh(&["post"]).await;
    scene.network.set_default_link(Link { delay: Duration::from_millis(3), ..Link::default() });
    let names = || (0..4).map(|number| format!("box-{number}"));
    bob.import(&old_backup(4, 1500)).await.unwrap();
    let (expected, is_done) = (&RefCell::new(BTreeSet::new()), &Cell::new(false));
    expected
        .borrow_mut()
        .extend(names().flat_map(|name| (1..=1500).map(move |id| (name.clone(), id.to_string()))));
    let (mail, has_export_started) = (&bob.mail, &Cell::new(false));
    let load = names().map(|name| async move {
        while !is_done.get() {
            if let Ok(receipt) = mail.send(Message::to(&name, "new")).await
                && !has_export_started.get()
            {
                expected.borrow_mut().insert((name.clone(), receipt.id));
            }
            let batch = mail.fetch(Receive::of(&name).prefetch(8), Duration::ZERO).await.unwrap_or_default();
            for (number, delivery) in batch.into_iter().enumerate() {
                // Ignore errors, because a lease is lost when its mailbox moves.
                let _result = if number == 0 {
                    expected.borrow_mut().remove(&(name.clone(), delivery.id.clone()));
                    delivery.ack().await
                } else {
                    delivery.reject("no").await
                };
            }
            sleep(Duration::from_millis(200)).await;
        }
    });
    let mut steps = 0;
    let export = async {
        sleep(secs(1)).await;
        // The export starts while mailboxes move.
        nodes.push(scene.instance("north", |_| {}).await);
        sleep(Duration::from_millis(250)).await;
        has_export_started.set(true);
        let backup = export_slowly(&bob, async |step| {
            steps = step;
            match step {
                1 => nodes.push(scene.instance("south", |_| {}).await),
                3 | 5 => nodes.remove(0).shutdown().await,
                _ => drop(join_all(names().map(|name| async move { mail.retry(&name, None).await })).await),
            }
            sleep(Duration::from_millis(260)).await;
        });
        let backup = Box::pin(backup).await.unwrap();
        is_done.set(true);
        backup
    };
    let (_, backup) = tokio::join!(join_all(load), Box::pin(export));
    assert!(steps > 6 && verify(&backup[..]).await.unwrap().dead_letters > 0, "{steps}");
    drop((nodes, bob, scene));

    let (_scene, _nodes, bob) = mesh(&["east", "west"]).await;
    bob.import(&backup).await.unwrap();
    let mut expected = expected.take();
    assert!(expected.len() > 5000 && expected.iter().any(|(_, id)| id.len() == 32));
    for name in names() {
        for id in [bob.ids(&name).await, bob.ids(&format!("{name}.dead")).await].concat() {
            expected.remove(&(name.clone(), id));
        }
    }
    assert_eq!(expected, BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn an_export_finishes_despite_faster_senders_and_includes_requeued_dead_letters() {
    let (_scene, _nodes, bob) = mesh(&["post"]).await;
    bob.import(&old_backup(1, 1100)).await.unwrap();
    let batch = bob.mail.fetch(Receive::of("box-0").prefetch(1100), Duration::ZERO).await.unwrap();
    try_join_all(batch.into_iter().step_by(2).map(|delivery| delivery.reject("no"))).await.unwrap();
    let backup = export_slowly(&bob, async |_| {
        bob.mail.retry("box-0", None).await.unwrap();
        try_join_all((0..1100).map(|_| bob.mail.send(Message::to("box-0", "new")))).await.unwrap();
    });
    let contents = verify(&Box::pin(backup).await.unwrap()[..]).await.unwrap();
    assert_eq!((contents.all_messages(), contents.dead_letters), (1100, 512));
}

#[tokio::test(start_paused = true)]
async fn an_export_names_an_unavailable_node_and_later_includes_fallback_messages() {
    let (scene, mut nodes, bob) = mesh(&["post", "north"]).await;
    bob.import(&old_backup(8, 1000)).await.unwrap();
    let crash = async |_| {
        if let Some(north) = nodes.pop_if(|node| node.name() == "north") {
            scene.crash(north).await;
        }
    };
    assert_eq!(
        Box::pin(export_slowly(&bob, crash)).await.unwrap_err().to_string(),
        "north has mailboxes, and is unavailable"
    );
    assert_eq!(bob.export().await.unwrap_err().node(), Some("north"));
    assert_eq!(bob.import(&old_backup(1, 1)).await.unwrap_err().node(), Some("north"));

    // `or_second_node` lets a fallback node store a message while the mailbox's node is unavailable.
    let send = |number| bob.mail.send(Message::to(format!("new-{number}"), "").or_second_node());
    let receipts = try_join_all((0..8).map(send)).await.unwrap();
    assert!(receipts.iter().any(|receipt| receipt.is_on_second_node));
    let (backup, _north) = tokio::join!(bob.export(), Box::pin(scene.instance("north", |_| {})));
    assert_eq!(verify(&backup.unwrap()[..]).await.unwrap().messages, 8008);
}

#[tokio::test(start_paused = true)]
async fn an_export_fails_if_a_node_is_forgotten_or_its_store_replaced_midway() {
    for is_forgotten in [true, false] {
        let (scene, mut nodes, bob) = mesh(if is_forgotten { &["north", "post"] } else { &["post"] }).await;
        bob.import(&old_backup(8, 300)).await.unwrap();
        let lose = async |step| {
            if step > 0 {
                return;
            }
            scene.crash(nodes.remove(0)).await;
            sleep(secs(10)).await;
            if is_forgotten {
                bob.node.client::<MailboxClient>().forget("north").await.unwrap();
            } else {
                nodes.push(
                    scene.builder("post").serve(scene.service("empty").server()).start().await.unwrap(),
                );
                sleep(secs(10)).await;
            }
        };
        let error = Box::pin(export_slowly(&bob, lose)).await.unwrap_err();
        assert!(matches!(&error, BackupError::Lost(node) if (node == "north") == is_forgotten), "{error}");
        bob.export().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_names_a_node_that_does_not_support_backups() {
    #[qmesh::service(name = "mailbox.Mailbox")]
    trait Earlier {
        async fn report(&self);
    }
    impl Earlier for () {
        async fn report(&self) {}
    }
    let (scene, _nodes, bob) = mesh(&["post"]).await;
    let _old = scene.builder("old").serve(EarlierServer::new(|| ())).start().await.unwrap();
    sleep(secs(3)).await;
    assert!(matches!(bob.export().await, Err(BackupError::Unsupported(node)) if node == "old"));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_import_skips_present_and_acknowledged_messages() {
    let (scene, mut nodes, bob) = mesh(&["post"]).await;
    let backup = old_backup(1, 100);
    let import =
        async |backup| bob.import(backup).await.map(|one| (one.stored, one.present, one.handled)).unwrap();
    assert!(matches!(bob.import(&backup[..backup.len() / 2]).await, Err(BackupError::Truncated { .. })));
    let stored_before = bob.ids("box-0").await.len() as u64;
    let batch = bob.mail.fetch(Receive::of("box-0").prefetch(10), Duration::ZERO).await.unwrap();
    try_join_all(batch.into_iter().map(Delivery::ack)).await.unwrap();
    assert_eq!(import(&backup).await, (100 - stored_before, stored_before - 10, 10));
    assert!(bob.ids("box-0").await.into_iter().eq((11..=100).map(|id| id.to_string())));

    // A restart discards the import's checkpoints, so only the acknowledged messages are stored again.
    nodes.remove(0).shutdown().await;
    let _post = scene.instance("post", |_| {}).await;
    assert_eq!(import(&backup).await, (10, 90, 0));
    bob.mail.purge("box-0").await.unwrap();
    assert_eq!(import(&backup).await, (0, 0, 100));
    assert_eq!(Box::pin(Backups::new(&bob.node).import_again(&backup[..])).await.unwrap().stored, 100);
}

#[tokio::test(start_paused = true)]
async fn an_import_continues_while_nodes_join_crash_and_leave() {
    let (scene, mut nodes, bob) = mesh(&["post", "north"]).await;
    scene.network.set_default_link(Link { delay: Duration::from_millis(20), ..Link::default() });
    let (backup, changes) = (old_backup(10, 500), Cell::new(0));
    let change = async {
        sleep(Duration::from_millis(200)).await;
        scene.crash(nodes.remove(1)).await;
        nodes.extend([scene.instance("north", |_| {}).await, scene.instance("south", |_| {}).await]);
        changes.set(1);
        sleep(secs(1)).await;
        nodes.remove(0).shutdown().await;
    };
    let import = async { bob.import(&backup).await.map(|imported| (imported, changes.get())).unwrap() };
    let ((imported, changes), ()) = tokio::join!(import, Box::pin(change));
    assert_eq!((imported.stored + imported.present, changes), (5000, 1));
    assert!(records(&bob.export().await.unwrap()) == records(&backup));
}

#[tokio::test(start_paused = true)]
async fn an_import_stops_at_a_limit_and_keeps_existing_settings() {
    let backup = include_bytes!("backup-1.jsonl");
    let cases: [(fn(&mut Limits), _); 5] = [
        (|limits| limits.messages = 2, "the mailbox bob has 2 messages"),
        (|limits| limits.dead_messages = 0, "the mailbox bob has 0 dead letters"),
        (|limits| limits.mailboxes = 1, "post has 1 mailboxes"),
        (|limits| limits.rows = 2, "post has 2 messages and recent ids"),
        (|limits| limits.disk_reserve = u64::MAX, "the disk of post"),
    ];
    for (set_limit, why) in cases {
        let scene = Scene::new();
        let (post, bob) = (scene.instance("post", set_limit).await, scene.user("bob").await);
        let error = bob.import(backup).await.unwrap_err().to_string();
        assert!(error.contains("full") && error.contains(why), "{error}");
        post.shutdown().await;
        let _post = scene.instance("post", |_| {}).await;
        sleep(secs(1)).await;
        bob.mail.configure("bob", Settings::default().sender("node/eve")).await.unwrap();
        let imported = bob.import(backup).await.unwrap();
        assert_eq!((imported.stored + imported.present, imported.other_settings), (5, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn export_and_import_need_an_operator_that_the_rules_allow() {
    let is_refused = |error: BackupError| match error {
        BackupError::Instance { error: MailboxError::Failed(failure), .. } => {
            failure.reason() == qmesh::Reason::Refused
        }
        error => matches!(error, BackupError::Instance { error: MailboxError::Refused(_), .. }),
    };
    let (scene, _nodes, _bob) = mesh(&["post"]).await;
    let (ada, backup) = (scene.user("ada").await, old_backup(1, 1));
    assert!(
        is_refused(ada.export().await.unwrap_err()) && is_refused(ada.import(&backup).await.unwrap_err())
    );

    for (denied, is_export) in [
        ("mailbox.Backup/export", true),
        ("mailbox.Mailbox/peek", true),
        ("mailbox.Backup/import", false),
        ("mailbox.Mailbox/send", false),
    ] {
        let (scene, rules) =
            (Scene::new(), Rules::new().allow(["*"], ["*"]).unwrap().deny(["node/bob"], [denied]));
        let post = scene.builder("post").authorize_by(rules.unwrap()).serve(scene.service("post").server());
        let (_post, bob) = (post.start().await.unwrap(), scene.user("bob").await);
        scene.user("ada").await.send(&["1"]).await;
        let errors = (bob.export().await.err(), bob.import(&backup).await.err());
        let (refused, allowed) = if is_export { errors } else { (errors.1, errors.0) };
        assert!(allowed.is_none(), "{denied}: {allowed:?}");
        let text = format!("{denied}: {refused:?}");
        assert!(refused.is_some_and(is_refused), "{text}");
    }
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn a_backup_goes_from_a_file_to_postgres_and_back() {
    use qmesh_services::mailbox::{MailboxService, Postgres};

    let (_scene, _nodes, bob) = mesh(&["post"]).await;
    fill(&bob).await;
    bob.import(&old_backup(300, 5)).await.unwrap();
    let (backup, before) = (bob.export().await.unwrap(), contents(&bob).await);

    let (scene, database) = (Scene::new(), qmesh_test_support::postgres::Server::start());
    let post = async |name| {
        let service = MailboxService::new(Postgres::at(&database.url()).unwrap()).owners("node/bob", "*");
        scene.builder(name).serve(service.server()).start().await.unwrap()
    };
    let (nodes, bob) = ([post("post").await, post("north").await], scene.user("bob").await);
    assert_eq!(bob.import(&backup).await.unwrap().stored, 1505);
    assert_eq!(bob.import(&backup).await.unwrap().present, 1505);
    join_all(nodes.iter().map(Node::shutdown)).await;
    // The node `south` has loaded few mailboxes when the export starts, and `east` takes some over during the
    // export.
    let mut nodes = vec![post("south").await];
    let join = async |step| nodes.extend(if step == 0 { Some(post("east").await) } else { None });
    let again = Box::pin(export_slowly(&bob, join)).await.unwrap();
    assert!(records(&again) == records(&backup));

    let (_scene, _nodes, bob) = mesh(&["post"]).await;
    assert_eq!(bob.import(&again).await.unwrap().stored, 1505);
    assert_eq!(contents(&bob).await, before);
}

#[tokio::test(start_paused = true)]
async fn a_later_pass_adds_the_new_messages_and_leaves_out_the_deleted_ones() {
    let (_scene, _nodes, bob) = mesh(&["post", "north"]).await;
    let send = async |mailbox: &str, id: &str| bob.mail.send(Message::to(mailbox, "").id(id)).await.unwrap();
    for id in ["acked", "rejected", "waiting"] {
        send("bob", id).await;
    }
    // More than a page, and more than an instance lists as remaining.
    join_all((0..1500).map(async |number| send("bob/long", &number.to_string()).await)).await;
    send("bob/purged", "gone").await;
    let mut backups = Backups::new(&bob.node);
    let mut spool = Box::pin(backups.spool(std::io::Cursor::new(Vec::new()))).await.unwrap();
    Box::pin(backups.update(&mut spool)).await.unwrap();

    let mut batch = bob.fetch_ready().await;
    batch.remove(0).ack().await.unwrap();
    batch.remove(0).reject("no").await.unwrap();
    bob.mail.purge("bob/purged").await.unwrap();
    for mailbox in ["bob", "bob/long", "bob/new"] {
        send(mailbox, "later").await;
    }
    bob.mail.configure("bob/long", Settings::default().sender("node/alice")).await.unwrap();
    // The later passes find that the lists of remaining messages have not changed.
    for _ in 0..3 {
        Box::pin(backups.update(&mut spool)).await.unwrap();
    }
    let mut backup = Vec::new();
    assert_eq!(spool.write(&mut backup).await.unwrap(), verify(&backup[..]).await.unwrap());
    let ids =
        |backup| Vec::from_iter(records(backup).iter().map(|it| format!("{} {}", it["mailbox"], it["id"])));
    assert_eq!(ids(&backup), ids(&bob.export().await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_later_pass_fails_if_a_mailbox_has_got_older_messages() {
    let (_scene, _nodes, bob) = mesh(&["post"]).await;
    bob.mail.send(Message::to("box-0", "new")).await.unwrap();
    let mut backups = Backups::new(&bob.node);
    let mut spool = Box::pin(backups.spool(std::io::Cursor::new(Vec::new()))).await.unwrap();
    Box::pin(backups.update(&mut spool)).await.unwrap();
    bob.import(&old_backup(1, 1)).await.unwrap();
    assert!(matches!(Box::pin(backups.update(&mut spool)).await, Err(BackupError::Moved)));
}
