//! Tests of the scheduler for I/O tasks.

use std::{future::pending, sync::mpsc};

use futures_util::future::join_all;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{Notify, oneshot},
    task::JoinHandle,
};

use super::*;

/// The time after which a task counts as stalled.
const STALLED: Duration = Duration::from_secs(20);

fn runtime(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap()
}

fn spawn<T: Send + 'static>(
    runtime: &Runtime,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn(schedule(Box::pin(work)))
}

/// Starts a task that never finishes. The receiver fails once the task is dropped.
fn spawn_endless(runtime: &Runtime) -> (JoinHandle<()>, mpsc::Receiver<()>) {
    let (alive, watched) = mpsc::sync_channel(1);
    let task = spawn(runtime, async move {
        alive.send(()).unwrap();
        pending::<()>().await;
    });
    watched.recv().unwrap();
    (task, watched)
}

#[test]
fn aborting_the_owner_or_dropping_the_runtime_drops_the_work() {
    let runtime = runtime(2);
    let ((aborted, first), (_task, second)) = (spawn_endless(&runtime), spawn_endless(&runtime));
    aborted.abort();
    assert_eq!(first.recv_timeout(STALLED), Err(mpsc::RecvTimeoutError::Disconnected));
    drop(runtime);
    assert_eq!(second.try_recv(), Err(mpsc::TryRecvError::Disconnected));
}

#[test]
fn a_panic_reaches_the_owner_and_no_other_task() {
    let runtime = runtime(2);
    let panics = spawn(&runtime, async { std::panic::resume_unwind(Box::new(7_u8)) });
    let returns = spawn(&runtime, async { 1 });
    assert_eq!(runtime.block_on(panics).unwrap_err().into_panic().downcast_ref(), Some(&7_u8));
    assert_eq!(runtime.block_on(returns).unwrap(), 1);
}

#[test]
fn no_wake_up_is_lost_between_tasks_and_threads() {
    let runtime = runtime(4);
    let pairs = (0..32).flat_map(|pair| {
        let signals = Arc::new([Notify::new(), Notify::new()]);
        let player = |side: usize| {
            let signals = Arc::clone(&signals);
            async move {
                for _ in 0..1000 {
                    signals[side].notified().await;
                    signals[1 - side].notify_one();
                }
            }
        };
        signals[0].notify_one();
        // In every second pair, one side is an ordinary tokio task.
        let other = if pair % 2 == 0 { runtime.spawn(player(1)) } else { spawn(&runtime, player(1)) };
        [spawn(&runtime, player(0)), other]
    });
    let pairs = join_all(pairs);
    let finished = runtime.block_on(async { tokio::time::timeout(STALLED, pairs).await });
    assert!(finished.unwrap().iter().all(Result::is_ok));
}

#[test]
fn a_task_runs_although_the_task_that_woke_it_blocks_its_worker() {
    let runtime = runtime(2);
    for _ in 0..5 {
        let ((wake, woken), (report, reports)) = (oneshot::channel(), mpsc::sync_channel(2));
        spawn(&runtime, async move {
            report.send("waits").unwrap();
            woken.await.unwrap();
            report.send("ran").unwrap();
        });
        assert_eq!(reports.recv(), Ok("waits"));
        let blocker = runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(10)).await;
            wake.send(()).unwrap();
            reports.recv_timeout(STALLED)
        });
        assert_eq!(runtime.block_on(blocker).unwrap(), Ok("ran"));
    }
}

#[test]
fn a_task_that_yielded_on_a_blocked_worker_continues() {
    let runtime = runtime(2);
    for _ in 0..5 {
        let ((wake, woken), (report, reports)) = (oneshot::channel(), mpsc::sync_channel(1));
        let blocker = runtime.spawn(async move {
            woken.await.unwrap();
            reports.recv_timeout(STALLED)
        });
        spawn(&runtime, async move {
            tokio::time::sleep(Duration::from_millis(10)).await;
            wake.send(()).unwrap();
            yield_now().await;
            report.send(()).unwrap();
        });
        assert_eq!(runtime.block_on(blocker).unwrap(), Ok(()));
    }
}

#[test]
fn a_task_that_blocks_delays_no_other_task_for_long() {
    let runtime = runtime(2);
    let (report, reports) = mpsc::sync_channel(1);
    let blocker = spawn(&runtime, async move { reports.recv_timeout(STALLED) });
    spawn(&runtime, async move {
        tokio::time::sleep(Duration::from_millis(10)).await;
        report.send(()).unwrap();
    });
    assert_eq!(runtime.block_on(blocker).unwrap(), Ok(()));
}

