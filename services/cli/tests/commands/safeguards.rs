//! Every kind of service has the same safeguards. Each cell of the table is a test, in virtual time and with
//! default retries. The only settings are the limits on hangs, and the concurrency of one worker.

mod backend;
mod caller;
mod grpc;
mod rust;
mod subject;
mod worker;

use std::time::Duration;

use futures_util::future::join_all;
use qmesh::{Failure, Outcome, Reason};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use self::{
    backend::{CAPACITY, HANG_LIMIT},
    caller::{Kind, SERVICE},
    subject::Subject,
};

const SECOND: Duration = Duration::from_secs(1);
/// How long an overload lasts, in seconds.
const LOAD_SECONDS: u32 = 8;

/// What becomes of a call that returns to its own service through another one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nested {
    Completes,
    /// Its parent holds something that it needs.
    NamesTheCycle,
}

macro_rules! table {
    ($($row:ident: $kind:ident, $nested:ident, $drain_seconds:literal;)*) => {$(
        mod $row {
            use super::*;

            #[tokio::test]
            #[ignore = "slow"]
            async fn slow_keeps_its_throughput_under_overload() {
                overload(Subject::start(Kind::$kind).await).await;
            }

            #[tokio::test]
            async fn reports_its_queue_time() {
                queue_time(Subject::start(Kind::$kind).await).await;
            }

            #[tokio::test]
            async fn ends_a_hang() {
                hang(Subject::with_exclusive_timeout(Kind::$kind, Some(HANG_LIMIT)).await).await;
            }

            #[tokio::test]
            async fn does_not_deadlock() {
                nested(Subject::start(Kind::$kind).await, Nested::$nested).await;
            }

            #[tokio::test]
            async fn ends_its_streams_in_a_drain() {
                drain(Subject::start(Kind::$kind).await, $drain_seconds * SECOND).await;
            }
        }
    )*};
}

table! {
    plain:          Plain,         NamesTheCycle, 2;
    entity:         Entity,        NamesTheCycle, 2;
    durable_entity: Durable,       NamesTheCycle, 2;
    workflow:       Workflow,      Completes,     2;
    default_worker: Worker,        Completes,     2;
    limited_worker: LimitedWorker, NamesTheCycle, 2;
    http_server:    Http,          Completes,     3;
    imported:       Imported,      Completes,     3;
}

/// A call and its start.
type Made = (Instant, JoinHandle<Result<(), Failure>>);

/// Calls `work` at a constant rate, without waiting for the responses.
async fn load(subject: &Subject, per_second: u32, seconds: u32, timeout: Duration) -> Vec<Made> {
    let start = Instant::now();
    let mut calls = Vec::new();
    for number in 0..per_second * seconds {
        sleep_until(start + SECOND * number / per_second).await;
        calls.push((Instant::now(), subject.caller.node.spawn(subject.caller.call("work", timeout))));
    }
    calls
}

/// The calls per second that the service completes for callers who wait for their responses.
async fn capacity(subject: &Subject) -> u32 {
    // Only a workflow has no fixed capacity: its starts are limited by its store.
    if subject.caller.kind != Kind::Workflow {
        return CAPACITY;
    }
    let start = Instant::now();
    let caller = async |_| {
        for _ in 0..10 {
            subject.caller.call("work", 10 * SECOND).await.unwrap();
        }
    };
    join_all((0..6).map(caller)).await;
    let per_second = u32::try_from(60_000 / start.elapsed().as_millis()).unwrap();
    // These runs use the store once more, when they leave memory.
    sleep(20 * SECOND).await;
    per_second
}

async fn overload(subject: Subject) {
    let capacity = capacity(&subject).await;
    let mut answered = 0;
    let mut unknown = 0;
    for (_, call) in load(&subject, 4 * capacity, LOAD_SECONDS, SECOND).await {
        match call.await.unwrap() {
            Ok(()) => answered += 1,
            Err(failure) => unknown += u32::from(failure.outcome() == Outcome::Unknown),
        }
    }
    let possible = capacity * LOAD_SECONDS;
    assert!(answered >= possible * 9 / 10, "{answered} of {possible} answered, {unknown} unknown");
    assert!(unknown <= possible / 6, "{unknown} calls ran or waited in vain");
    for (_, call) in load(&subject, capacity / 4, 1, SECOND).await {
        call.await.unwrap().expect("the service must recover at once");
    }
}

async fn queue_time(subject: Subject) {
    let reported = || {
        let services = subject.server.traffic().services;
        Duration::from_millis(services.iter().find(|load| load.service == SERVICE).unwrap().oldest_ms)
    };
    let calls = load(&subject, 3 * CAPACITY, 2, 20 * SECOND).await;
    let oldest = calls.iter().find(|(_, call)| !call.is_finished()).unwrap().0.elapsed();
    // The start of a run spends half of its time in its commit, after it has left the queue.
    let least = if subject.caller.kind == Kind::Workflow { oldest / 3 } else { oldest * 3 / 4 };
    assert!((least..=oldest).contains(&reported()), "{:?} is not {oldest:?}", reported());
    for (_, call) in calls {
        call.await.unwrap().unwrap();
    }
    sleep(SECOND).await;
    assert_eq!(reported(), Duration::ZERO);
}

