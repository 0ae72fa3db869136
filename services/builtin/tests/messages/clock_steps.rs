//! Mailboxes across a suspend, which is a forward step of the clock, and across a backward step.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use qmesh::{
    Outcome,
    testing::{Fault, Mesh},
};
use qmesh_services::mailbox::{Delivery, Embedded, Limits, MailboxService, Mailboxes, Message};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::scene::{secs, text};

const HOUR: Duration = Duration::from_hours(1);
const MAILBOX: &str = "node-1";

/// Two nodes with one clock. Node 0 serves the mailbox of node 1.
struct Laptop {
    mesh: Mesh,
    mail: Mailboxes,
    _directory: TempDir,
}

impl Laptop {
    async fn start() -> Self {
        Self::with_window(Limits::default().deduplication).await
    }

    async fn with_window(window: Duration) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().to_owned();
        let file = data_dir.join("file");
        let mesh = Mesh::builder().nodes(2).config(qmesh::Config::default()).furnish(move |site, node| {
            match site.number() {
                0 => {
                    let service = MailboxService::new(Embedded::file(&file));
                    node.data_dir(&data_dir)
                        .serve(service.limits(|limits| limits.deduplication = window).server())
                }
                _ => node,
            }
        });
        let mesh = mesh.build().await;
        let mail = Mailboxes::new(&mesh.node(1));
        Self { mesh, mail, _directory: directory }
    }

    async fn step(&self, hours: i64) {
        self.step_secs(hours * 3600).await;
    }

    async fn step_secs(&self, seconds: i64) {
        for node in 0..2 {
            self.mesh.inject(Fault::ClockJump(node, seconds * 1000)).await;
        }
    }

    async fn restart(&self) {
        self.mesh.restart(0).await;
        sleep(secs(10)).await;
    }

    /// Returns whether the message was a duplicate.
    async fn send(&self, message: Message) -> bool {
        self.mail.send(message).await.unwrap().is_repeat
    }

    async fn lease(&self) -> Delivery {
        self.mail.fetch(MAILBOX, secs(60)).await.unwrap().pop().expect("a message is delivered")
    }

    async fn take(&self) -> Vec<String> {
        let mut texts = Vec::new();
        for delivery in self.mail.fetch(MAILBOX, secs(2)).await.unwrap() {
            texts.push(text(&delivery).to_owned());
            delivery.ack().await.unwrap();
        }
        texts
    }
}

fn message(id: &'static str) -> Message {
    Message::to(MAILBOX, id).id(id)
}

