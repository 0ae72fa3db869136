//! Private messages, and the rules that all own turns share: order, supervision, the bound and the stop.

use std::{cell::Cell, future::pending, sync::atomic::Ordering::Relaxed, thread};

use qmesh::{Config, Context, Failure, NodeRef, Outcome, Reason, ServiceClient as _, limit::Limit};
use qmesh_tests::{millis, secs, spawn};
use tokio::time::{Instant, sleep};

use super::fixture::{ActorClient, KINDS, Kind, NOTHING, Probe, Stage, how, next_failed_job};

on_both_runtimes!(an_endless_loop_of_messages_lets_calls_and_the_stop_through);

impl Probe {
    fn step(&mut self, cx: &Context, left: u32) -> Result<(), Failure> {
        self.journal.note(left.to_string());
        if left > 0 { cx.myself(self).tell(Self::step, left - 1) } else { Ok(()) }
    }

    fn spin(&mut self, cx: &Context, (): ()) {
        if cx.myself(self).tell(Self::spin, ()).is_err() {
            self.journal.note("refused");
        }
    }
}

fn countdown(from: u32) -> Vec<String> {
    (0..=from).rev().map(|left| left.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_loop_of_messages_runs_to_its_end() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        stage.run(|probe, cx| probe.step(cx, 2000)).await.unwrap();
        assert_eq!(stage.notes_after(millis(1)).await, countdown(2000), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_handler_sends_more_messages_than_the_queue_holds_and_they_keep_their_order() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let note = |probe: &mut Probe, _: &Context, number: u32| probe.journal.note(number.to_string());
        let sent =
            stage.run(move |probe, cx| (0..=3000).rev().try_for_each(|it| cx.myself(probe).tell(note, it)));
        sent.await.unwrap();
        assert_eq!(stage.notes_after(millis(1)).await, countdown(3000), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_of_a_started_job_runs_after_all_of_them_and_before_the_first_call() {
    async fn load(probe: &mut Probe, cx: &Context) {
        probe.labour(cx, millis(100)).await;
    }

    for kind in KINDS {
        let begin = |probe: &mut Probe, cx: &Context| cx.myself(probe).tell(Probe::hear, "message");
        let stage = Stage::with(kind, |server| server.started(begin).started(load)).await;
        assert_eq!(stage.journal.take(), ["laboured", "message"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_runs_before_the_calls_that_are_queued_after_it() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        let busy = spawn(stage.client.write("busy", 1000));
        sleep(millis(10)).await;
        for (message, send) in [("message 1", "send 1"), ("message 2", "send 2")] {
            me.tell(Probe::hear, message).unwrap();
            stage.client.post(send).await.unwrap();
        }
        busy.await.unwrap().unwrap();
        let notes = stage.notes_after(millis(1)).await;
        let place = |text: &str| notes.iter().position(|note| note == text).unwrap();
        assert!(place("message 1") < place("send 1") && place("message 2") < place("send 2"), "{notes:?}");
    }
}

async fn an_endless_loop_of_messages_lets_calls_and_the_stop_through() {
    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.stopping(Probe::save)).await;
        stage.run(|probe, cx| probe.spin(cx, ())).await;
        for _ in 0..20 {
            assert_eq!(stage.state().await, 1);
        }
        stage.node.shutdown().await;
        assert_eq!(stage.journal.take(), ["refused", "saved"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_handle_works_in_another_thread() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        let sending = thread::spawn(move || {
            me.tell_after(secs(1), Probe::hear, "timer").detach();
            me.pipe(async { "pipe" }, Probe::hear).detach();
            me.tell(Probe::hear, "message")
        });
        sending.join().unwrap().unwrap();
        // That thread has read the real clock.
        let mut notes = stage.notes_after(secs(60)).await;
        notes.sort();
        assert_eq!(notes, ["message", "pipe", "timer"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_has_no_deadline_and_starts_a_new_chain_of_calls() {
    async fn call_late(probe: &Probe, cx: &Context, (): ()) -> Result<(), Failure> {
        assert_eq!(cx.deadline(), None);
        probe.ponder(cx, secs(60)).await;
        cx.client::<ActorClient>().relay(100).await
    }

    let stage = Stage::start(Kind::Service).await;
    stage.run(|probe, cx| cx.myself(probe).tell(call_late, ())).await.unwrap();
    assert_eq!(stage.notes_after(secs(61)).await, ["pondered", "relayed"]);
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_turn_has_its_own_retries() {
    async fn call_often(probe: &mut Probe, cx: &Context, calls: u32) {
        for _ in 0..calls {
            cx.client::<ActorClient>().by_key("bob").stumble().await.unwrap();
            sleep(secs(1)).await;
        }
        probe.hear(cx, "done");
    }

    let stage = Stage::start(Kind::Entity).await;
    let calls = Config::default().call_retries + 1;
    stage.myself().await.tell(call_often, calls).unwrap();
    assert_eq!(stage.notes_after(secs(60)).await.pop().unwrap(), "done");
    assert_eq!(stage.journal.stumbles.load(Relaxed), 2 * calls);
}

#[tokio::test(start_paused = true)]
async fn an_error_is_logged_and_the_state_is_kept() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let mut events = stage.node.events();
        stage.myself().await.tell(Probe::refuse, "no room").unwrap();
        let (job, why) = next_failed_job(&mut events).await;
        assert!(job == "refuse" && why.starts_with("no room"), "{job}: {why}");
        assert_eq!(stage.state().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_restarts_the_actor_and_nothing_reaches_the_next_state() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        let request_turns = || {
            me.after(secs(1), Probe::tick).detach();
            me.interval(secs(1), Probe::tick).detach();
            me.pipe(async { "result" }, Probe::hear).detach();
            me.tell(Probe::hear, "message")
        };
        me.tell(|probe: &mut Probe, cx: &Context, (): ()| probe.trip(cx), ()).unwrap();
        request_turns().unwrap();
        assert_eq!(stage.state().await, 2, "the queued call runs on the next state");
        assert_eq!(how(&request_turns().unwrap_err()), (Outcome::NotSent, Reason::Stale));
        assert_eq!(stage.notes_after(secs(10)).await, NOTHING, "{kind:?}");
        stage.myself().await.tell(Probe::hear, "new").unwrap();
        assert_eq!(stage.notes_after(secs(1)).await, ["new"]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_exclusive_timeout_applies_to_a_message() {
    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.exclusive_timeout(secs(1))).await;
        stage.myself().await.tell(Probe::labour, secs(60)).unwrap();
        let start = Instant::now();
        assert_eq!(stage.state().await, 2);
        assert!((secs(1)..secs(2)).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn accepted_messages_run_before_the_stopping_jobs_and_later_ones_are_refused() {
    for kind in KINDS {
        let tell_late = |probe: &mut Probe, cx: &Context| {
            let refused = cx.myself(probe).tell(Probe::hear, "late").unwrap_err();
            assert_eq!(how(&refused), (Outcome::NotSent, Reason::Unavailable));
        };
        let stage = Stage::with(kind, |server| server.stopping(tell_late).stopping(Probe::save)).await;
        let me = stage.myself().await;
        me.tell(Probe::labour, secs(1)).unwrap();
        me.after(secs(20), Probe::tick).detach();
        sleep(millis(10)).await;
        me.tell(Probe::labour, secs(1)).unwrap();
        me.tell(Probe::hear, "last").unwrap();
        stage.node.shutdown().await;
        assert_eq!(stage.notes_after(secs(60)).await, ["laboured", "laboured", "last", "saved"], "{kind:?}");
        assert_eq!(how(&me.tell(Probe::hear, "gone").unwrap_err()), (Outcome::NotSent, Reason::Stale));
    }
}

async fn with_room_for_three(kind: Kind) -> Stage {
    let limited = |config: &mut Config| {
        config.set_limit(Limit::OwnTurns, 3);
    };
    Stage::on(kind, |node, server| node.configure(limited).serve(server)).await
}

#[tokio::test(start_paused = true)]
async fn a_message_beyond_the_limit_is_refused_until_there_is_room() {
    for kind in KINDS {
        let stage = with_room_for_three(kind).await;
        let me = stage.myself().await;
        let (timer, pipe) = (me.after(secs(60), Probe::tick), me.pipe(pending(), Probe::hear));
        me.tell(Probe::hear, "third").unwrap();
        let refused = me.tell(Probe::hear, "fourth").unwrap_err();
        assert_eq!(how(&refused), (Outcome::NotSent, Reason::Overloaded));
        assert!(refused.detail().contains("actor.own_turns"), "{refused}");
        assert_eq!(NodeRef::from(&stage.node).limiter(Limit::OwnTurns).times_reached(), 1);
        drop((timer, pipe));
        assert_eq!(stage.notes_after(millis(1)).await, ["third"]);
        (0..3).try_for_each(|_| me.tell(Probe::hear, "fits")).unwrap();
        assert_eq!(stage.state().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_or_a_pipe_beyond_the_limit_restarts_the_actor() {
    for kind in KINDS {
        let stage = with_room_for_three(kind).await;
        let me = stage.myself().await;
        (0..4).for_each(|_| me.after(secs(1), Probe::tick).detach());
        assert_eq!((stage.notes_after(secs(2)).await.len(), stage.state().await), (0, 2), "{kind:?}");
        let me = stage.myself().await;
        (0..4).for_each(|_| me.pipe(pending(), Probe::hear).detach());
        assert_eq!(stage.state().await, 3, "{kind:?}");
    }
}

#[qmesh::service(name = "tests.Tab")]
trait Tab {
    async fn add_later(&mut self, cx: &Context) -> u32;
}

/// It is not `Sync`.
#[derive(Default)]
struct Sum(Cell<u32>);

impl Tab for Sum {
    async fn add_later(&mut self, cx: &Context) -> u32 {
        let me = cx.myself(self);
        me.tell(|sum: &Self, _: &Context, amount: u32| sum.0.update(|it| it + amount), 1).unwrap();
        me.tell(|sum: &mut Self, _: &Context, amount: u32| *sum.0.get_mut() += amount, 10).unwrap();
        self.0.get()
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_is_not_sync_has_jobs_of_both_kinds() {
    let tab = TabClient::local(TabServer::new(Sum::default)).await.unwrap();
    assert_eq!((tab.add_later().await, tab.add_later().await), (Ok(0), Ok(11)));
}
