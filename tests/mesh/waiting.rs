//! Long polls, streams and parents of nested calls leave room for short calls, and a full limit is reported.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use qmesh::{Config, NodeRef, Reason, limit::Limit, prelude::*, testing::Mesh};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const CALLER: usize = 0;
const SERVER: usize = 1;
const SECOND: Duration = Duration::from_secs(1);

#[qmesh::service(name = "tests.Desk")]
trait Desk {
    async fn ping(&self) -> bool;
    async fn long_poll(&self, padding: String) -> bool;
    /// Calls `ping` once all parents have started.
    async fn parent(&self, cx: &Context) -> bool;
    async fn feed(&self) -> Receiver<u32>;
    async fn occupy(&mut self) -> bool;
}

/// Counts the long polls that have started.
#[derive(Clone, Default)]
struct Clerk(Arc<AtomicUsize>);

impl Desk for Clerk {
    async fn ping(&self) -> bool {
        true
    }

    async fn long_poll(&self, _padding: String) -> bool {
        self.0.fetch_add(1, Relaxed);
        pending().await
    }

    async fn parent(&self, cx: &Context) -> bool {
        sleep(SECOND).await;
        cx.client::<DeskClient>().ping().await.is_ok()
    }

    async fn feed(&self) -> Receiver<u32> {
        Receiver::from_stream(futures_util::stream::pending())
    }

    async fn occupy(&mut self) -> bool {
        sleep(5 * SECOND).await;
        true
    }
}

async fn start(limits: &[(Limit, usize)]) -> (Mesh, DeskClient, Clerk) {
    let mut config = Config::default();
    for (limit, max) in limits {
        config.set_limit(*limit, *max);
    }
    let clerk = Clerk::default();
    let served = clerk.clone();
    let mesh = Mesh::builder().nodes(2).config(config).furnish(move |site, node| {
        let served = served.clone();
        if site.number() == SERVER { node.serve(DeskServer::new(move || served.clone())) } else { node }
    });
    let mesh = mesh.build().await;
    let desk = mesh.node(CALLER).client::<DeskClient>();
    desk.ping().await.unwrap();
    (mesh, desk, clerk)
}

async fn hold_polls(desk: &DeskClient, count: usize, bytes: usize) -> JoinSet<bool> {
    let mut polls = JoinSet::new();
    for _ in 0..count {
        let desk = desk.clone();
        polls.spawn(async move { desk.long_poll("x".repeat(bytes)).await.is_ok() });
    }
    sleep(SECOND).await;
    polls
}

async fn assert_reported(mesh: &Mesh, node: usize, limit: Limit) {
    assert!(NodeRef::from(&mesh.node(node)).limiter(limit).times_reached() > 0, "{limit}");
    let findings = mesh.node(CALLER).diagnose().await.findings;
    assert!(findings.iter().any(|finding| finding.about == limit.name()), "{findings:?}");
}

