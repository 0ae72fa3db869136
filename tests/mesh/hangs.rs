//! Handlers and jobs that never return, with and without `Server::exclusive_timeout`.

use std::future::pending;

use futures_util::FutureExt as _;
use qmesh::{
    Config, Context, Outcome, Reason, Server, ServiceClient as _,
    testing::{MemoryStore, Mesh},
};
use qmesh_tests::{millis, secs};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Mill")]
pub(crate) trait Mill {
    /// Counts, and then waits twice for half of this time.
    async fn grind(&mut self, seconds: u64) -> u32;
    #[oneway]
    async fn jam(&mut self);
    #[oneway]
    async fn stare(&self);
    async fn jam_job(&mut self);
    async fn jam_reminder(&mut self, cx: &Context);
}

#[derive(Default, Serialize, Deserialize, qmesh::Describe)]
struct Stones {
    count: u32,
    #[serde(skip)]
    jams_job: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    Entity,
    Durable,
}

const DAY: u64 = 86_400;

impl Stones {
    async fn sweep(&mut self, _: &Context) {
        if self.jams_job {
            self.jam().await;
        }
    }
}

impl Mill for Stones {
    async fn grind(&mut self, seconds: u64) -> u32 {
        self.count += 1;
        sleep(secs(seconds) / 2).await;
        sleep(secs(seconds) / 2).await;
        self.count
    }

    async fn jam(&mut self) {
        self.grind(DAY).await;
    }

    async fn stare(&self) {
        pending().await
    }

    async fn jam_job(&mut self) {
        self.jams_job = true;
    }

    async fn jam_reminder(&mut self, cx: &Context) {
        cx.remind("jam", millis(10));
    }
}

fn server(kind: Kind) -> Server<MillContract, Stones> {
    let entities = MillServer::per_key(|_| Stones::default());
    let server = match kind {
        Kind::Plain => MillServer::new(Stones::default),
        Kind::Entity => entities,
        Kind::Durable => entities
            .durable(MemoryStore::new())
            .reminder("jam", async |stones: &mut Stones, _: &Context| stones.jam().await),
    };
    server.every(secs(1), Stones::sweep)
}

/// Serves on node 0, and counts to 1 from node 1.
async fn start(kind: Kind, is_limited: bool) -> (Mesh, MillClient) {
    let mesh =
        Mesh::builder().nodes(2).config(Config::lan()).furnish(move |site, node| match site.number() {
            0 if is_limited => node.serve(server(kind).exclusive_timeout(secs(3))),
            0 => node.serve(server(kind)),
            _ => node,
        });
    let mesh = mesh.build().await;
    let mill = mesh.client::<MillClient>(1).by_key("north");
    assert_eq!(mill.grind(0).await, Ok(1));
    (mesh, mill)
}

fn cases() -> impl Iterator<Item = (Kind, &'static str)> {
    let kinds = [Kind::Plain, Kind::Entity, Kind::Durable].into_iter();
    let all = kinds.flat_map(|kind| ["grind", "jam", "sweep", "stare"].map(|method| (kind, method)));
    all.chain([(Kind::Durable, "reminders")])
}

async fn hang(mill: &MillClient, method: &str) {
    match method {
        "grind" => drop(mill.grind(DAY).timeout(millis(100)).await.unwrap_err()),
        "jam" => mill.jam().await.unwrap(),
        "stare" => mill.stare().await.unwrap(),
        "sweep" => mill.jam_job().await.unwrap(),
        _ => mill.jam_reminder().await.unwrap(),
    }
    sleep(secs(2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_hang_is_reported_once_with_its_method_and_duration() {
    for (kind, method) in cases() {
        let (mesh, mill) = start(kind, false).await;
        let mut events = mesh.node(0).events();
        hang(&mill, method).await;
        sleep(secs(40)).await;
        let start = format!("`{}` has blocked ", if method == "stare" { "sweep" } else { method });
        let found = mesh.node(1).diagnose().await.findings;
        let what = &found.iter().find(|it| it.kind == "hung").unwrap().what;
        assert!(what.starts_with(&start) && what.contains("tests.Mill on node-0 for 4"), "{kind:?}: {what}");
        assert_eq!(what.contains("`north`"), kind != Kind::Plain, "{what}");
        assert_eq!(what.contains("`&self`"), method == "stare", "{what}");
        let events = std::iter::from_fn(|| events.next().now_or_never().flatten()).map(|one| one.event);
        let hung: Vec<_> = events.filter(|event| event.kind() == "handler_hung").collect();
        assert!(hung.len() == 1 && hung[0].to_string().contains(&start), "{hung:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_a_limit_queued_calls_run_on_a_state_without_the_changes_of_the_hang() {
    for (kind, method) in cases() {
        let (_mesh, mill) = start(kind, true).await;
        hang(&mill, method).await;
        assert_eq!(mill.grind(0).await, Ok(1 + u32::from(kind == Kind::Durable)), "{kind:?}, {method}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_limit_applies_to_each_call_and_its_caller_learns_of_it() {
    for kind in [Kind::Plain, Kind::Entity, Kind::Durable] {
        let (_mesh, mill) = start(kind, true).await;
        assert_eq!(tokio::try_join!(mill.grind(2), mill.grind(2), mill.grind(2)), Ok((2, 3, 4)));
        let failure = mill.grind(4).await.unwrap_err();
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Panicked), "{kind:?}");
        assert!(failure.detail().starts_with("`grind` ran for longer than"), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_process_is_no_hang() {
    let (mesh, mill) = start(Kind::Plain, true).await;
    let pause = async {
        sleep(millis(500)).await;
        mesh.pause(0);
        sleep(secs(3)).await;
        mesh.resume(0);
    };
    // The pause may cost the session, and with it the reply, but not the state.
    let (_reply, ()) = tokio::join!(mill.grind(2), pause);
    sleep(secs(10)).await;
    assert_eq!(mill.grind(0).await, Ok(3));
}
