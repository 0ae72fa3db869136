//! The turns that an entity requests itself commit like calls, and a deferred reply waits for its commit.

use std::time::Duration;

use qmesh::{
    Later, Outcome, Reason, ReplyTo,
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

const SECOND: Duration = Duration::from_secs(1);
const SERVER: usize = 1;

#[derive(Clone, Copy, Debug, Serialize, Deserialize, Describe)]
enum Way {
    Message,
    /// After a second.
    Timer,
    Pipe,
}

const WAYS: [Way; 3] = [Way::Message, Way::Timer, Way::Pipe];

#[qmesh::service(name = "test.Diary")]
trait Diary {
    /// Requests a turn that adds the entry, and sends it to all who wait.
    async fn plan(&mut self, cx: &Context, way: Way, entry: String);
    /// Adds the entry `waits`, and answers with the next one.
    async fn next_entry(&mut self) -> Later<String>;
    async fn entries(&self) -> Vec<String>;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Pages {
    entries: Vec<String>,
    #[serde(skip)]
    waiting: Vec<ReplyTo<String>>,
}

impl Diary for Pages {
    async fn plan(&mut self, cx: &Context, way: Way, entry: String) {
        let me = cx.myself(self);
        match way {
            Way::Message => me.tell(Self::add, entry).unwrap(),
            Way::Timer => me.tell_after(SECOND, Self::add, entry).detach(),
            Way::Pipe => me.pipe(async { entry }, Self::add).detach(),
        }
    }

    async fn next_entry(&mut self) -> Later<String> {
        self.entries.push("waits".to_owned());
        let (reply, later) = qmesh::later();
        self.waiting.push(reply);
        later
    }

    async fn entries(&self) -> Vec<String> {
        self.entries.clone()
    }
}

impl Pages {
    async fn add(&mut self, cx: &Context, entry: String) -> Result<(), &'static str> {
        self.entries.push(if entry == "huge" { "x".repeat(2 << 20) } else { entry.clone() });
        for reply in self.waiting.drain(..) {
            reply.send(entry.clone()).map_err(|_entry| "its caller has left")?;
        }
        if entry.ends_with("remind") {
            cx.remind("ring", 60 * SECOND);
        }
        // The replies could leave now, before the turn has ended.
        sleep(SECOND / 10).await;
        assert!(!entry.starts_with("panic"), "as requested");
        if entry == "error" { Err("as requested") } else { Ok(()) }
    }

    fn ring(&mut self, _cx: &Context) {
        self.entries.push("rang".to_owned());
    }
}

async fn start() -> (Mesh, MemoryStore, DiaryClient) {
    let store = MemoryStore::new();
    let shared = store.clone();
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| {
        let server = DiaryServer::per_key(|_| Pages::default()).durable(shared.clone());
        if site.number() == SERVER { node.serve(server.reminder("ring", Pages::ring)) } else { node }
    });
    let mesh = mesh.build().await;
    let diary = mesh.client::<DiaryClient>(0).by_key("ada");
    diary.entries().await.unwrap();
    (mesh, store, diary)
}

/// The entries that survive a crash.
async fn stored(mesh: &Mesh, diary: &DiaryClient) -> Vec<String> {
    sleep(2 * SECOND).await;
    mesh.restart(SERVER).await;
    sleep(5 * SECOND).await;
    diary.entries().await.unwrap()
}

async fn begin_wait(diary: &DiaryClient, key: &str) -> JoinHandle<Result<String, Failure>> {
    let waiting = tokio::spawn(diary.next_entry().idempotency_key(key).retries(0).timeout(60 * SECOND));
    sleep(SECOND / 2).await;
    waiting
}

