//! Single timers and ticks at a fixed rate.

use std::time::Duration;

use qmesh::{Context, Timer};
use qmesh_tests::{millis, secs, spawn};
use tokio::time::{Instant, sleep};

use super::fixture::{KINDS, Kind, NOTHING, Probe, Stage};

#[tokio::test(start_paused = true)]
async fn each_timer_fires_once_at_its_time() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let (me, start) = (stage.myself().await, Instant::now());
        let delays = [secs(3), secs(1), Duration::MAX, secs(2), Duration::ZERO, secs(1)];
        let _timers = delays.map(|delay| me.after(delay, Probe::tick));
        sleep(secs(60)).await;
        assert_eq!(stage.journal.take_times(start), [0, 1000, 1000, 2000, 3000], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_or_replacing_a_timer_cancels_it_unless_it_is_detached() {
    let stage = Stage::start(Kind::Service).await;
    let set = stage.run(|probe, cx| {
        let me = cx.myself(probe);
        drop(me.tell_after(secs(1), Probe::hear, "dropped"));
        me.tell_after(secs(1), Probe::hear, "cancelled").cancel();
        probe.timer = me.tell_after(secs(1), Probe::hear, "replaced");
        probe.timer = me.tell_after(secs(3), Probe::hear, "kept");
        me.tell_after(secs(2), Probe::hear, "detached").detach();
    });
    set.await;
    assert_eq!(stage.notes_after(secs(10)).await, ["detached", "kept"]);
}

#[tokio::test(start_paused = true)]
async fn a_timer_that_is_cancelled_after_it_was_due_never_fires() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        let mut timers = [me.after(millis(100), Probe::tick), me.interval(millis(100), Probe::tick)];
        let busy = spawn(stage.client.write("busy", 1000));
        sleep(millis(500)).await;
        timers.iter_mut().for_each(Timer::cancel);
        busy.await.unwrap().unwrap();
        assert_eq!(stage.notes_after(secs(1)).await, ["busy"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_can_cancel_one_that_is_due_at_the_same_time() {
    let stage = Stage::start(Kind::Service).await;
    let set = stage.run(|probe, cx| {
        let me = cx.myself(probe);
        me.after(secs(1), |probe: &mut Probe, _: &Context| probe.timer.cancel()).detach();
        probe.timer = me.after(secs(1), Probe::tick);
    });
    set.await;
    assert_eq!(stage.notes_after(secs(2)).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_due_timer_that_waits_for_a_reader_can_be_cancelled() {
    let stage = Stage::start(Kind::Service).await;
    let timer = stage.myself().await.after(millis(100), Probe::tick);
    let reading = spawn(stage.client.read(1000));
    sleep(millis(500)).await;
    drop(timer);
    reading.await.unwrap().unwrap();
    assert_eq!(stage.notes_after(secs(1)).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_timer_runs_after_the_calls_that_were_queued_before_it_was_due() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let _timer = stage.myself().await.after(millis(500), Probe::tick);
        for (text, ms) in [("busy", 1000), ("before", 0), ("after", 0)] {
            drop(spawn(stage.client.write(text, ms)));
            sleep(millis(300)).await;
        }
        assert_eq!(stage.notes_after(secs(1)).await, ["busy", "before", "tick", "after"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_work_of_a_tick_does_not_lower_the_rate() {
    async fn work(probe: &mut Probe, cx: &Context) {
        probe.tick(cx);
        sleep(millis(20)).await;
    }

    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let (_ticks, start) = (stage.myself().await.interval(millis(50), work), Instant::now());
        sleep(millis(10_010)).await;
        assert_eq!(stage.journal.take_times(start), Vec::from_iter((1..=200).map(|tick| tick * 50)));
    }
}

#[tokio::test(start_paused = true)]
async fn missed_ticks_are_skipped() {
    let stage = Stage::start(Kind::Service).await;
    let (_ticks, start) = (stage.myself().await.interval(millis(100), Probe::tick), Instant::now());
    stage.client.write("busy", 450).await.unwrap();
    sleep(millis(200)).await;
    assert_eq!(stage.journal.take_times(start), [0, 450, 500, 600]);
}

#[tokio::test(start_paused = true)]
async fn slow_ticks_that_share_the_state_do_not_overlap() {
    async fn check(probe: &Probe, _cx: &Context) {
        probe.journal.note("begins");
        sleep(millis(250)).await;
    }

    let stage = Stage::start(Kind::Service).await;
    let (ticks, start) = (stage.myself().await.interval(millis(100), check), Instant::now());
    sleep(millis(800)).await;
    drop(ticks);
    sleep(secs(1)).await;
    assert_eq!(stage.journal.take_times(start), [100, 400, 700]);
}

#[tokio::test(start_paused = true)]
async fn ticks_go_on_after_an_error_until_one_cancels_them() {
    fn fail_twice(probe: &mut Probe, cx: &Context) -> Result<(), &'static str> {
        probe.tick(cx);
        probe.number += 1;
        if probe.number > 3 {
            probe.timer.cancel();
            return Ok(());
        }
        Err("not yet")
    }

    let stage = Stage::start(Kind::Service).await;
    stage.run(|probe, cx| probe.timer = cx.myself(probe).interval(secs(1), fail_twice)).await;
    assert_eq!(stage.notes_after(secs(10)).await, ["tick"; 3]);
}
