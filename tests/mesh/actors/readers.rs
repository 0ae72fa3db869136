//! Jobs that take `&self`, beside calls of both kinds.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::stream;
use qmesh::{Context, Outcome, Reason};
use qmesh_tests::{EXPECTED_PANIC, millis, secs, spawn};
use tokio::time::{Instant, sleep};

use super::fixture::{KINDS, NOTHING, Probe, Stage, how};

on_both_runtimes!(a_stop_waits_for_an_accepted_message_that_shares_the_state);

#[tokio::test(start_paused = true)]
async fn a_periodic_check_and_a_slow_reader_do_not_stall_the_service() {
    async fn check(probe: &Probe, cx: &Context) {
        probe.ponder(cx, millis(100)).await;
        cx.readiness().set(true);
    }

    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.every(millis(900), check)).await;
        let slow = spawn(stage.client.read(30_000).timeout(secs(60)));
        for _ in 0..121 {
            let start = Instant::now();
            assert_eq!((stage.state().await, start.elapsed()), (1, Duration::ZERO));
            sleep(millis(250)).await;
        }
        assert_eq!((slow.await.unwrap(), stage.journal.take().len()), (Ok(1), 30), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_behind_an_exclusive_job_and_a_slow_reader_learns_what_it_waited_for() {
    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.every(secs(1), Probe::tick)).await;
        let _slow = spawn(stage.client.read(30_000).timeout(secs(60)));
        sleep(secs(2)).await;
        let failure = stage.client.read(0).timeout(secs(2)).await.unwrap_err();
        assert_eq!(how(&failure), (Outcome::NotExecuted, Reason::DeadlineExceeded), "{failure}");
        assert!(failure.detail().contains("`tick` takes `&mut self`"), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_turn_waits_for_a_message_that_shares_the_state() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        me.tell(Probe::ponder, secs(1)).unwrap();
        me.tell(Probe::hear, "message").unwrap();
        me.tell(Probe::ponder, secs(1)).unwrap();
        stage.client.write("call", 0).await.unwrap();
        assert_eq!(stage.journal.take(), ["pondered", "message", "pondered", "call"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_stream_whose_handler_shares_the_state_lets_an_exclusive_call_through() {
    async fn inspect(_probe: &Probe, _cx: &Context, _item: Option<u32>) {
        sleep(millis(100)).await;
    }

    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let _pipe = stage.myself().await.attach(stream::iter(0..), inspect);
        sleep(millis(130)).await;
        assert_eq!(stage.client.write("call", 0).timeout(secs(1)).await, Ok(1), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_panic_of_a_job_that_shares_the_state_restarts_the_actor() {
    async fn trip_late(_probe: &Probe, _cx: &Context) {
        sleep(secs(1)).await;
        panic!("{EXPECTED_PANIC}");
    }

    for kind in KINDS {
        let stage = Stage::start(kind).await;
        stage.myself().await.after(secs(1), trip_late).detach();
        sleep(secs(3)).await;
        assert_eq!(stage.state().await, 2, "{kind:?}");
    }
}

/// No deadline would end it, so it would keep the old state and its deferred replies.
#[tokio::test(start_paused = true)]
async fn a_running_job_is_dropped_with_its_state() {
    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.exclusive_timeout(secs(1))).await;
        stage.myself().await.tell(Probe::ponder, secs(60)).unwrap();
        assert_eq!(stage.client.write("call", 0).await, Ok(2));
        assert_eq!(stage.notes_after(secs(1)).await, ["call"]);
        assert_eq!(stage.journal.dropped.load(Relaxed), 1, "{kind:?}");
        assert_eq!(stage.notes_after(secs(100)).await, NOTHING);
    }
}

async fn a_stop_waits_for_an_accepted_message_that_shares_the_state() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        stage.myself().await.tell(Probe::ponder, millis(300)).unwrap();
        stage.node.shutdown().await;
        assert_eq!(stage.journal.take(), ["pondered"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_stopping_jobs_follow_a_job_that_shares_the_state() {
    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.stopping(Probe::save)).await;
        stage.myself().await.tell(Probe::ponder, secs(5)).unwrap();
        stage.node.shutdown().await;
        assert_eq!(stage.journal.take(), ["pondered", "saved"], "{kind:?}");
    }
}
