//! Guarantees of the memory network beyond the conformance suite: links behave as configured, in paused time.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use qmesh_transport::{
    Authority, BindError, CloseCode, DialError, HandshakeError, Identity, Link, MemoryEndpoint,
    MemoryNetwork, Session, SessionClosed,
};
use tokio::time::{Instant, sleep};

const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A network, and identities for its nodes.
struct World {
    network: MemoryNetwork,
    identity: Identity,
}

/// Two nodes and their session.
struct Pair {
    world: World,
    _a: MemoryEndpoint,
    b: MemoryEndpoint,
    dialed: Arc<dyn Session>,
    accepted: Arc<dyn Session>,
}

impl World {
    fn new(seed: u64) -> Self {
        let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
        Self { network: MemoryNetwork::new(seed), identity }
    }

    fn bind(&self, name: &str) -> MemoryEndpoint {
        self.network.bind(name, self.identity.credentials(name).unwrap()).unwrap()
    }

    async fn pair(self) -> Pair {
        let (a, b) = (self.bind("a"), self.bind("b"));
        let (dialed, accepted) = connect_pair(&a, &b).await;
        Pair { world: self, _a: a, b, dialed: dialed.unwrap(), accepted: accepted.unwrap() }
    }
}

async fn connect_pair(
    a: &MemoryEndpoint,
    b: &MemoryEndpoint,
) -> (Result<Arc<dyn Session>, DialError>, Result<Arc<dyn Session>, HandshakeError>) {
    let (dialer, listener, address) = (a.dialer(), b.listener(), b.local_address());
    tokio::join!(dialer.dial(&address, None), async { listener.accept().await.unwrap().handshake().await })
}

/// Sends `bytes` in one direction and waits until all of them have been read.
async fn transfer(from: &Arc<dyn Session>, to: &Arc<dyn Session>, bytes: Bytes) {
    let write = async {
        let mut channel = from.open().await.unwrap();
        channel.writer.write_all(bytes.clone()).await.unwrap();
        channel.writer.finish().unwrap();
    };
    let read = async {
        let mut received = BytesMut::new();
        let mut channel = to.accept().await.unwrap();
        while channel.reader.read(&mut received, 1 << 20).await.unwrap() > 0 {}
        received.freeze()
    };
    let ((), received) = tokio::join!(write, read);
    assert_eq!(received, bytes);
}

