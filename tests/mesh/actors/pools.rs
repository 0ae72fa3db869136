//! A service with several states behind one queue.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use futures_util::future::{join_all, try_join_all};
use qmesh::{Context, Reason, ServiceClient as _};
use qmesh_tests::{TestMesh, millis, secs, spawn};
use tokio::time::{Instant, sleep};

use super::fixture::{Journal, Kind, Probe, Stage};

on_both_runtimes!(every_call_and_send_to_a_pool_runs_once);

async fn pool_of(size: usize) -> Stage {
    Stage::with(Kind::Service, |server| server.pool(size)).await
}

/// The states that answer this many concurrent calls.
async fn states(stage: &Stage, calls: usize) -> Vec<u32> {
    let states = try_join_all((0..calls).map(|_| stage.client.read(100))).await.unwrap();
    Vec::from_iter(BTreeSet::from_iter(states))
}

#[tokio::test(start_paused = true)]
async fn calls_of_both_kinds_run_in_parallel_and_each_has_a_state_to_itself() {
    let stage = pool_of(4).await;
    let (_guest, remote) = stage.guest(Kind::Service).await;
    for client in [&stage.client, &remote] {
        let start = Instant::now();
        let states = try_join_all((0..8).map(|_| client.write("call", 100))).await.unwrap();
        assert_eq!((BTreeSet::from_iter(states).len(), start.elapsed()), (4, millis(200)));
        try_join_all((0..8).map(|_| client.read(100))).await.unwrap();
        assert_eq!(start.elapsed(), millis(400));
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_wait_for_a_busy_state_while_another_is_idle() {
    let stage = pool_of(3).await;
    stage.myself().await.tell(Probe::labour, secs(5)).unwrap();
    let _slow = spawn(stage.client.write("slow", 5000));
    sleep(millis(10)).await;
    let start = Instant::now();
    for _ in 0..10 {
        stage.client.write("quick", 10).await.unwrap();
    }
    assert_eq!(start.elapsed(), millis(100));
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_wait_for_a_job_that_shares_one_state_while_another_is_idle() {
    let stage = pool_of(2).await;
    stage.myself().await.tell(Probe::ponder, secs(5)).unwrap();
    sleep(millis(10)).await;
    let start = Instant::now();
    for _ in 0..10 {
        stage.client.write("quick", 10).await.unwrap();
    }
    assert_eq!(start.elapsed(), millis(100));
}

async fn every_call_and_send_to_a_pool_runs_once() {
    let stage = pool_of(4).await;
    let (_guest, remote) = stage.guest(Kind::Service).await;
    let callers = [&stage.client, &remote].repeat(4).into_iter().enumerate().map(async |(caller, client)| {
        for number in 0..50 {
            client.post(format!("send {caller} {number}")).await.unwrap();
            client.post(format!("second send {caller} {number}")).await.unwrap();
            client.write(format!("call {caller} {number}"), 0).await.unwrap();
        }
    });
    join_all(callers).await;
    stage.node.shutdown().await;
    let notes = stage.journal.take();
    assert_eq!((notes.len(), BTreeSet::from_iter(&notes).len()), (1200, 1200));
}

#[tokio::test(start_paused = true)]
async fn a_panic_loses_only_one_state_with_its_timers() {
    let tick_later = |probe: &mut Probe, cx: &Context| {
        probe.timer = cx.myself(probe).after(secs(10), Probe::tick);
    };
    let stage = Stage::with(Kind::Service, |server| server.pool(3).started(tick_later)).await;
    assert_eq!(states(&stage, 3).await, [1, 2, 3]);
    sleep(secs(5)).await;
    assert_eq!(stage.client.fall().await.unwrap_err().reason(), Reason::Panicked);
    sleep(secs(1)).await;
    let after = states(&stage, 3).await;
    assert!(after.len() == 3 && after[2] == 4, "{after:?}");
    assert_eq!(stage.notes_after(secs(5)).await, ["tick"; 2]);
    assert_eq!(stage.notes_after(secs(5)).await, ["tick"]);
}

#[tokio::test(start_paused = true)]
async fn a_pool_recovers_when_all_its_states_panic() {
    let stage = pool_of(2).await;
    let fallen = join_all((0..6).map(|_| stage.client.fall())).await;
    assert!(fallen.iter().all(|result| result.as_ref().is_err_and(|it| it.reason() == Reason::Panicked)));
    sleep(secs(5)).await;
    assert_eq!(states(&stage, 2).await.len(), 2);
    assert_eq!(stage.journal.created.load(Relaxed) - stage.journal.dropped.load(Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn each_state_has_its_own_jobs() {
    let with_jobs =
        Stage::with(Kind::Service, |server| server.pool(3).every(secs(1), Probe::tick).stopping(Probe::save));
    let stage = with_jobs.await;
    assert_eq!(stage.notes_after(millis(1500)).await, ["tick"; 3]);
    stage.node.shutdown().await;
    assert_eq!(stage.journal.take(), ["saved"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_deferred_reply_frees_its_state() {
    let stage = pool_of(1).await;
    let waiting = spawn(stage.client.wait());
    assert_eq!(stage.notes_after(millis(10)).await, ["waits"]);
    stage.run(|probe, cx| probe.answer(cx, Ok(7))).await;
    assert_eq!(waiting.await.unwrap(), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_pool_serves_calls_with_keys() {
    let stage = pool_of(2).await;
    let calls = ["ada", "bob", "ada"].map(|key| stage.client.by_key(key).write(key, 100));
    try_join_all(calls).await.unwrap();
    assert_eq!(stage.journal.take().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_pool_of_entities_or_of_an_invalid_size_does_not_start() {
    let journal = Arc::<Journal>::default();
    for (kind, size) in [(Kind::Entity, 2), (Kind::Service, 0), (Kind::Service, 1025)] {
        let node = TestMesh::new().node("node-0").serve(journal.server(kind).pool(size));
        let error = node.start().await.unwrap_err().to_string();
        assert!(error.contains("a pool has 1 to 1024 states"), "{error}");
    }
}