#[tokio::test(start_paused = true)]
async fn a_message_sent_after_a_step_keeps_its_times_through_a_restart() {
    for hours in [8, 15 * 24, -8] {
        let laptop = Laptop::start().await;
        laptop.send(message("before")).await;
        assert_eq!(laptop.take().await, ["before"]);
        laptop.step(hours).await;
        laptop.send(message("plain")).await;
        laptop.send(message("fresh").ttl(HOUR)).await;
        laptop.send(message("later").delay(4 * HOUR)).await;
        laptop.restart().await;
        assert_eq!(laptop.take().await, ["plain", "fresh"], "{hours}");
        assert!(laptop.send(message("fresh")).await, "{hours}");
        laptop.step(4).await;
        assert_eq!(laptop.take().await, ["later"], "{hours}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspend_counts_towards_delays_and_times_to_live() {
    let laptop = Laptop::start().await;
    laptop.send(message("stale").ttl(HOUR)).await;
    laptop.send(message("due").delay(HOUR)).await;
    laptop.send(message("later").delay(9 * HOUR)).await;
    laptop.step(8).await;
    sleep(secs(5)).await;
    assert_eq!(laptop.mail.peek("node-1.dead", 9).await.unwrap().len(), 1);
    assert_eq!(laptop.take().await, ["due"]);
}

#[tokio::test(start_paused = true)]
async fn no_message_of_a_backlog_that_expired_during_a_suspend_is_delivered() {
    let laptop = Laptop::start().await;
    // One run of the timers handles 4,096 messages.
    for _ in 0..42 {
        let sends = (0..100).map(|_| laptop.mail.send(Message::to(MAILBOX, "stale").ttl(HOUR)));
        try_join_all(sends).await.unwrap();
    }
    laptop.send(message("plain")).await;
    laptop.step(8).await;
    assert_eq!(laptop.take().await, ["plain"]);
}

#[tokio::test(start_paused = true)]
async fn a_lease_keeps_its_remaining_time() {
    for hours in [8, -8] {
        let mut laptop = Laptop::start().await;
        laptop.send(message("held")).await;
        let _held = laptop.lease().await;
        let leased_at = Instant::now();
        laptop.mesh.crash(1);
        laptop.mesh.restart(1).await;
        laptop.mail = Mailboxes::new(&laptop.mesh.node(1));
        sleep(secs(10)).await;
        laptop.step(hours).await;
        assert_eq!(laptop.lease().await.attempts, 2);
        assert!((secs(30)..secs(32)).contains(&leased_at.elapsed()), "{hours}: {:?}", leased_at.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_backward_step_does_not_extend_a_backoff() {
    let laptop = Laptop::start().await;
    laptop.send(message("failed")).await;
    laptop.lease().await.fail("not now").await.unwrap();
    laptop.step(-8).await;
    assert_eq!(laptop.take().await, ["failed"]);
}

#[tokio::test(start_paused = true)]
async fn a_backward_step_during_downtime_does_not_extend_a_backoff() {
    let laptop = Laptop::start().await;
    laptop.send(message("failed")).await;
    laptop.lease().await.fail("not now").await.unwrap();
    laptop.mesh.stop(0).await;
    laptop.step(-8).await;
    laptop.restart().await;
    assert_eq!(laptop.take().await, ["failed"]);
}

#[tokio::test(start_paused = true)]
async fn a_deduplication_window_keeps_its_remaining_time() {
    for hours in [8, -8] {
        let laptop = Laptop::start().await;
        laptop.send(message("before")).await;
        laptop.step(hours).await;
        laptop.send(message("after")).await;
        for (wait, is_duplicate) in [(secs(595), true), (secs(10), false)] {
            sleep(wait).await;
            for id in ["before", "after"] {
                assert_eq!(laptop.send(message(id)).await, is_duplicate, "{hours}: {id}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ids_from_before_a_suspend_are_known_after_a_crash_until_their_window_ends() {
    let laptop = Laptop::start().await;
    laptop.send(message("handled")).await;
    assert_eq!(laptop.take().await, ["handled"]);
    laptop.send(message("waiting")).await;
    laptop.step(8).await;
    for (wait, is_duplicate) in [(secs(2), true), (secs(600), false)] {
        sleep(wait).await;
        laptop.mesh.crash(0);
        laptop.restart().await;
        for id in ["handled", "waiting"] {
            assert_eq!(laptop.send(message(id)).await, is_duplicate, "{id}");
        }
    }
}

/// Suspends three sends that are stored and have no receipt, and checks that each is stored once. The instance
/// crashes `notice` after the suspend. Returns whether the receipts report a duplicate.
async fn suspend_sends(
    laptop: Laptop,
    suspend_secs: i64,
    notice: Option<Duration>,
) -> Vec<Result<bool, Outcome>> {
    laptop.send(message("finds the owner")).await;
    laptop.mesh.inject(Fault::CutOneWay(0, 1)).await;
    let mut sends = join_all(["a", "b", "c"].map(|id| laptop.mail.send(message(id))));
    let resumed_at = Instant::now() + secs(9);
    timeout(secs(1), &mut sends).await.unwrap_err();
    if let Some(notice) = notice {
        laptop.step_secs(suspend_secs).await;
        sleep(notice).await;
        laptop.mesh.crash(0);
    } else {
        laptop.mesh.crash(0);
        laptop.step_secs(suspend_secs).await;
    }
    laptop.mesh.inject(Fault::Heal(0, 1)).await;
    laptop.mesh.restart(0).await;
    sleep_until(resumed_at).await;
    let results = sends.await;
    assert_eq!(laptop.take().await, ["finds the owner", "a", "b", "c"]);
    let outcomes = results.into_iter().map(|result| result.map_err(|error| error.outcome()));
    outcomes.map(|result| result.map(|receipt| receipt.is_repeat)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_the_deduplication_window_stores_nothing() {
    for (laptop, suspend_secs) in
        [(Laptop::start().await, 8 * 3600), (Laptop::with_window(secs(30)).await, 40)]
    {
        assert_eq!(suspend_sends(laptop, suspend_secs, None).await, [Err(Outcome::Unknown); 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_a_suspend_gets_a_receipt_while_its_id_is_known() {
    for (suspend_secs, notice) in [(300, None), (8 * 3600, Some(secs(3) / 2))] {
        assert_eq!(suspend_sends(Laptop::start().await, suspend_secs, notice).await, [Ok(true); 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_was_corrected_revives_no_id_at_a_restart() {
    let laptop = Laptop::start().await;
    laptop.send(message("old")).await;
    for hours in [8, -8] {
        laptop.step(hours).await;
        sleep(secs(310)).await;
    }
    laptop.restart().await;
    assert!(!laptop.send(message("old")).await);
}

#[tokio::test(start_paused = true)]
async fn ids_from_before_a_suspend_are_still_known_after_a_handover() {
    let directory = tempfile::tempdir().unwrap();
    let files = directory.path().to_owned();
    let mesh = Mesh::builder().nodes(3).furnish(move |site, node| match site.number() {
        1 => node,
        number => node.serve(MailboxService::new(Embedded::file(files.join(number.to_string()))).server()),
    });
    let mesh = mesh.build().await;
    sleep(secs(10)).await;
    let mail = Mailboxes::new(&mesh.node(1));
    let messages = || (0..10).map(|number| Message::to(format!("box-{number}"), "once").id("once"));
    try_join_all(messages().map(|message| mail.send(message))).await.unwrap();
    for node in 0..3 {
        mesh.inject(Fault::ClockJump(node, 8 * 3_600_000)).await;
    }
    mesh.stop(2).await;
    sleep(secs(10)).await;
    for message in messages() {
        assert!(mail.send(message).await.unwrap().is_repeat);
    }
}
