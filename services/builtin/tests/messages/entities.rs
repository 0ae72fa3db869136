//! Messages that become calls of entities, in a simulated mesh.

use std::time::Duration;

use qmesh::{
    prelude::*,
    testing::{Fault, MemoryStore, Mesh, each_seed, seeds},
    trace::within,
};
use qmesh_services::mailbox::{Embedded, MailboxError, MailboxService, Mailboxes, Message, Receive};
use qmesh_test_support::size;
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::sleep};

use crate::scene::{secs, text};

/// The nodes with the mailboxes and with the entities. Nodes 2 and 3 receive.
const POST: usize = 0;
const ENTITIES: usize = 1;

#[qmesh::service(name = "test.Cart")]
trait Cart {
    /// Takes one second, or ten if the article is `slow`.
    async fn add(&mut self, article: String) -> Result<(), String>;
    async fn add_trace(&mut self, cx: &Context);
    async fn articles(&self) -> Vec<String>;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Articles(Vec<String>);

struct Shop {
    mesh: Mesh,
    store: MemoryStore,
    _folder: TempDir,
}

impl Cart for Articles {
    async fn add(&mut self, article: String) -> Result<(), String> {
        sleep(secs(if article == "slow" { 10 } else { 1 })).await;
        assert_ne!(article, "poison");
        self.0.push(article.clone());
        if article == "rare" { Err("sold out".to_owned()) } else { Ok(()) }
    }

    async fn add_trace(&mut self, cx: &Context) {
        self.0.extend(cx.trace_id());
    }

    async fn articles(&self) -> Vec<String> {
        self.0.clone()
    }
}

impl Shop {
    async fn new() -> Self {
        Self::with(0, true).await
    }

    async fn with(seed: u64, is_durable: bool) -> Self {
        let (folder, store) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let (file, shared) = (folder.path().join("mailboxes.db"), store.clone());
        let mesh = Mesh::builder().nodes(4).seed(seed).furnish(move |site, node| {
            let carts = CartServer::per_key(|_| Articles::default());
            match site.number() {
                POST => {
                    let service = MailboxService::new(Embedded::file(file.clone())).owners("node/*", "*");
                    node.serve(service.limits(|limits| limits.deduplication = secs(30)).server())
                }
                ENTITIES if is_durable => node.serve(carts.durable(shared.clone())),
                ENTITIES => node.serve(carts),
                _ => node,
            }
        });
        Self { mesh: Box::pin(mesh.build()).await, store, _folder: folder }
    }

    fn mail(&self, node: usize) -> Mailboxes {
        Mailboxes::new(&self.mesh.node(node))
    }

    async fn send(&self, key: &str, articles: &[&str]) {
        for article in articles {
            self.mail(POST).send(Message::to(mailbox(), article.to_string()).key(key)).await.unwrap();
        }
    }

    async fn receive(&self, node: usize) -> JoinHandle<Result<(), MailboxError>> {
        let deliveries = self.mail(node).receive(Receive::of(mailbox()).lease(secs(3))).await.unwrap();
        let carts: CartClient = self.mesh.client(node);
        self.mesh.node(node).spawn(deliveries.call_each(move |key, message| {
            carts.by_key(key).add(String::from_utf8_lossy(&message.payload)).timeout(secs(12))
        }))
    }

    /// Lets a node start its calls, and kills it before it can acknowledge them.
    async fn receive_and_crash(&self, node: usize) {
        self.receive(node).await;
        sleep(Duration::from_millis(500)).await;
        self.mesh.crash(node);
    }