#[test]
fn a_yielded_task_continues_although_the_next_task_blocks_its_runner() {
    let runtime = runtime(2);
    for blocks_in_place in [false, true] {
        let ((wake, woken), (report, reports)) = (oneshot::channel(), mpsc::sync_channel(1));
        let blocker = spawn(&runtime, async move {
            woken.await.unwrap();
            let block = move || reports.recv_timeout(STALLED);
            if blocks_in_place { tokio::task::block_in_place(block) } else { block() }
        });
        spawn(&runtime, async move {
            tokio::time::sleep(Duration::from_millis(10)).await;
            wake.send(()).unwrap();
            yield_to_ready().await;
            report.send(()).unwrap();
        });
        assert_eq!(runtime.block_on(blocker).unwrap(), Ok(()));
    }
}

#[test]
fn a_panic_of_the_watchdog_reaches_all_supervisors_and_they_restart_it() {
    runtime(2).block_on(async {
        let (scheduler, runtimes) =
            (Scheduler::current().unwrap().unwrap(), Runtimes::current().unwrap().unwrap());
        for _ in 0..2 {
            let inject = async { scheduler.queue.lock().breaks_watchdog = true };
            let all = futures_util::future::join3(runtimes.run_watchdog(), runtimes.run_watchdog(), inject);
            let (first, second, ()) = tokio::time::timeout(STALLED, all).await.unwrap();
            assert_eq!([first, second], ["injected by a test"; 2]);
        }
    });
}

#[test]
fn a_worker_that_blocks_after_an_idle_period_stalls_no_task() {
    let runtime = runtime(2);
    let ((wake, woken), (report, reports)) = (oneshot::channel(), mpsc::sync_channel(1));
    let blocker = runtime.spawn(async move {
        woken.await.unwrap();
        reports.recv_timeout(STALLED)
    });
    spawn(&runtime, async move {
        tokio::time::sleep(2 * watchdog::IDLE_AFTER_CHECKS * watchdog::CHECK_EVERY).await;
        wake.send(()).unwrap();
        yield_now().await;
        report.send(()).unwrap();
    });
    assert_eq!(runtime.block_on(blocker).unwrap(), Ok(()));
}

/// Blocks the only worker of a runtime, until the returned sender is dropped.
fn block_worker(runtime: &Runtime) -> mpsc::SyncSender<()> {
    let ((release, released), (report, is_blocked)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
    runtime.spawn(async move {
        report.send(()).unwrap();
        released.recv_timeout(STALLED)
    });
    is_blocked.recv().unwrap();
    release
}

fn runtimes_of(runtime: &Runtime) -> Runtimes {
    let _entered = runtime.enter();
    Runtimes::current().unwrap().unwrap()
}

#[test]
fn a_session_task_and_its_timer_move_to_the_node_runtime_for_a_stall() {
    let runtime = runtime(1);
    let (report, places) = mpsc::sync_channel(1);
    runtime.spawn(schedule_session(Box::pin(async move {
        let mut timer = Timer::at(Instant::now());
        while report.try_send(Place::current()) != Err(mpsc::TrySendError::Disconnected(Place::current())) {
            timer.reset(Instant::now() + Duration::from_millis(5));
            poll_fn(|cx| timer.poll(cx)).await;
        }
    })));
    let wait_for = |place| {
        let end = Instant::now() + STALLED / 4;
        let mut all = std::iter::repeat_with(|| places.recv_timeout(STALLED / 4).unwrap());
        // The timer fires there too, so there are further reports.
        for _ in 0..3 {
            assert_eq!(all.find(|it| *it == place || Instant::now() > end), Some(place));
        }
    };
    for _ in 0..2 {
        wait_for(Place::Program);
        let _blocked = block_worker(&runtime);
        wait_for(Place::Node);
    }
}

#[test]
fn a_channel_task_waits_for_the_end_of_a_stall() {
    let runtime = runtime(1);
    let (runtimes, blocked) = (runtimes_of(&runtime), block_worker(&runtime));
    let task = runtimes.node().spawn(schedule(Box::pin(async { Place::current() })));
    let stall = runtimes.node().block_on(runtimes.stall());
    assert!(runtimes.node().block_on(stall.outlasts(Duration::from_millis(200))) && !task.is_finished());
    drop(blocked);
    stall.block_until_end();
    assert_eq!(runtime.block_on(task).unwrap(), Place::Program);
}

#[test]
fn the_tasks_of_the_node_runtime_are_gone_when_the_programs_runtime_is() {
    let runtime = runtime(1);
    let (alive, watched) = mpsc::sync_channel::<()>(1);
    runtimes_of(&runtime).node().spawn(async move {
        let _alive = alive;
        pending::<()>().await;
    });
    drop(runtime);
    assert_eq!(watched.try_recv(), Err(mpsc::TryRecvError::Disconnected));
}
