//! An overloaded service keeps its throughput, and sheds excess calls early instead of queueing them.

use std::time::Duration;

use qmesh::{Failure, Node, Outcome, Reason};
use qmesh_test_support::size;
use qmesh_tests::{TestMesh, millis, secs};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

/// The duration of a call. The service therefore handles a hundred calls a second.
const CALL_DURATION: Duration = millis(10);
/// The number of calls that the service can handle per second.
const CAPACITY: usize = 100;
const LOAD_DURATION: Duration = secs(20);
const TIMEOUT: Duration = secs(2);

#[qmesh::service(name = "tests.Crank")]
pub(crate) trait Crank {
    /// Occupies the service for `CALL_DURATION`.
    async fn turn(&mut self) -> u64;
}

#[derive(Default)]
struct SlowService(u64);

impl Crank for SlowService {
    async fn turn(&mut self) -> u64 {
        sleep(CALL_DURATION).await;
        self.0 += 1;
        self.0
    }
}

/// The results of a constant load.
#[derive(Debug)]
struct LoadResult {
    /// Calls answered per second.
    throughput: usize,
    /// The median latency of answered calls.
    latency_p50: Duration,
    latency_p99: Duration,
    /// The number of calls that were rejected because the service was overloaded.
    refused: usize,
    /// The median time until a refused call fails.
    refused_p50: Duration,
    /// The number of calls that failed for a reason other than overload, such as a timeout.
    other_failures: usize,
}

/// Makes `per_second` calls a second, without waiting for earlier calls.
async fn load(caller: &Node, per_second: u32) -> LoadResult {
    let client = caller.client::<CrankClient>();
    let (start, mut calls) = (Instant::now(), JoinSet::new());
    for number in 0..per_second * u32::try_from(LOAD_DURATION.as_secs()).unwrap() {
        sleep_until(start + Duration::from_secs(1) * number / per_second).await;
        let call = client.turn().timeout(TIMEOUT);
        calls.spawn(async move {
            let start = Instant::now();
            (call.await, start.elapsed())
        });
    }
    let (mut answered, mut refused, mut other_failures) = (Vec::new(), Vec::new(), 0);
    let mut count = |(outcome, took): (Result<u64, Failure>, Duration)| match outcome {
        Ok(_) => answered.push(took),
        Err(failure) if failure.reason() == Reason::Overloaded => {
            assert_eq!(failure.outcome(), Outcome::NotExecuted, "{failure}");
            refused.push(took);
        }
        Err(_) => other_failures += 1,
    };
    while let Some(call) = calls.join_next().await {
        count(call.unwrap());
    }
    answered.sort_unstable();
    refused.sort_unstable();
    let percentile = |times: &[Duration], percent: usize| {
        times
            .get((times.len() * percent / 100).min(times.len().saturating_sub(1)))
            .copied()
            .unwrap_or_default()
    };
    // Calls that are still queued when the load ends run afterwards, so add the longest latency.
    let lasted = LOAD_DURATION + percentile(&answered, 100);
    LoadResult {
        throughput: answered.len() * 1000 / usize::try_from(lasted.as_millis()).unwrap(),
        latency_p50: percentile(&answered, 50),
        latency_p99: percentile(&answered, 99),
        refused: refused.len(),
        refused_p50: percentile(&refused, 50),
        other_failures,
    }
}

/// Measures the service at several loads, each given as a percentage of its capacity.
async fn curve(queue: usize, is_local: bool) -> Vec<(u32, LoadResult)> {
    let mesh = TestMesh::new();
    let server = CrankServer::new(SlowService::default).queue(queue);
    let nodes = mesh.host_and_guest(|host| host.serve(server)).await;
    let mut curve = Vec::new();
    for load_percent in [50, 90, 120, 200, 400] {
        let point =
            load(&nodes[usize::from(!is_local)], u32::try_from(CAPACITY).unwrap() * load_percent / 100).await;
        curve.push((load_percent, point));
        sleep(secs(5)).await;
    }
    TestMesh::shut_down(nodes).await;
    curve
}

#[tokio::test(start_paused = true)]
async fn fourfold_overload_does_not_reduce_throughput() {
    for is_local in size::cases([true, false]) {
        // The short queue limits the wait to 200 ms; a few refused calls are retried within the
        // budget. The long queue holds ten seconds of work, five times the timeout of the callers.
        for (queue, longest) in size::cases([(20, millis(700)), (1024, TIMEOUT)]) {
            for (percent, point) in curve(queue, is_local).await {
                println!(
                    "queue {queue:4}, load {percent:3} %: {} per s, {:?} to {:?}, {} refused after {:?}, {} late",
                    point.throughput,
                    point.latency_p50,
                    point.latency_p99,
                    point.refused,
                    point.refused_p50,
                    point.other_failures
                );
                assert!(point.latency_p99 <= longest, "{point:?}");
                if point.refused > 0 {
                    assert!(point.throughput >= CAPACITY * 90 / 100, "{point:?}");
                    assert!(point.refused_p50 <= millis(150), "{point:?}");
                }
                assert!(point.other_failures < point.refused / 20 + 20, "{point:?}");
            }
        }
    }
}

size::also_in_full!(fourfold_overload_does_not_reduce_throughput);
