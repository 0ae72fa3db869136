//! Mistakes of a program or a caller. Each gets an error that says what to do, and stores nothing.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use qmesh::{
    Metadata, Outcome, Reason, Server,
    durable::Find as _,
    inspect::Request,
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use qmesh_durable_tests::services::{ListClient, ListServer, Values};
use qmesh_store::Cron;
use serde_json::json;
use tokio::time::sleep;

use crate::admin::Admin;

const HOUR: Duration = Duration::from_hours(1);

#[derive(Debug, Serialize, Deserialize, Describe)]
enum Effect {
    Nothing,
    Reminders { count: usize, name_bytes: usize },
    Row { id_bytes: usize, content_bytes: usize },
    Calls { count: u32 },
    LargeCalls { count: u32 },
}

#[qmesh::service(name = "test.Careless")]
trait Careless {
    /// Returns the number of stored turns, including this one.
    async fn act(&mut self, cx: &Context, effect: Effect) -> u32;
    async fn accept(&mut self, text: String);
    async fn follow(&mut self) -> Receiver<u32>;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Turns(u32);

impl Careless for Turns {
    async fn act(&mut self, cx: &Context, effect: Effect) -> u32 {
        match effect {
            Effect::Nothing => {}
            Effect::Reminders { count, name_bytes } => {
                (0..count).for_each(|number| cx.remind(&format!("ring/{number:name_bytes$}"), HOUR));
            }
            Effect::Row { id_bytes, content_bytes } => {
                cx.put_row(&"i".repeat(id_bytes), &vec![0; content_bytes]);
            }
            Effect::Calls { count } => {
                (0..count).for_each(|it| cx.client::<ListClient>().by_key("a").append(it).after_commit(cx));
            }
            Effect::LargeCalls { count } => {
                let other = cx.client::<CarelessClient>().by_key("other");
                (0..count).for_each(|_| other.accept("x".repeat(1 << 20)).after_commit(cx));
            }
        }
        self.0 += 1;
        self.0
    }

    async fn accept(&mut self, _: String) {}