#[tokio::test(start_paused = true)]
async fn five_thousand_long_polls_of_one_client_do_not_delay_its_short_call() {
    let (mesh, desk, clerk) = start(&[]).await;
    let polls = hold_polls(&desk, 5000, 0).await;
    assert_eq!(clerk.0.load(Relaxed), 5000);
    let start = Instant::now();
    desk.ping().await.unwrap();
    assert!(start.elapsed() < SECOND / 20);
    let findings = mesh.node(CALLER).diagnose().await.findings;
    assert!(findings.is_empty(), "{findings:?}");
    drop(polls);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn more_parents_than_the_queue_holds_get_their_nested_calls_answered() {
    let (mesh, desk, _) = start(&[]).await;
    let answers = join_all((0..1500).map(async |_| desk.parent().await.unwrap())).await;
    assert!(!answers.contains(&false));
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_limit_on_calls_can_be_set_refuses_and_is_reported() {
    let of_service = [(Limit::ServiceWaiting, 6), (Limit::ServiceQueue, 4)];
    for (limits, reporter) in [(&of_service[..], SERVER), (&[(Limit::ChannelCalls, 10)][..], CALLER)] {
        let (mesh, desk, clerk) = start(limits).await;
        let polls = hold_polls(&desk, 10, 0).await;
        assert_eq!(clerk.0.load(Relaxed), 10);
        if reporter == SERVER {
            let refused = timeout(SECOND / 5, desk.ping().retries(0)).await.unwrap();
            assert_eq!(refused.unwrap_err().reason(), Reason::Overloaded);
        }
        // The client retries an unsent call until its deadline, so this call must time out before the long polls.
        assert_eq!(desk.ping().timeout(2 * SECOND).await.unwrap_err().reason(), Reason::Overloaded);
        assert_reported(&mesh, reporter, limits[0].0).await;
        drop(polls);
        desk.ping().await.unwrap();
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_streams_waits_and_lasting_ones_are_refused_while_calls_pass() {
    let (mesh, desk, _) = start(&[(Limit::SessionStreams, 4)]).await;
    let burst = (0..12).map(async |_| {
        let _feed = desk.feed().await.unwrap();
        sleep(2 * SECOND).await;
    });
    join_all(burst).await;
    // Those that waited for over a second are reported too.
    assert_eq!(NodeRef::from(&mesh.node(SERVER)).limiter(Limit::SessionStreams).times_reached(), 8);
    let feeds = join_all((0..4).map(async |_| desk.feed().await.unwrap())).await;
    assert_eq!(desk.feed().await.unwrap_err().reason(), Reason::Overloaded);
    assert_reported(&mesh, SERVER, Limit::SessionStreams).await;
    desk.ping().await.unwrap();
    drop(feeds);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn large_calls_and_the_calls_of_a_set_queue_keep_their_slots() {
    let limits = [(Limit::ServiceQueue, 4), (Limit::ServiceWaiting, 6)];
    for (limits, bytes) in [(&limits[..], 20_000), (&limits[..1], 0)] {
        let (mesh, desk, clerk) = start(limits).await;
        let polls = hold_polls(&desk, 10, bytes).await;
        assert_eq!(clerk.0.load(Relaxed), 4);
        drop(polls);
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_limits_of_entities_can_be_set_refuse_quickly_and_are_reported() {
    for (limit, calls, keys) in
        [(Limit::EntityQueue, 3, 1), (Limit::EntityCalls, 2, 2), (Limit::ActiveEntities, 260, 260)]
    {
        let mut config = Config::default();
        config.set_limit(limit, 1);
        let mesh = Mesh::builder().nodes(2).config(config).furnish(|site, node| match site.number() {
            SERVER => node.serve(DeskServer::per_key(|_| Clerk::default())),
            _ => node,
        });
        let mesh = mesh.build().await;
        let desk = mesh.node(CALLER).client::<DeskClient>();
        desk.by_key("0").ping().await.unwrap();
        let mut pending = JoinSet::new();
        for number in 0..calls {
            let entity = desk.by_key(&(number % keys).to_string());
            pending.spawn(async move { entity.occupy().retries(0).await });
        }
        let first = timeout(SECOND / 2, pending.join_next()).await.unwrap_or_else(|_| panic!("{limit}"));
        assert_eq!(first.unwrap().unwrap().unwrap_err().reason(), Reason::Overloaded);
        assert_reported(&mesh, SERVER, limit).await;
        pending.join_all().await;
        mesh.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn monitors_at_their_limit_are_reported_and_leave_room_for_queries() {
    let (mesh, desk, _) = start(&[(Limit::SessionMonitors, 1)]).await;
    let instance = desk.at(mesh.node(SERVER).name());
    let monitors = join_all([instance.monitor(), instance.monitor()]);
    let checks = async {
        sleep(SECOND).await;
        assert_reported(&mesh, SERVER, Limit::SessionMonitors).await;
    };
    tokio::select! {
        ended = monitors => panic!("{ended:?}"),
        () = checks => {}
    }
    mesh.shutdown().await;
}
