//! Durability of mailboxes and of the policy under process crashes and disk faults.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, OpenOptions},
    io::Write as _,
    sync::{Arc, Mutex},
    time::Duration,
};

use qmesh::{Outcome, prelude::*};
use qmesh_services::mailbox::{MailboxError, Mailboxes, Message, Receive};
use qmesh_test_support::{small_disk::SmallDisk, wait::until};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::host::{Host, NodeProcess};

/// The time limit for each step of progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(90);

const SERVE: [&str; 4] = ["mailbox", "serve", "--name", "post"];

/// The results that senders and receivers observed, by message id.
#[derive(Default)]
struct Ledger {
    /// Messages whose send succeeded, which means that they were synced to disk.
    synced: BTreeSet<String>,
    /// Messages whose send failed as not executed. They must never be delivered.
    refused: BTreeSet<String>,
    delivered: BTreeSet<String>,
    acknowledged: BTreeSet<String>,
    /// Messages that were redelivered although they were acknowledged. This set must stay empty.
    delivered_after_ack: BTreeSet<String>,
}

/// Starts the node `bob`, which owns the mailbox of the same name.
async fn start_bob(host: &Host) -> Node {
    let data_dir = host.path().join(".qmesh");
    Node::builder("bob")
        .identity(Identity::dev(&data_dir).unwrap())
        .data_dir(&data_dir)
        .start()
        .await
        .unwrap()
}

/// Derives a payload of varying length from a message id, so that receivers can verify it.
fn payload(id: &str) -> String {
    id.repeat(id.bytes().map(usize::from).product::<usize>() % 500)
}

async fn send_forever(mail: Mailboxes, sender: char, ledger: Arc<Mutex<Ledger>>) {
    for number in 0..=u64::MAX {
        let id = format!("{sender}{number}");
        match mail.send(Message::to("bob", payload(&id)).id(&id)).await {
            Ok(_) => drop(ledger.lock().unwrap().synced.insert(id)),
            Err(error) if error.outcome() == Outcome::NotExecuted => {
                ledger.lock().unwrap().refused.insert(id);
                sleep(Duration::from_millis(20)).await;
            }
            Err(_unknown) => {}
        }
    }
}

async fn receive_forever(mail: Mailboxes, ledger: Arc<Mutex<Ledger>>) {
    loop {
        let Ok(batch) = mail.fetch("bob", Duration::from_secs(1)).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        let mut acks = JoinSet::new();
        for delivery in batch {
            let (id, mut ledger) = (delivery.id.clone(), ledger.lock().unwrap());
            assert_eq!(delivery.payload, payload(&id));
            if ledger.acknowledged.contains(&id) {
                ledger.delivered_after_ack.insert(id.clone());
            }
            ledger.delivered.insert(id.clone());
            acks.spawn(async move { delivery.ack().await.map(|()| id) });
        }
        let acknowledged = acks.join_all().await;
        ledger.lock().unwrap().acknowledged.extend(acknowledged.into_iter().flatten());
    }
}