    async fn follow(&mut self) -> Receiver<u32> {
        self.0 += 1;
        Receiver::of([self.0])
    }
}

async fn ring(_: &mut Turns, _: &Context) {}

fn server(store: &MemoryStore) -> Server<CarelessContract, Turns> {
    CarelessServer::per_key(|_| Turns::default()).durable(store.clone()).reminder("ring", ring)
}

async fn start(server: Server<CarelessContract, Turns>) -> CarelessClient {
    CarelessClient::local(server).await.unwrap().by_key("ada")
}

#[tokio::test(start_paused = true)]
async fn a_contradictory_definition_does_not_start() {
    let server = || server(&MemoryStore::new());
    let hourly = || Cron::new("0 * * * *", "UTC").unwrap();
    for (server, advice) in [
        (server().migrate(0, Turns), "versions start at 1"),
        (server().migrate(1, Turns).migrate(1, Turns), "have one each"),
        (server().schedule(hourly(), ring).schedule(hourly(), ring), "merge them"),
        (server().reminder("a/b", ring), "needs a name without"),
        (server().reminder("ring", ring), "has two jobs"),
    ] {
        let error = CarelessClient::local(server).await.unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_beyond_a_limit_stores_nothing() {
    let ada = start(server(&MemoryStore::new())).await;
    for (effect, reason, advice) in [
        (Effect::Reminders { count: 257, name_bytes: 3 }, Reason::TooLarge, "the limit is 256"),
        (Effect::Reminders { count: 1, name_bytes: 256 }, Reason::TooLarge, "at most 256 bytes"),
        (Effect::Row { id_bytes: 0, content_bytes: 1 }, Reason::BadReply, "1 to 1024 bytes"),
        (Effect::Row { id_bytes: 1025, content_bytes: 1 }, Reason::TooLarge, "1 to 1024 bytes"),
        (Effect::Row { id_bytes: 1, content_bytes: (4 << 20) + 1 }, Reason::TooLarge, "at most 4194304"),
        (Effect::LargeCalls { count: 17 }, Reason::TooLarge, "the outbox exceeds"),
    ] {
        let failure = ada.act(effect).await.unwrap_err();
        assert!(failure.reason() == reason && failure.detail().contains(advice), "{failure}");
    }
    assert_eq!(ada.act(Effect::Reminders { count: 256, name_bytes: 3 }).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_full_outbox_refuses_turns_until_its_receiver_has_caught_up() {
    let store = MemoryStore::new();
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| match site.number() {
        0 => node.serve(server(&store)),
        _ => node.serve(ListServer::per_key(|_| Values::default())),
    });
    let mesh = mesh.build().await;
    mesh.crash(1);
    let ada = mesh.client::<CarelessClient>(0).by_key("ada");
    assert_eq!(ada.act(Effect::Calls { count: 1024 }).await, Ok(1));
    let failure = ada.act(Effect::Calls { count: 1 }).retries(0).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::Overloaded));
    assert!(failure.detail().contains("qmesh state stuck"), "{failure}");

    mesh.restart(1).await;
    sleep(Duration::from_mins(1)).await;
    assert_eq!(ada.act(Effect::Nothing).await, Ok(2));
    assert_eq!(mesh.client::<ListClient>(0).by_key("a").read().await, Ok(Vec::from_iter(0..1024)));
}

#[tokio::test(start_paused = true)]
async fn an_unusable_idempotency_key_is_refused_before_the_handler() {
    let ada = start(server(&MemoryStore::new())).await;
    for (failure, advice) in [
        (ada.act(Effect::Nothing).idempotency_key("").await.unwrap_err(), "1 to 256 bytes"),
        (ada.act(Effect::Nothing).idempotency_key("k".repeat(257)).await.unwrap_err(), "1 to 256 bytes"),
        (
            ada.follow().metadata(Metadata::IDEMPOTENCY_KEY, "k").await.unwrap_err(),
            "its items are not stored",
        ),
    ] {
        assert!(failure.reason() == Reason::BadArguments && failure.detail().contains(advice), "{failure}");
    }
    assert_eq!(ada.act(Effect::Nothing).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn state_whose_migration_was_removed_is_kept() {
    let store = MemoryStore::new();
    assert_eq!(start(server(&store)).await.act(Effect::Nothing).await, Ok(1));
    let failure = start(server(&store).migrate(2, Turns)).await.act(Effect::Nothing).await.unwrap_err();
    assert!(failure.detail().contains("add `.migrate(1, …)`"), "{failure}");
    let repaired = server(&store).migrate(1, Turns).migrate(2, Turns);
    assert_eq!(start(repaired).await.act(Effect::Nothing).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_reminder_whose_job_was_removed_is_reported_and_can_be_discarded() {
    let (store, starts) = (MemoryStore::new(), AtomicU32::new(0));
    let shared = store.clone();
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| match starts.fetch_add(1, Relaxed) {
        0 => node.serve(server(&shared)),
        _ => node.serve(CarelessServer::per_key(|_| Turns::default()).durable(shared.clone())),
    });
    let mesh = mesh.build().await;
    let ada = mesh.client::<CarelessClient>(0).by_key("ada");
    ada.act(Effect::Reminders { count: 1, name_bytes: 1 }).await.unwrap();
    mesh.crash(0);
    mesh.restart(0).await;
    mesh.fast_forward(&store, HOUR).await;
    sleep(Duration::from_mins(2)).await;
    let findings = mesh.node(0).diagnose().await.findings;
    assert!(format!("{findings:?}").contains("add one with `.reminder`"), "{findings:?}");

    let stuck = || json!({ "request": Request::new(&["stuck"]) });
    let view = Admin::of(&mesh, "state.test.Careless").call("inspect", stuck()).await.unwrap();
    assert!(view.to_string().contains("ring/0"), "{view}");
    // The entity is inactive while its reminder backs off.
    mesh.crash(0);
    mesh.restart(0).await;
    let admin = Admin::of(&mesh, "state.test.Careless");
    mesh.client::<CarelessClient>(0).by_key("other").accept("").await.unwrap();
    admin.call("end_stuck", json!({ "key": "ada", "id": "ring/0", "discards": true })).await.unwrap();
    let view = admin.call("inspect", stuck()).await.unwrap();
    assert!(!view.to_string().contains("ring/0"), "{view}");
}

#[tokio::test(start_paused = true)]
async fn a_page_of_an_index_has_a_valid_size_and_follows_its_cursor() {
    let ada = start(server(&MemoryStore::new()).index("turns", |turns| turns.0)).await;
    for key in ["ada", "bob"] {
        ada.by_key(key).act(Effect::Nothing).await.unwrap();
    }
    for size in [0, 1001] {
        let error = ada.find("turns", 1).page(size).await.unwrap_err().to_string();
        assert!(error.contains("1 to 1000 keys"), "{error}");
    }
    assert_eq!(ada.find("turns", 1).after("ada").page(1000).await.unwrap(), ["bob"]);
}