#[tokio::test(start_paused = true)]
async fn an_own_turn_commits_its_state_and_its_reminders() {
    for way in WAYS {
        let (mesh, _store, diary) = start().await;
        diary.plan(way, "remind").await.unwrap();
        assert_eq!(stored(&mesh, &diary).await, ["remind"], "{way:?}");
        sleep(120 * SECOND).await;
        assert_eq!(diary.entries().await.unwrap(), ["remind", "rang"], "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_own_turn_that_returns_an_error_commits_as_a_call_does() {
    let (mesh, _store, diary) = start().await;
    diary.plan(Way::Message, "error").await.unwrap();
    assert_eq!(stored(&mesh, &diary).await, ["error"]);
}

#[tokio::test(start_paused = true)]
async fn an_own_turn_that_panics_or_cannot_be_stored_commits_nothing() {
    for way in WAYS {
        let (mesh, _store, diary) = start().await;
        for entry in ["first", "panic, after remind", "huge", "last"] {
            diary.plan(way, entry).await.unwrap();
            sleep(2 * SECOND).await;
        }
        sleep(120 * SECOND).await;
        assert_eq!(stored(&mesh, &diary).await, ["first", "last"], "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_is_not_stored() {
    let (mesh, _store, diary) = start().await;
    diary.plan(Way::Timer, "lost").await.unwrap();
    mesh.crash(SERVER);
    assert_eq!(stored(&mesh, &diary).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_deferred_reply_leaves_after_the_commit_of_the_turn_that_sent_it() {
    let (mesh, store, diary) = start().await;
    let mut waiting = tokio::spawn(diary.next_entry().timeout(60 * SECOND));
    sleep(SECOND).await;
    diary.plan(Way::Timer, "news").await.unwrap();
    store.set_latency(SECOND);
    assert!(timeout(3 * SECOND, &mut waiting).await.is_err());
    store.set_latency(SECOND / 1000);
    assert_eq!(waiting.await.unwrap().unwrap(), "news");
    assert_eq!(stored(&mesh, &diary).await, ["waits", "news"]);
}

#[tokio::test(start_paused = true)]
async fn a_deferred_reply_does_not_leave_if_its_turn_does_not_commit() {
    for entry in ["panic", "huge", "outage"] {
        let (mesh, store, diary) = start().await;
        let waiting = begin_wait(&diary, "k").await;
        diary.plan(Way::Timer, entry).await.unwrap();
        store.set_available(entry != "outage");
        let failure = waiting.await.unwrap().unwrap_err();
        assert_eq!(
            (failure.outcome(), failure.reason()),
            (Outcome::Unknown, Reason::Unavailable),
            "{failure}"
        );
        store.set_available(true);
        assert_eq!(stored(&mesh, &diary).await, ["waits"], "{entry}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeat_of_a_key_is_unknown_until_the_reply_is_sent_and_then_gets_it() {
    let (mesh, _store, diary) = start().await;
    let waiting = begin_wait(&diary, "k").await;
    let failure = diary.next_entry().idempotency_key("k").retries(0).await.unwrap_err();
    assert!(
        failure.outcome() == Outcome::Unknown && failure.detail().contains("deferred reply"),
        "{failure}"
    );
    diary.plan(Way::Message, "news").await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), "news");
    assert_eq!(diary.next_entry().idempotency_key("k").await.unwrap(), "news");
    assert_eq!(stored(&mesh, &diary).await, ["waits", "news"]);
    assert_eq!(diary.next_entry().idempotency_key("k").await.unwrap(), "news");
}

#[tokio::test(start_paused = true)]
async fn a_repeat_of_a_key_does_not_run_again_after_a_crash_has_lost_the_reply() {
    let (mesh, _store, diary) = start().await;
    let waiting = begin_wait(&diary, "k").await;
    assert_eq!(stored(&mesh, &diary).await, ["waits"]);
    assert_eq!(waiting.await.unwrap().unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(diary.next_entry().idempotency_key("k").await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(diary.entries().await.unwrap(), ["waits"]);
}

#[tokio::test(start_paused = true)]
async fn a_repeat_gets_a_reply_whose_first_caller_left_during_the_commit() {
    let (_mesh, store, diary) = start().await;
    let waiting = begin_wait(&diary, "k").await;
    diary.plan(Way::Timer, "news").await.unwrap();
    store.set_latency(SECOND);
    sleep(3 * SECOND / 2).await;
    waiting.abort();
    store.set_latency(SECOND / 1000);
    sleep(5 * SECOND).await;
    assert_eq!(diary.next_entry().idempotency_key("k").await.unwrap(), "news");
}