/// Kills the mailbox node repeatedly while eight senders and two receivers run, and checks the ledger.
/// `before` runs before each kill, and `after` runs between the kill and the restart.
#[expect(clippy::print_stdout, reason = "says how much was tested")]
async fn run_with_kills(
    host: &Host,
    flags: &[&str],
    before: impl AsyncFn(&mut StdRng),
    after: impl Fn(&mut StdRng),
) {
    let number = |name, default| env::var(name).map_or(default, |text| text.parse().unwrap());
    let (seconds, mut random) =
        (number("QMESH_KILL_SECONDS", 10), StdRng::seed_from_u64(number("QMESH_SEED", 1)));
    let serve = [&SERVE, flags, &["--attempts", "1000", "--first-pause", "0"]].concat();
    let mut mailbox_node = host.start(&serve).await;
    let (node, ledger) = (start_bob(host).await, Arc::<Mutex<Ledger>>::default());
    let mail = Mailboxes::new(&node);
    let senders: JoinSet<_> =
        ('a'..='h').map(|sender| send_forever(mail.clone(), sender, Arc::clone(&ledger))).collect();
    let mut receivers: JoinSet<_> =
        (0..2).map(|_| receive_forever(mail.clone(), Arc::clone(&ledger))).collect();
    let acknowledged = || ledger.lock().unwrap().acknowledged.len();
    let (deadline, mut kills) = (Instant::now() + Duration::from_secs(seconds), 0);
    while Instant::now() < deadline || kills < 5 {
        // Most kills come under load, and some while the node opens its file.
        if random.random_ratio(4, 5) {
            let earlier = acknowledged();
            // Wait until another message is acknowledged.
            until(PROGRESS_TIMEOUT, || acknowledged() > earlier).await;
        }
        sleep(Duration::from_millis(random.random_range(0..300))).await;
        before(&mut random).await;
        mailbox_node.signal("KILL");
        mailbox_node.exited().await;
        after(&mut random);
        (mailbox_node, kills) = (host.start(&serve).await, kills + 1);
    }
    drop(senders);
    let missing = || {
        let ledger = ledger.lock().unwrap();
        ledger.synced.difference(&ledger.delivered).count()
    };
    until(PROGRESS_TIMEOUT, || missing() == 0).await;
    assert!(receivers.try_join_next().is_none(), "a receiver has failed");
    let ledger = ledger.lock().unwrap();

    println!("{kills} kills, {} synced, {} acknowledged", ledger.synced.len(), ledger.acknowledged.len());
    assert_eq!(ledger.delivered_after_ack, BTreeSet::new());
    assert_eq!(ledger.refused.intersection(&ledger.delivered).next(), None);
}

#[tokio::test]
async fn kills_with_torn_tails_lose_nothing_synced_and_repeat_nothing_acknowledged() {
    let host = Host::new();
    let append_garbage = |random: &mut StdRng| {
        let tail: Vec<u8> = (0..random.random_range(0..2) * random.random_range(1..10_000))
            .map(|_| random.random())
            .collect();
        OpenOptions::new().append(true).open(host.path().join("mail")).unwrap().write_all(&tail).unwrap();
    };
    run_with_kills(&host, &["--file", "mail"], async |_| (), append_garbage).await;
}

#[tokio::test]
#[ignore = "mounts a file system, which needs root"]
async fn a_full_disk_loses_no_synced_message_and_redelivers_no_acknowledged_one() {
    let host = Host::new();
    let disk = SmallDisk::mount(host.path().join("disk"));
    let filler = Cell::new(None);
    let fill_disk = async |random: &mut StdRng| {
        filler.set(Some(disk.fill()));
        sleep(Duration::from_millis(random.random_range(100..600))).await;
    };
    // With no disk reserve, the node does not reject sends early, so its writes fail.
    run_with_kills(&host, &["--file", "disk/mail", "--disk-reserve", "0"], fill_disk, |_| {
        drop(filler.take())
    })
    .await;
}