    async fn until_empty(&self) {
        let deadline = self.mesh.elapsed() + secs(120);
        while !self.mail(POST).peek(&mailbox(), 1).await.unwrap().is_empty() {
            assert!(self.mesh.elapsed() < deadline, "messages are left");
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn articles(&self, key: &str) -> Vec<String> {
        self.until_empty().await;
        self.mesh.client::<CartClient>(POST).by_key(key).articles().await.unwrap()
    }

    async fn dead_reasons(&self) -> Vec<String> {
        self.until_empty().await;
        let dead = self.mail(POST).peek(&format!("{}.dead", mailbox()), 100).await.unwrap();
        dead.into_iter().map(|envelope| envelope.dead.unwrap().to_string()).collect()
    }
}

/// The longest name, since an entity ignores a scope that is too long.
fn mailbox() -> String {
    "m".repeat(128)
}

#[test]
fn each_message_takes_effect_once_and_in_order_while_receivers_crash() {
    each_seed(seeds(0..3, std::env::var("QMESH_SEED").ok()), |seed| async move {
        let (shop, articles) = (Shop::with(seed, true).await, ["1", "2", "3", "4", "5", "6", "7", "8"]);
        for key in ["a", "b", "c"] {
            shop.send(key, &articles).await;
        }
        for node in [2, 3, 2, 3] {
            shop.receive(node).await;
            sleep(Duration::from_millis(1300 + seed % 7 * 600)).await;
            shop.mesh.crash(node);
            sleep(secs(6)).await;
            shop.mesh.restart(node).await;
        }
        shop.receive(2).await;
        shop.receive(3).await;
        for key in ["a", "b", "c"] {
            assert_eq!(shop.articles(key).await, articles);
        }
        assert!(shop.dead_reasons().await.is_empty());
    });
}

#[tokio::test(start_paused = true)]
async fn only_a_durable_entity_recognizes_a_redelivery_after_the_mailbox_restarts() {
    for (is_durable, effects) in [(true, 1), (false, 2)] {
        let (shop, long) = (Shop::with(0, is_durable).await, "é".repeat(128));
        shop.mail(POST).send(Message::to(mailbox(), "pear").key(&long).id(&long)).await.unwrap();
        shop.receive_and_crash(2).await;
        shop.mesh.stop(POST).await;
        shop.mesh.restart(POST).await;
        shop.receive(3).await;
        assert_eq!(shop.articles(&long).await.len(), effects);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_with_one_id_take_effect_unless_the_mailbox_deduplicates_them() {
    let (shop, message) = (Shop::new().await, Message::to(mailbox(), "pear").key("a").id("7"));
    shop.receive(2).await;
    for sender in [2, 2, 3] {
        shop.mail(sender).send(message.clone()).await.unwrap();
    }
    assert_eq!(shop.articles("a").await.len(), 2);
    sleep(secs(31)).await;
    shop.mail(2).send(message).await.unwrap();
    assert_eq!(shop.articles("a").await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_keeps_its_lease_and_blocks_only_its_key() {
    let shop = Shop::new().await;
    shop.send("a", &["slow", "next"]).await;
    shop.send("b", &["1", "2"]).await;
    shop.receive(2).await;
    sleep(secs(8)).await;
    let left = shop.mail(POST).peek(&mailbox(), 9).await.unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|it| (text(it), it.attempts))), [("slow", 1), ("next", 0)]);
    assert_eq!(shop.articles("a").await, ["slow", "next"]);
}

#[tokio::test(start_paused = true)]
async fn the_error_of_an_entity_makes_a_dead_letter_that_a_retry_does_not_run_again() {
    let shop = Shop::new().await;
    shop.send("a", &["rare", "pear"]).await;
    shop.receive(2).await;
    assert_eq!(shop.dead_reasons().await, ["rejected: sold out"]);
    assert_eq!(shop.mail(POST).retry(&mailbox(), None).await, Ok(1));
    assert_eq!(shop.dead_reasons().await, ["rejected: sold out"]);
    assert_eq!(shop.articles("a").await, ["rare", "pear"]);
}

#[tokio::test(start_paused = true)]
async fn bad_messages_become_dead_letters_and_later_ones_run() {
    let shop = Shop::new().await;
    shop.mail(POST).send(Message::to(mailbox(), "no key")).await.unwrap();
    shop.send("a", &["garbled", "bug", "poison", "pear"]).await;
    let (deliveries, carts) =
        (shop.mail(2).receive(mailbox()).await.unwrap(), shop.mesh.client::<CartClient>(2));
    shop.mesh.node(2).spawn(deliveries.try_call_each(move |key, delivery| match text(delivery) {
        "garbled" => Err("cannot decode"),
        "bug" => panic!("a bug"),
        article => Ok(carts.by_key(key).add(article)),
    }));
    let dead = shop.dead_reasons().await;
    assert_eq!(dead[..2], ["rejected: it has no key to name an entity", "rejected: cannot decode"]);
    for reason in &dead[2..4] {
        assert!(reason.starts_with("all attempts failed") && reason.contains("panicked"), "{reason}");
    }
    assert_eq!(shop.articles("a").await, ["pear"]);
}

#[tokio::test(start_paused = true)]
async fn a_redelivery_with_other_arguments_becomes_a_dead_letter() {
    let shop = Shop::new().await;
    shop.send("a", &["pear"]).await;
    shop.receive_and_crash(2).await;
    let (deliveries, carts) =
        (shop.mail(3).receive(mailbox()).await.unwrap(), shop.mesh.client::<CartClient>(3));
    shop.mesh.node(3).spawn(deliveries.call_each(move |key, _| carts.by_key(key).add("plum")));
    assert!(shop.dead_reasons().await[0].contains("a different call"));
    assert_eq!(shop.articles("a").await, ["pear"]);
}

#[tokio::test(start_paused = true)]
async fn messages_outlast_an_outage_of_the_entities_or_their_store_unless_they_expire() {
    for is_store in size::cases([true, false]) {
        let shop = Shop::new().await;
        shop.send("a", &["1", "2", "3"]).await;
        shop.receive(2).await;
        sleep(Duration::from_millis(1500)).await;
        if is_store {
            shop.store.set_available(false);
        } else {
            shop.mesh.crash(ENTITIES);
        }
        shop.mail(POST).send(Message::to(mailbox(), "milk").key("b").ttl(secs(20))).await.unwrap();
        sleep(secs(150)).await;
        if is_store {
            shop.store.set_available(true);
        } else {
            shop.mesh.restart(ENTITIES).await;
        }
        assert_eq!(shop.articles("a").await, ["1", "2", "3"]);
        assert_eq!(shop.dead_reasons().await, ["its time to live expired"]);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_day_only_a_message_that_may_have_run_needs_an_operator() {
    for receiver_crashes in [true, false] {
        let shop = Shop::new().await;
        shop.send("a", &["1", "2"]).await;
        if receiver_crashes {
            shop.receive_and_crash(2).await;
        } else {
            shop.receive(2).await;
            sleep(Duration::from_millis(500)).await;
            shop.mesh.cut(2, ENTITIES);
            sleep(secs(30)).await;
            shop.mesh.stop(2).await;
        }
        sleep(secs(5)).await;
        for node in [POST, ENTITIES, 3] {
            shop.mesh.inject(Fault::ClockJump(node, 25 * 3_600_000)).await;
        }
        shop.receive(3).await;
        assert_eq!(shop.articles("a").await, ["1", "2"]);
        assert!(shop.dead_reasons().await[0].contains("may have taken effect"));
        assert_eq!(shop.mail(POST).retry(&mailbox(), None).await, Ok(1));
        assert!(shop.dead_reasons().await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_belongs_to_the_trace_of_its_message() {
    let (shop, trace) = (Shop::new().await, "0af7651916cd43dd8448eb211c80319c");
    within(&*format!("00-{trace}-b7ad6b7169203331-01"), shop.send("a", &[""])).await;
    let (deliveries, carts) =
        (shop.mail(2).receive(mailbox()).await.unwrap(), shop.mesh.client::<CartClient>(2));
    shop.mesh.node(2).spawn(deliveries.call_each(move |key, _| carts.by_key(key).add_trace()));
    assert_eq!(shop.articles("a").await, [trace]);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_acknowledges_running_calls_and_starts_no_others() {
    for node in [2, ENTITIES] {
        let shop = Shop::new().await;
        shop.send("a", &["slow", "next"]).await;
        let receiving = shop.receive(node).await;
        sleep(secs(1)).await;
        shop.mesh.stop(node).await;
        assert_eq!(receiving.await.unwrap(), Ok(()));
        let left = shop.mail(POST).peek(&mailbox(), 9).await.unwrap();
        assert_eq!(Vec::from_iter(left.iter().map(|it| (text(it), it.attempts))), [("next", 0)]);
        shop.mesh.shutdown().await;
    }
}

size::also_in_full!(messages_outlast_an_outage_of_the_entities_or_their_store_unless_they_expire);