async fn hang(subject: Subject) {
    let hanging = subject.caller.node.spawn(subject.caller.call("hang", HANG_LIMIT));
    sleep(HANG_LIMIT / 2).await;
    assert_eq!(subject.backend.hanging(), 1);
    sleep(HANG_LIMIT).await;
    assert_eq!(subject.backend.hanging(), 0);
    hanging.await.unwrap().unwrap_err();
    subject.caller.call("work", SECOND).await.unwrap();
}

async fn nested(subject: Subject, expected: Nested) {
    // More than a worker's default concurrency.
    let parents = if subject.caller.kind == Kind::Worker { 300 } else { 4 };
    let start = Instant::now();
    for parent in join_all((0..parents).map(|_| subject.caller.call("nest", 20 * SECOND))).await {
        parent.unwrap();
    }
    // Each of the four cycles has its own grace period.
    let limit = if expected == Nested::NamesTheCycle { 4 * 3 * SECOND } else { 2 * SECOND };
    assert!(start.elapsed() < limit, "{:?}", start.elapsed());
    let children = subject.backend.nested.lock().clone();
    assert_eq!(children.len(), parents);
    let failures: Vec<_> = children.into_iter().filter_map(Result::err).collect();
    assert_eq!(failures.is_empty(), expected == Nested::Completes, "{failures:?}");
    for failure in failures {
        assert_eq!(failure.outcome(), Outcome::NotExecuted);
        assert!(failure.detail().contains(&format!("-> tests.Relay -> {SERVICE}")), "{failure}");
    }
}

async fn drain(subject: Subject, limit: Duration) {
    let reading = subject.caller.node.spawn(subject.caller.clone().read_feed());
    // gRPC cannot ask a stream to end, and only its age tells an endless one from one that is about to finish.
    sleep(if subject.caller.kind == Kind::Imported { 26 * SECOND } else { 2 * SECOND }).await;
    assert!(!reading.is_finished());
    let start = Instant::now();
    subject.shut_down().await;
    let end = reading.await.unwrap();
    // A stream that its own handler has not ended must not look complete.
    let is_cut = matches!(subject.caller.kind, Kind::Workflow | Kind::Http | Kind::Imported);
    assert_eq!(end.is_err(), is_cut, "{end:?}");
    assert!(start.elapsed() < limit, "{:?}", start.elapsed());
}

#[tokio::test]
async fn an_overloaded_path_does_not_shed_the_other_paths_of_its_server() {
    let subject = Subject::start(Kind::Http).await;
    let pings = async {
        for _ in 0..100 {
            subject.caller.call("ping", SECOND).await.unwrap();
            sleep(SECOND / 20).await;
        }
    };
    let (calls, ()) = tokio::join!(load(&subject, 4 * CAPACITY, LOAD_SECONDS, SECOND), pings);
    let results = join_all(calls.into_iter().map(|(_, call)| call)).await;
    let answered = results.iter().filter(|result| matches!(result, Ok(Ok(())))).count();
    assert!(answered >= (CAPACITY * LOAD_SECONDS * 9 / 10) as usize, "{answered}");
}

#[tokio::test]
async fn a_cycle_that_a_worker_may_not_await_fails_only_before_its_deadline() {
    let subject = Subject::start(Kind::LimitedWorker).await;
    for (method, expected) in [("detach", None), ("nest_unmarked", Some(Reason::DeadlineExceeded))] {
        let parents = join_all((0..2).map(|_| subject.caller.call(method, 3 * SECOND))).await;
        assert_eq!(parents, [Ok(()), Ok(())]);
        sleep(SECOND / 2).await;
        let children = std::mem::take(&mut *subject.backend.nested.lock());
        assert_eq!(children.len(), 2);
        assert_eq!(children[0].as_ref().err().map(Failure::reason), expected, "{children:?}");
        assert!(children[0].as_ref().err().is_none_or(|failure| failure.detail().contains("in a cycle")));
    }
}

#[tokio::test]
async fn a_worker_gets_hardly_any_call_of_a_burst_too_late() {
    let subject = Subject::start(Kind::LimitedWorker).await;
    // The two slots become free at different times.
    subject.caller.node.spawn(subject.caller.call("pause", SECOND));
    sleep(SECOND / 10).await;
    let results = join_all((0..20).map(|_| subject.caller.call("pause", SECOND * 11 / 4))).await;
    let failures = results.iter().filter_map(|result| result.as_ref().err());
    assert!(failures.filter(|failure| failure.outcome() == Outcome::Unknown).count() <= 1, "{results:?}");
}