#[tokio::test]
#[ignore = "mounts a file system, which needs root"]
async fn a_nearly_full_disk_rejects_sends_but_accepts_acks() {
    let host = Host::new();
    let _disk = SmallDisk::mount(host.path().join("disk"));
    let _mailbox_node =
        host.start(&[&SERVE[..], &["--file", "disk/mail", "--disk-reserve", "32"]].concat()).await;
    let node = start_bob(&host).await;
    let (mail, mut stored) = (Mailboxes::new(&node), 0);
    let error = loop {
        match mail.send(Message::to("bob", vec![1; 100_000])).await {
            Ok(_) => stored += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, MailboxError::Full(_)) && stored > 100, "{error} after {stored} messages");
    let mut deliveries = mail.receive("bob").await.unwrap();
    for _ in 0..stored {
        deliveries.next().await.unwrap().ack().await.unwrap();
    }
    // The space of the acknowledged messages is reclaimed.
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(error) = mail.send(Message::to("bob", vec![1; 100_000])).await {
        assert!(Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Uses payloads of two sizes. Moving a message to the dead letters rewrites its storage block, which holds
/// all of a small payload but only the tail of a large one.
#[tokio::test]
#[ignore = "mounts a file system, which needs root"]
async fn on_a_nearly_full_disk_all_messages_can_become_dead_letters() {
    for bytes in [900, 4700] {
        let host = Host::new();
        let _disk = SmallDisk::mount(host.path().join("disk"));
        let _mailbox_node =
            host.start(&[&SERVE[..], &["--file", "disk/mail", "--disk-reserve", "8"]].concat()).await;
        let node = start_bob(&host).await;
        let (mail, mut stored) = (Mailboxes::new(&node), 0);
        let error = loop {
            let send = |mail: Mailboxes| async move { mail.send(Message::to("bob", vec![1; bytes])).await };
            let sent = JoinSet::from_iter((0..64).map(|_| send(mail.clone()))).join_all().await;
            stored += sent.iter().flatten().count() as u64;
            if let Some(error) = sent.into_iter().find_map(Result::err) {
                break error;
            }
        };
        assert!(matches!(error, MailboxError::Full(_)) && stored > 5000, "{error} after {stored} messages");
        let mut remaining = stored;
        while remaining > 0 {
            let batch = mail.fetch(Receive::of("bob").prefetch(256), Duration::ZERO).await.unwrap();
            assert!(!batch.is_empty(), "{remaining} messages are missing");
            remaining -= batch.len() as u64;
            let rejected = JoinSet::from_iter(batch.into_iter().map(|one| one.reject("no"))).join_all().await;
            rejected.into_iter().for_each(Result::unwrap);
        }
        assert_eq!(mail.purge("bob.dead").await.unwrap(), stored);
    }
}

/// Counts receipts that were sent before their messages were synced.
#[derive(Debug, Default, PartialEq)]
struct EarlyReceipts {
    /// Receipts for messages that were sent in a call of their own.
    alone: usize,
    /// Receipts for messages that were batched and so shared one call.
    in_shared_calls: usize,
}

/// Sends messages to a node that runs under strace, and counts the receipts that the node sent before it
/// synced their messages. `prepare` is applied to each message before it is sent.
async fn receipts_before_their_sync(prepare: fn(Message) -> Message) -> EarlyReceipts {
    // `Ok(false)` in MessagePack, as strace writes it.
    const SHARED_RECEIPT: &str = r"\242Ok\302";
    let host = Host::new();
    let calls = "trace=pwrite64,pwritev,fsync,fdatasync,write,writev,sendto,sendmsg";
    let mailbox_node: NodeProcess =
        host.start_traced(&SERVE, &["-f", "-y", "-s", "1000000", "-o", "trace", "-e", calls]).await;
    // Nodes of one data directory talk over a Unix socket, where strace sees the receipts.
    let node = start_bob(&host).await;
    let (mail, ids) =
        (Mailboxes::new(&node), (0..200).map(|number| format!("id-{number}-end")).collect::<Vec<_>>());
    mail.send(Message::to("bob", "first")).await.unwrap();
    until(PROGRESS_TIMEOUT, || node.traffic().sessions.iter().any(|session| session.path == "unix")).await;
    for group in ids.chunks(8) {
        let sends = group.iter().map(|id| (mail.clone(), prepare(Message::to("bob", "text").id(id))));
        let sends: JoinSet<_> =
            sends.map(|(mail, message)| async move { mail.send(message).await.unwrap() }).collect();
        sends.join_all().await;
    }
    mailbox_node.signal("TERM");
    mailbox_node.exited().await;

    let (mut written, mut synced, mut receipts, mut early) =
        (BTreeSet::new(), BTreeSet::new(), 0, EarlyReceipts::default());
    // For each thread: the system call in progress, and the ids of the messages that were written before it
    // started.
    let mut in_progress = BTreeMap::new();
    let trace = fs::read_to_string(host.path().join("trace")).unwrap();
    for (thread, line) in trace.lines().filter_map(|line| line.split_once(' ')) {
        let line = line.trim_start();
        let ids_in = |call: &str| ids.iter().filter(|id| call.contains(*id)).collect::<Vec<_>>();
        if !line.starts_with("<...") {
            in_progress.insert(thread, (line, written.clone()));
            if line.contains("<socket:") {
                let (alone, shared) = (ids_in(line), line.matches(SHARED_RECEIPT).count());
                receipts += alone.len() + shared;
                early.alone += alone.iter().filter(|id| !synced.contains(*id)).count();
                // Receipts in a batched call carry no ids. Counting them is enough, since all earlier groups
                // of sends are complete.
                early.in_shared_calls += if receipts > synced.len() { shared } else { 0 };
            }
        }
        let Some((call, before)) = in_progress.get(thread).filter(|_| !line.ends_with("<unfinished ...>"))
        else {
            continue;
        };
        if call.contains("mailboxes.db>") && call.starts_with("pwrite") {
            written.extend(ids_in(call));
        } else if call.contains("mailboxes.db>") && call.contains("sync(") && line.ends_with("= 0") {
            synced.extend(before.iter().copied());
        }
    }
    assert_eq!(receipts, ids.len(), "the trace has every receipt");
    early
}

#[tokio::test]
#[ignore = "needs strace"]
async fn strace_shows_no_receipt_before_the_sync_that_covers_it() {
    assert_eq!(receipts_before_their_sync(|message| message).await, EarlyReceipts::default());
    // As a control, buffered sends do not wait for the sync, and the check detects that.
    let early = receipts_before_their_sync(Message::buffered).await;
    assert!(early.alone > 0 && early.in_shared_calls > 0, "{early:?}");
}

#[tokio::test]
#[ignore = "needs strace"]
async fn strace_shows_a_sync_before_and_after_the_policy_is_renamed() {
    let host = Host::new();
    let options = ["-f", "-y", "-o", "trace", "-e", "trace=/^rename,fsync"];
    let _node = host.start_traced(&["serve", "echo.Echo", "--name", "a"], &options).await;
    fs::write(host.path().join("policy.toml"), "[service.'echo.Echo']\ntimeout = '1s'\n").unwrap();
    host.json(&["policy", "apply", "policy.toml"]).await;
    let trace = fs::read_to_string(host.path().join("trace")).unwrap();
    let thread = trace.lines().find(|line| line.contains("/policy.json")).unwrap().split(' ').next();
    let calls: Vec<_> =
        trace.lines().filter(|it| it.split(' ').next() == thread && it.contains("nodes/a")).collect();
    let syncs = |call: &str, path| call.contains("fsync(") && call.contains(path);
    let is_durable =
        |it: &[&str]| syncs(it[0], "draft") && it[1].contains("/policy.json") && syncs(it[2], "/nodes/a>");
    assert!(calls.windows(3).any(is_durable), "{trace}");
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs root"]
async fn a_node_of_root_leaves_its_files_to_the_owner_of_the_directory() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    const USER: u32 = 61_234;
    let host = Host::new();
    chown(host.path(), Some(USER), Some(USER)).unwrap();
    for node in [host.start(&SERVE).await, host.dev().await] {
        node.signal("KILL");
        node.exited().await;
    }
    let mut paths = vec![host.path().to_owned()];
    let mut lock_files = 0;
    while let Some(path) = paths.pop() {
        assert_eq!(path.metadata().unwrap().uid(), USER, "{}", path.display());
        lock_files += usize::from(path.ends_with("running"));
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    assert_eq!(lock_files, 2);
}