/// Measures how long `work` takes, in simulated time.
async fn duration_of(work: impl Future<Output = ()>) -> Duration {
    let start = Instant::now();
    work.await;
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_link_delays_each_direction_separately() {
    let world = World::new(1);
    world.network.set_link_one_way("a", "b", Link::with_delay(ms(30)));
    world.network.set_link_one_way("b", "a", Link::with_delay(ms(10)));
    let start = Instant::now();
    let pair = world.pair().await;
    assert_eq!(start.elapsed(), ms(80), "two round trips");
    assert_eq!(duration_of(transfer(&pair.dialed, &pair.accepted, Bytes::from_static(b"x"))).await, ms(30));
    assert_eq!(duration_of(transfer(&pair.accepted, &pair.dialed, Bytes::from_static(b"x"))).await, ms(10));
    assert_eq!(pair.dialed.stats().round_trip, ms(40));
}

#[tokio::test(start_paused = true)]
async fn packet_loss_delays_data_without_losing_it() {
    let pair = World::new(7).pair().await;
    let quick = duration_of(transfer(&pair.dialed, &pair.accepted, Bytes::from(vec![7; 3 << 20]))).await;
    pair.world.network.set_link("a", "b", Link { delay: ms(5), jitter: ms(5), loss: 0.3 });
    let slow = duration_of(transfer(&pair.dialed, &pair.accepted, Bytes::from(vec![8; 3 << 20]))).await;
    assert_eq!(quick, Duration::ZERO);
    assert!(slow > ms(100), "{slow:?}");
}

#[tokio::test(start_paused = true)]
async fn the_seed_determines_the_run() {
    let run_with_seed = |seed| async move {
        let world = World::new(seed);
        world.network.set_default_link(Link { delay: ms(5), jitter: ms(5), loss: 0.2 });
        let pair = world.pair().await;
        duration_of(transfer(&pair.dialed, &pair.accepted, Bytes::from(vec![0; 1 << 20]))).await
    };
    let first = run_with_seed(1).await;
    assert_eq!(run_with_seed(1).await, first);
    assert_ne!(run_with_seed(2).await, first);
}

#[tokio::test(start_paused = true)]
async fn a_partition_closes_both_sides_after_the_idle_timeout() {
    let pair = World::new(1).pair().await;
    pair.world.network.cut("a", "b");
    let start = Instant::now();
    assert_eq!(pair.dialed.closed().await, SessionClosed::Silent);
    assert_eq!(pair.accepted.closed().await, SessionClosed::Silent);
    assert_eq!(start.elapsed(), IDLE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_one_way_partition_closes_the_receiving_side_first() {
    let pair = World::new(1).pair().await;
    pair.world.network.cut_one_way("a", "b");
    let start = Instant::now();
    assert_eq!(pair.accepted.closed().await, SessionClosed::Silent);
    assert_eq!(start.elapsed(), IDLE_TIMEOUT);
    assert_eq!(pair.dialed.closed().await, SessionClosed::Silent);
    assert_eq!(start.elapsed(), 2 * IDLE_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_short_partition_delays_data_without_losing_it() {
    let pair = World::new(1).pair().await;
    let network = pair.world.network.clone();
    network.set_link("a", "b", Link::with_delay(ms(10)));
    let cut = async {
        sleep(ms(5)).await;
        network.cut("a", "b");
        sleep(IDLE_TIMEOUT / 2).await;
        network.heal("a", "b");
    };
    let took = duration_of(async {
        tokio::join!(cut, transfer(&pair.dialed, &pair.accepted, Bytes::from_static(b"x"))).0
    })
    .await;
    assert_eq!(took, ms(5) + IDLE_TIMEOUT / 2 + ms(10));
    sleep(3 * IDLE_TIMEOUT).await;
    assert!(pair.dialed.closed().now_or_never().is_none(), "the session is still open");
}

#[tokio::test(start_paused = true)]
async fn a_close_does_not_cross_a_partition() {
    let pair = World::new(1).pair().await;
    pair.world.network.cut("a", "b");
    pair.dialed.close(CloseCode::SHUTDOWN, "bye");
    assert_eq!(pair.accepted.closed().await, SessionClosed::Silent);
}

#[tokio::test(start_paused = true)]
async fn isolate_partitions_only_the_groups_from_each_other() {
    let world = World::new(1);
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| world.bind(name));
    world.network.isolate(&[&["a", "b"], &["c"]]);
    for (from, to) in [(&a, &b), (&b, &a), (&d, &a), (&c, &d)] {
        connect_pair(from, to).await.0.unwrap();
    }
    for (from, to) in [(&a, &c), (&c, &b)] {
        let error = from.dialer().dial(&to.local_address(), None).await.unwrap_err();
        assert!(matches!(error, DialError::Unreachable(_)), "{error}");
    }
    world.network.heal_all();
    connect_pair(&a, &c).await.0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_dial_times_out_and_an_unbound_name_fails_at_once() {
    let world = World::new(1);
    let (a, b) = (world.bind("a"), world.bind("b"));
    world.network.cut("a", "b");
    let dial = async |address: &str| {
        let error = a.dialer().dial(&address.parse().unwrap(), None).await.unwrap_err();
        assert!(matches!(error, DialError::Unreachable(_)), "{error}");
    };
    assert_eq!(duration_of(dial(&b.local_address().to_string())).await, HANDSHAKE_TIMEOUT);
    assert_eq!(duration_of(dial("memory://nobody")).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_name_is_held_until_its_endpoint_is_dropped() {
    let world = World::new(1);
    let first = world.bind("a");
    let again = world.network.bind("a", world.identity.credentials("a").unwrap());
    assert!(matches!(again, Err(BindError::Taken(_))));
    let dialer = first.dialer();
    drop(first);
    assert!(
        world.network.bind("a", world.identity.credentials("a").unwrap()).is_err(),
        "the dialer still holds the name"
    );
    drop(dialer);
    world.bind("a");
}

#[tokio::test(start_paused = true)]
async fn sessions_outlive_their_endpoints() {
    let pair = World::new(1).pair().await;
    drop(pair.b);
    transfer(&pair.dialed, &pair.accepted, Bytes::from_static(b"still here")).await;
}

#[tokio::test(start_paused = true)]
async fn rebinding_a_name_with_another_key_is_not_reported_as_a_restart() {
    let pair = World::new(1).pair().await;
    pair.world.network.crash("b");
    let _other = pair.world.network.bind("b", pair.world.identity.credentials("c").unwrap()).unwrap();
    assert_eq!(pair.dialed.closed().await, SessionClosed::Silent);
}

#[tokio::test(start_paused = true)]
async fn a_restart_is_detected_when_the_partition_heals() {
    let pair = World::new(1).pair().await;
    pair.world.network.cut("a", "b");
    pair.world.network.crash("b");
    let _restarted = pair.world.bind("b");
    sleep(IDLE_TIMEOUT / 2).await;
    assert!(pair.dialed.closed().now_or_never().is_none());
    pair.world.network.heal("a", "b");
    assert_eq!(pair.dialed.closed().await, SessionClosed::Restarted);
}

#[tokio::test(start_paused = true)]
async fn a_crash_during_a_handshake_fails_both_sides() {
    let world = World::new(1);
    let (a, b) = (world.bind("a"), world.bind("b"));
    world.network.set_link("a", "b", Link::with_delay(ms(10)));
    let crash = async {
        sleep(ms(15)).await;
        world.network.crash("b");
    };
    let ((dialed, accepted), ()) = tokio::join!(connect_pair(&a, &b), crash);
    dialed.unwrap_err();
    accepted.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_reported_on_both_sides() {
    let (ours, theirs) = (World::new(1), World::new(1));
    let a = ours.network.bind("a", theirs.identity.credentials("a").unwrap()).unwrap();
    let (dialed, accepted) = connect_pair(&a, &ours.bind("b")).await;
    dialed.unwrap_err();
    let refused = accepted.unwrap_err().to_string();
    assert!(refused.contains("memory://a refused us: it does not trust our authority"), "{refused}");
}

/// Simulated time must pass much faster than real time. It does, because an idle session needs no timer, and
/// delivering a message needs no task.
#[tokio::test(start_paused = true)]
async fn ten_minutes_of_fifty_nodes_are_simulated_in_seconds() {
    const NODES: usize = 50;
    let world = World::new(1);
    world.network.set_default_link(Link { delay: ms(1), jitter: ms(1), loss: 0.01 });
    let nodes: Vec<_> = (0..NODES).map(|n| world.bind(&format!("n{n}"))).collect();
    let mut sessions = Vec::new();
    for (n, a) in nodes.iter().enumerate() {
        for b in &nodes[..n] {
            let (dialed, accepted) = connect_pair(a, b).await;
            sessions.push((dialed.unwrap(), accepted.unwrap()));
        }
    }
    let real_start = std::time::SystemTime::now();
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(600) {
        sleep(Duration::from_secs(10)).await;
        let transfers =
            sessions.iter().step_by(20).map(|(a, b)| transfer(a, b, Bytes::from_static(b"gossip")));
        futures_util::future::join_all(transfers).await;
    }
    assert!(
        sessions
            .iter()
            .all(|(a, b)| a.closed().now_or_never().is_none() && b.closed().now_or_never().is_none())
    );
    assert!(real_start.elapsed().unwrap() < Duration::from_secs(60));
}

#[tokio::test(start_paused = true)]
async fn a_link_carries_its_bandwidth_until_the_limit_is_lifted() {
    let Pair { world, dialed, accepted, .. } = &World::new(1).pair().await;
    let megabyte = || transfer(dialed, accepted, vec![7; 1_000_000].into());
    world.network.set_bandwidth("a", "b", NonZeroU64::new(100_000));
    let limited = duration_of(megabyte()).await;
    assert!((ms(10_000)..ms(10_200)).contains(&limited), "{limited:?}");
    let (lifted, ()) = tokio::join!(duration_of(megabyte()), async {
        sleep(ms(1000)).await;
        world.network.set_bandwidth("a", "b", None);
    });
    assert!((ms(1000)..ms(1100)).contains(&lifted), "{lifted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_high_priority_write_overtakes_bulk_data_on_a_saturated_link() {
    let Pair { world, dialed, accepted, .. } = &World::new(1).pair().await;
    world.network.set_bandwidth("a", "b", NonZeroU64::new(100_000));
    let mut bulk = dialed.open().await.unwrap();
    bulk.writer.set_priority(-1);
    bulk.writer.write_all(vec![7; 200_000].into()).await.unwrap();
    let _unread = accepted.accept().await.unwrap();
    let waited = duration_of(transfer(dialed, accepted, "urgent".into())).await;
    assert!((ms(20)..ms(60)).contains(&waited), "{waited:?}");
}
