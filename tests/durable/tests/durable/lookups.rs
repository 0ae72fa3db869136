//! Lookups of idempotency keys and deliveries share round trips, and never miss a stored reply.

use std::{
    cell::Cell,
    ops::Range,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use qmesh::{
    durable::Store,
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use qmesh_store::{Embedded, Postgres};
use qmesh_test_support::postgres;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy},
    net::{TcpListener, TcpStream, UnixStream},
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

const ROUND_TRIP: Duration = Duration::from_millis(20);

thread_local! {
    /// An effect that no gate holds back.
    static RUNS: Cell<u64> = const { Cell::new(0) };
}

#[qmesh::service(name = "test.Tally")]
trait Tally {
    async fn add(&mut self) -> u64;
    async fn add_with_padding(&mut self) -> (u64, String);
    /// Also adds to the entity `other`, past the output gate.
    async fn add_to_both(&mut self, cx: &Context) -> u64;
    async fn stall(&mut self, millis: u64);
    async fn deliver(&mut self, cx: &Context, to: String);
    /// Ends the activation, but not its queue.
    async fn reload(&mut self, cx: &Context);
    #[oneway]
    async fn reload_unanswered(&mut self, cx: &Context);
    async fn add_and_count_run(&mut self) -> u64;
    async fn total(&self) -> u64;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Total(u64);

impl Tally for Total {
    async fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    async fn add_with_padding(&mut self) -> (u64, String) {
        (self.add().await, "x".repeat(20_000))
    }

    async fn add_to_both(&mut self, cx: &Context) -> u64 {
        let other = cx.client::<TallyClient>().by_key("other");
        tokio::spawn(async move { other.add().await }).await.unwrap().unwrap();
        self.add().await
    }

    async fn stall(&mut self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
    }

    async fn deliver(&mut self, cx: &Context, to: String) {
        cx.client::<TallyClient>().by_key(&to).add().after_commit(cx);
    }

    async fn reload(&mut self, cx: &Context) {
        cx.discard_entity();
    }

    async fn reload_unanswered(&mut self, cx: &Context) {
        cx.discard_entity();
    }

    async fn add_and_count_run(&mut self) -> u64 {
        RUNS.set(RUNS.get() + 1);
        self.add().await
    }

    async fn total(&self) -> u64 {
        self.0
    }
}

/// Starts a mesh of its own, which knows no other user of the store. Its tables have the default `replies`.
async fn start(store: &MemoryStore) -> (Mesh, TallyClient) {
    store.set_latency(ROUND_TRIP / 2);
    let store = store.clone();
    let mesh = Mesh::builder().nodes(1).furnish(move |_, node| {
        node.serve(TallyServer::per_key(|_| Total::default()).durable(store.clone()))
    });
    let mesh = mesh.build().await;
    let tally = mesh.client::<TallyClient>(0).by_key("hot");
    (mesh, tally)
}

async fn local(store: impl Store) -> TallyClient {
    TallyClient::local(TallyServer::per_key(|_| Total::default()).durable(store)).await.unwrap().by_key("hot")
}

async fn add_once(tally: &TallyClient, key: u64) -> u64 {
    tally.add().idempotency_key(key.to_string()).await.unwrap()
}

async fn add_all(tally: &TallyClient, keys: Range<u64>) -> Vec<u64> {
    join_all(keys.map(|key| add_once(tally, key))).await
}

/// The time in which each caller makes `calls` calls in a row. They have new idempotency keys if `keys` is given.
async fn time(tally: &TallyClient, callers: u64, calls: usize, keys: Option<&AtomicU64>) -> Duration {
    let started = Instant::now();
    let caller = async |number| {
        // Callers do not move in step.
        sleep(Duration::from_millis(number % 10)).await;
        for _ in 0..calls {
            match keys {
                Some(keys) => add_once(tally, keys.fetch_add(1, Relaxed)).await,
                None => tally.add().await.unwrap(),
            };
        }
    };
    join_all((0..callers).map(caller)).await;
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn idempotent_calls_take_at_most_twice_as_long_as_others() {
    let store = MemoryStore::new();
    let (_mesh, tally) = start(&store).await;
    let keys = AtomicU64::new(0);
    add_all(&tally, 10_000..10_001).await;
    for callers in [1, 10, 100, 300] {
        let plain = time(&tally, callers, 2, None).await;
        let keyed = time(&tally, callers, 2, Some(&keys)).await;
        assert!(keyed <= 2 * plain, "{callers} callers: {keyed:?} against {plain:?}");
    }
    let started = Instant::now();
    add_all(&tally, 0..200).await;
    assert!(started.elapsed() <= 4 * ROUND_TRIP, "repeats took {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn deliveries_to_one_entity_share_round_trips() {
    let store = MemoryStore::new();
    let (_mesh, tally) = start(&store).await;
    let deliver = async |sender: u32| tally.by_key(&sender.to_string()).deliver("hot").await.unwrap();
    join_all((0..50).map(deliver)).await;
    let started = Instant::now();
    while tally.total().await.unwrap() < 50 {}
    assert!(started.elapsed() <= 8 * ROUND_TRIP, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn duplicates_take_effect_once_whenever_they_arrive() {
    let store = MemoryStore::new();
    let (_mesh, tally) = start(&store).await;
    // Duplicates arrive before, during and after the lookups, commits and reloads of their first calls.
    let call = async |number: u64| {
        let key = number / 6;
        sleep(Duration::from_millis(key * 7 + number % 6 * (key % 5 * 9))).await;
        if number % 50 == 49 {
            tally.reload().await.unwrap();
        }
        match key % 10 {
            0 => tally.add_with_padding().idempotency_key(key.to_string()).await.unwrap().0,
            _ => add_once(&tally, key).await,
        }
    };
    let answers = join_all((0..240).map(call)).await;
    assert!(answers.chunks(6).all(|same| same == [same[0]; 6]), "{answers:?}");
    assert_eq!(tally.total().await, Ok(40));
}

#[tokio::test(start_paused = true)]
async fn a_fenced_activation_does_not_run_a_call_that_its_successor_has_answered() {
    let store = MemoryStore::new();
    let (_mesh, first) = start(&store).await;
    let (_other_mesh, second) = start(&store).await;
    assert_eq!(second.total().await, Ok(0));
    second.reload().await.unwrap();
    assert_eq!(add_once(&first, 0).await, 1);
    for tally in [&second, &first] {
        assert_eq!(tally.add_to_both().idempotency_key("both").await, Ok(2));
    }
    assert_eq!(first.total().await, Ok(2));
    assert_eq!(first.by_key("other").total().await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_queued_call_does_not_run_after_a_successor_has_answered_it() {
    let store = MemoryStore::new();
    let (_mesh, first) = start(&store).await;
    let (_other_mesh, second) = start(&store).await;
    assert_eq!(second.by_key("other").total().await, Ok(0));
    add_all(&first, 0..3).await;
    let add_after = async |tally: &TallyClient, millis| {
        sleep(Duration::from_millis(millis)).await;
        tally.add_to_both().idempotency_key("both").await
    };
    // The long turn's lookup finds no reply for the call behind it. The successor stores one during that turn.
    let (_, _, queued, repeated) = tokio::join!(
        biased;
        first.stall(5),
        first.stall(200).idempotency_key("long"),
        add_after(&first, 1),
        add_after(&second, 40),
    );
    assert_eq!([queued, repeated], [Ok(4), Ok(4)]);
    assert_eq!(first.by_key("other").total().await, Ok(1));
}

/// Runs `test` at each phase of the lookups and commits of a busy activation. The second client reaches a successor,
/// which is next to the store.
async fn with_near_successor(test: impl AsyncFn(&TallyClient, &TallyClient, &str)) {
    let store = MemoryStore::new();
    let (_mesh, first) = start(&store).await;
    let (_other_mesh, second) = start(&store).await;
    assert_eq!(second.total().await, Ok(0));
    for phase in 0..10 {
        let key = format!("phase-{phase}");
        let first = first.by_key(&key);
        let keys = AtomicU64::new(0);
        store.set_latency(ROUND_TRIP / 2);
        let interfere = async {
            sleep(6 * ROUND_TRIP + ROUND_TRIP * phase / 5).await;
            // The requests that the first activation has in flight stay slow.
            store.set_latency(Duration::ZERO);
            test(&first, &second.by_key(&key), &key).await;
        };
        tokio::join!(biased; time(&first, 4, 5, Some(&keys)), interfere);
        assert_eq!(first.total().await, Ok(21));
    }
}

#[tokio::test(start_paused = true)]
async fn the_repeat_of_an_answered_call_never_runs_however_near_the_successor_is() {
    with_near_successor(async |first, second, key| {
        let answer = second.add_and_count_run().idempotency_key(key).await.unwrap();
        let runs = RUNS.get();
        assert!(runs > 0);
        assert_eq!(first.add_and_count_run().idempotency_key(key).await, Ok(answer));
        assert_eq!(RUNS.get(), runs);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn duplicates_in_flight_at_two_activations_have_one_change_and_one_response() {
    with_near_successor(async |first, second, key| {
        let answers =
            tokio::join!(biased; first.add().idempotency_key(key), second.add().idempotency_key(key));
        assert_eq!(answers.0.unwrap(), answers.1.unwrap());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_shares_one_lookup_and_one_commit() {
    let store = MemoryStore::new();
    let (_mesh, tally) = start(&store).await;
    add_all(&tally, 100..110).await;
    add_all(&tally, 110..120).await;
    let started = Instant::now();
    let call = async |key: u64| {
        // The entity sees the first call alone.
        for _ in 0..20 * key {
            tokio::task::yield_now().await;
        }
        tally.stall(u64::from(key < 4)).idempotency_key(key.to_string()).await.unwrap();
    };
    join_all((0..10).map(call)).await;
    assert!(started.elapsed() < 3 * ROUND_TRIP, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn entities_that_reload_one_after_the_other_share_commits() {
    let store = MemoryStore::new();
    let (_mesh, tally) = start(&store).await;
    tally.total().await.unwrap();
    let started = Instant::now();
    let reload = async |key: u64| {
        let entity = tally.by_key(&key.to_string());
        entity.total().await.unwrap();
        sleep(Duration::from_millis(key)).await;
        // Without a reply to commit, the release and the next claim are adjacent.
        entity.reload_unanswered().await.unwrap();
        entity.total().await.unwrap();
    };
    join_all((0..60).map(reload)).await;
    assert!(started.elapsed() <= 12 * ROUND_TRIP, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_long_queue_needs_a_fixed_number_of_extra_round_trips() {
    let store = MemoryStore::new();
    let (_mesh, tally) = start(&store).await;
    add_all(&tally, 0..3).await;
    let started = Instant::now();
    let call = async |key: u32| tally.stall(2).idempotency_key(format!("stall-{key}")).await.unwrap();
    join_all((0..300).map(call)).await;
    assert!(started.elapsed() <= Duration::from_millis(600) + 6 * ROUND_TRIP, "{:?}", started.elapsed());
}

/// Lookups mix stored and new keys, large replies, and the keys of other entities.
async fn check_lookups(store: impl Store) {
    let tally = local(store).await;
    let other = tally.by_key("other");
    let large = async || tally.add_with_padding().idempotency_key("large").await.unwrap();
    let first = tokio::join!(add_all(&tally, 0..50), large(), add_all(&other, 40..60));
    tally.reload().await.unwrap();
    let second = tokio::join!(add_all(&tally, 0..100), large(), add_all(&other, 40..60));
    assert!(second.0.starts_with(&first.0) && second.1 == first.1 && second.2 == first.2);
    assert_eq!(tally.total().await, Ok(101));
}

#[tokio::test(start_paused = true)]
async fn each_call_gets_its_own_stored_reply() {
    let folder = tempfile::tempdir().unwrap();
    check_lookups(MemoryStore::new()).await;
    check_lookups(Embedded::file(folder.path().join("state.db"))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn each_call_gets_its_own_stored_reply_on_postgres() {
    let server = postgres::Server::start();
    check_lookups(Postgres::at(&server.url()).unwrap()).await;
}

/// Forwards a connection to a socket, and delays the responses by a round trip.
async fn forward_with_delay(
    mut client: TcpStream,
    socket: PathBuf,
    round_trip: Duration,
) -> anyhow::Result<()> {
    let mut server = UnixStream::connect(socket).await?;
    client.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let (delay, mut delayed) = mpsc::channel(1024);
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = from_server.read(&mut buffer).await? {
            delay.send((Instant::now() + round_trip, Bytes::copy_from_slice(&buffer[..length]))).await?;
        }
        anyhow::Ok(())
    };
    let write = async {
        while let Some((due, bytes)) = delayed.recv().await {
            sleep_until(due).await;
            to_client.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write, async { Ok(copy(&mut from_client, &mut to_server).await?) }).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement that needs PostgreSQL; `tests/long lookups` runs it"]
async fn the_time_of_idempotent_calls_with_a_distant_database() {
    let server = postgres::Server::start();
    let round_trip = std::env::var("QMESH_ROUND_TRIP_MS")
        .map_or(ROUND_TRIP, |millis| Duration::from_millis(millis.parse().unwrap()));
    let socket = server.file(&format!(".s.PGSQL.{}", server.port()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url =
        format!("host=127.0.0.1 port={} user=qmesh dbname=postgres", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward_with_delay(client, socket.clone(), round_trip));
        }
    });
    let tally = local(Postgres::at(&url).unwrap()).await;
    let keys = AtomicU64::new(0);
    time(&tally, 10, 3, None).await;
    time(&tally, 10, 3, Some(&keys)).await;
    let mut ratios = Vec::new();
    for callers in [1, 10, 100, 300] {
        let plain = time(&tally, callers, 50, None).await / 50;
        let keyed = time(&tally, callers, 50, Some(&keys)).await / 50;
        let ratio = keyed.div_duration_f64(plain);
        println!("{callers} callers: {plain:.0?} without a key, {keyed:.0?} with one, ratio {ratio:.2}");
        ratios.push(ratio);
    }
    assert!(ratios.iter().all(|ratio| *ratio <= 2.0));
}
