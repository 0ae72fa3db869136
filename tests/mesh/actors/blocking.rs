//! Declared blocking work. Each test has one worker, so a handler that blocked it would stop all others.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::try_join_all;
use qmesh::{Config, Context, NodeRef, ServiceClient as _, limit::Limit};
use qmesh_tests::{millis, secs, spawn, watch};
use tokio::time::sleep;

use super::fixture::{KINDS, Kind, Probe, Stage};

async fn until_blocked(stage: &Stage, threads: u32) {
    watch::within(secs(10), "the threads block", || stage.journal.blocked.load(Relaxed) == threads).await;
}

fn open_gate(stage: &Stage) {
    stage.journal.is_gate_open.store(true, Relaxed);
}

async fn with_threads(count: usize) -> Stage {
    let limited = |config: &mut Config| {
        config.set_limit(Limit::BlockingHandlers, count);
    };
    Stage::on(Kind::Service, |node, server| node.configure(limited).serve(server)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocking_readers_run_in_parallel_and_beside_other_calls() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let blocking = spawn(try_join_all([(); 3].map(|()| stage.client.block(false))));
        until_blocked(&stage, 3).await;
        assert_eq!(stage.client.read(1).await, Ok(1));
        open_gate(&stage);
        blocking.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn each_state_of_a_pool_blocks_a_thread_of_its_own() {
    let stage = Stage::with(Kind::Service, |server| server.pool(3)).await;
    let blocking = spawn(try_join_all([(); 2].map(|()| stage.client.block_alone())));
    until_blocked(&stage, 2).await;
    let mut states = vec![stage.client.write("call", 1).await.unwrap()];
    open_gate(&stage);
    states.extend(blocking.await.unwrap().unwrap());
    states.sort_unstable();
    assert_eq!(states, [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_blocking_closure_in_a_job_borrows_the_state_and_lets_other_actors_run() {
    async fn renumber(probe: &mut Probe, cx: &Context, number: u32) {
        let work = || {
            probe.journal.pass_gate();
            probe.number = number;
        };
        cx.blocking(work).await;
    }

    let stage = Stage::start(Kind::Entity).await;
    stage.myself().await.tell(renumber, 70).unwrap();
    until_blocked(&stage, 1).await;
    assert_eq!(stage.client.by_key("bob").write("call", 1).await, Ok(2));
    open_gate(&stage);
    assert_eq!(stage.state().await, 70);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn handlers_beyond_the_limit_wait_for_a_thread() {
    let stage = with_threads(2).await;
    let blocking = spawn(try_join_all([(); 5].map(|()| stage.client.block(false))));
    until_blocked(&stage, 2).await;
    sleep(millis(50)).await;
    assert_eq!(stage.journal.blocked.load(Relaxed), 2);
    open_gate(&stage);
    blocking.await.unwrap().unwrap();
    assert!(NodeRef::from(&stage.node).limiter(Limit::BlockingHandlers).times_reached() > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_blocking_closure_in_a_blocking_handler_needs_no_second_thread() {
    let stage = with_threads(1).await;
    let blocking = spawn(try_join_all([(); 3].map(|()| stage.client.block(true))));
    until_blocked(&stage, 1).await;
    open_gate(&stage);
    blocking.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_single_threaded_runtime_runs_blocking_work_in_place() {
    let stage = Stage::start(Kind::Service).await;
    open_gate(&stage);
    assert_eq!((stage.client.block(true).await, stage.client.block_alone().await), (Ok(()), Ok(1)));
}
