//! Deferred replies, and the exact outcomes of their calls.

use futures_util::future::join_all;
use qmesh::{CallError, Context, Failure, Outcome, Reason};
use qmesh_tests::{millis, secs, spawn};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::fixture::{ActorClient, CALLER, Journal, KINDS, Kind, Probe, Stage, how, mesh};

type Waiting = JoinHandle<Result<u32, CallError<String>>>;

/// Runs `test` for both kinds of actor, with a caller on the actor's node and on another.
async fn each_way(test: impl AsyncFn(&Stage, &ActorClient)) {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        test(&stage, &stage.client).await;
        let stage = Stage::start(kind).await;
        let (_guest, client) = stage.guest(kind).await;
        test(&stage, &client).await;
    }
}

/// Starts a call, and returns when its handler has deferred the reply.
async fn begin_wait(journal: &Journal, client: &ActorClient, limit_secs: u64) -> Waiting {
    let waiting = spawn(client.wait().timeout(secs(limit_secs)));
    sleep(millis(100)).await;
    assert_eq!(journal.take(), ["waits"]);
    waiting
}

async fn failure_of(waiting: Waiting) -> Failure {
    match waiting.await.unwrap() {
        Err(CallError::Failed(failure)) => failure,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_turn_or_a_task_answers_with_a_value_or_an_error() {
    each_way(async |stage, client| {
        let first = begin_wait(&stage.journal, client, 10).await;
        let second = begin_wait(&stage.journal, client, 10).await;
        let reply = stage.run(|probe, _| probe.oldest_reply()).await;
        stage.myself().await.tell_after(secs(1), Probe::answer, Err("sold out".to_owned())).detach();
        assert_eq!(second.await.unwrap(), Err(CallError::Service("sold out".to_owned())));
        assert!(!first.is_finished() && !reply.is_closed());
        reply.send(Ok(7)).unwrap();
        assert_eq!(first.await.unwrap(), Ok(7));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_does_not_delay_the_exclusive_call_that_answers_it() {
    each_way(async |stage, client| {
        // The second handler waits before it defers its reply.
        let polls = [0, 50].map(|ms| spawn(client.watch(ms)));
        assert_eq!(stage.notes_after(millis(100)).await, ["waits"; 2]);
        stage.run(|probe, cx| (1..=2).for_each(|answer| probe.answer(cx, Ok(answer)))).await;
        assert_eq!(Vec::from_iter(join_all(polls).await.into_iter().flatten()), [Ok(1), Ok(2)]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_call_keeps_its_deadline_and_the_value_is_given_back() {
    each_way(async |stage, client| {
        let start = Instant::now();
        let waiting = begin_wait(&stage.journal, client, 2).await;
        let mut reply = stage.run(|probe, _| probe.oldest_reply()).await;
        assert_eq!(how(&failure_of(waiting).await), (Outcome::Unknown, Reason::DeadlineExceeded));
        assert!(reply.is_closed());
        reply.closed().await;
        assert!((secs(2)..millis(2200)).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert_eq!(reply.send(Ok(7)), Err(Ok(7)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cancellation_closes_the_reply() {
    each_way(async |stage, client| {
        let waiting = begin_wait(&stage.journal, client, 60).await;
        let mut reply = stage.run(|probe, _| probe.oldest_reply()).await;
        waiting.abort();
        timeout(millis(100), reply.closed()).await.unwrap();
        assert_eq!(reply.send(Ok(7)), Err(Ok(7)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_reply_fails_its_call_at_once() {
    each_way(async |stage, client| {
        let waiting = begin_wait(&stage.journal, client, 60).await;
        stage.run(|probe, _| drop(probe.oldest_reply())).await;
        let failure = timeout(millis(100), failure_of(waiting)).await.unwrap();
        assert_eq!(how(&failure), (Outcome::Unknown, Reason::BadReply), "{failure}");
        assert_eq!((stage.journal.take().len(), stage.state().await), (0, 1), "it is not repeated");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_the_state_fails_its_calls_at_once() {
    each_way(async |stage, client| {
        let waiting = begin_wait(&stage.journal, client, 60).await;
        stage.client.fall().await.unwrap_err();
        let failure = timeout(millis(100), failure_of(waiting)).await.unwrap();
        assert_eq!(how(&failure), (Outcome::Unknown, Reason::Unavailable), "{failure}");
        assert_eq!((stage.journal.take().len(), stage.state().await), (0, 2), "it is not repeated");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_the_reply_and_refuses_new_calls() {
    let stage = Stage::with(Kind::Service, |server| server.stopping(Probe::save)).await;
    let (_guest, client) = stage.guest(Kind::Service).await;
    let waiting = begin_wait(&stage.journal, &client, 60).await;
    stage.myself().await.tell_after(secs(10), Probe::answer, Ok(7)).detach();
    let call_late = async {
        sleep(secs(1)).await;
        client.write("late", 0).timeout(secs(1)).await
    };
    let ((), late) = tokio::join!(stage.node.shutdown(), call_late);
    assert_ne!(late.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(waiting.await.unwrap(), Ok(7));
    assert_eq!(stage.journal.take(), ["sent", "saved"]);
}

#[tokio::test(start_paused = true)]
async fn a_pipe_answers_when_the_drain_begins() {
    each_way(async |stage, client| {
        let waiting = begin_wait(&stage.journal, client, 60).await;
        let dismiss = |probe: &mut Probe, cx: &Context, (): ()| probe.answer(cx, Err("closing".to_owned()));
        stage.run(move |probe, cx| probe.pipe = cx.myself(probe).pipe(cx.draining(), dismiss)).await;
        timeout(secs(2), stage.node.shutdown()).await.unwrap();
        assert_eq!(waiting.await.unwrap(), Err(CallError::Service("closing".to_owned())));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_outlasts_the_drain_is_unknown_and_the_state_is_still_saved() {
    for kind in KINDS {
        let stage = Stage::with(kind, |server| server.stopping(Probe::save)).await;
        let (_guest, client) = stage.guest(kind).await;
        let waiting = begin_wait(&stage.journal, &client, 600).await;
        stage.node.shutdown().await;
        let failure = timeout(secs(1), failure_of(waiting)).await.unwrap();
        assert_eq!(failure.outcome(), Outcome::Unknown, "{failure}");
        assert_eq!(stage.journal.take(), ["saved"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn thousands_of_waiting_calls_leave_room_for_the_call_that_answers_them() {
    let stage = Stage::start(Kind::Service).await;
    let waiting = Vec::from_iter((0..3000).map(|_| spawn(stage.client.wait())));
    assert_eq!(stage.notes_after(secs(1)).await.len(), 3000);
    stage.run(|probe, cx| (0..3000).for_each(|_| probe.answer(cx, Ok(7)))).await;
    assert!(join_all(waiting).await.into_iter().all(|answer| answer.unwrap() == Ok(7)));
}

#[tokio::test(start_paused = true)]
async fn a_service_with_its_own_queue_limit_needs_a_limit_of_waiting_calls() {
    for (waiting_max, expected) in [(None, Err(Reason::Overloaded)), (Some(10), Ok(1))] {
        let limited = Stage::with(Kind::Service, |server| match waiting_max {
            Some(calls) => server.queue(4).waiting(calls),
            None => server.queue(4),
        });
        let stage = limited.await;
        let _waiting = [(); 4].map(|()| spawn(stage.client.wait()));
        assert_eq!(stage.notes_after(secs(1)).await.len(), 4);
        assert_eq!(stage.client.read(0).timeout(secs(1)).await.map_err(|failure| failure.reason()), expected);
    }
}

async fn answer_after_a_second(journal: &Journal, client: &ActorClient) {
    let set = |probe: &mut Probe, cx: &Context| {
        probe.timer = cx.myself(probe).tell_after(secs(1), Probe::answer, Ok(7));
    };
    journal.run(client, set).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_entity_that_has_to_move_gives_its_replies_two_seconds() {
    let (mesh, journal, client) = mesh(Kind::Entity, 3).await;
    let quick = begin_wait(&journal, &client, 60).await;
    let slow = begin_wait(&journal, &client, 60).await;
    answer_after_a_second(&journal, &client).await;
    let owner = journal.run(&client, |_, cx| if cx.node() == "node-1" { 1 } else { 2 }).await.unwrap();
    let start = Instant::now();
    let ((), (failure, after)) =
        tokio::join!(mesh.stop(owner), async { (failure_of(slow).await, start.elapsed()) });
    assert_eq!(quick.await.unwrap(), Ok(7));
    assert_eq!(how(&failure), (Outcome::Unknown, Reason::Unavailable), "{failure}");
    assert!((secs(2)..secs(3)).contains(&after), "{after:?}");
    assert_eq!((journal.take(), client.read(0).await), (vec!["sent".to_owned()], Ok(2)));
    drop(client);
    mesh.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_short_pause_of_the_node_delays_the_reply() {
    for kind in KINDS {
        let (mesh, journal, client) = mesh(kind, 2).await;
        let waiting = begin_wait(&journal, &client, 60).await;
        answer_after_a_second(&journal, &client).await;
        sleep(millis(900)).await;
        mesh.pause(1);
        sleep(millis(300)).await;
        assert!(journal.take().is_empty() && !waiting.is_finished());
        mesh.resume(1);
        assert_eq!(waiting.await.unwrap(), Ok(7), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_that_passes_in_a_pause_gives_the_value_back() {
    for kind in KINDS {
        let (mesh, journal, client) = mesh(kind, 2).await;
        let waiting = begin_wait(&journal, &client, 10).await;
        answer_after_a_second(&journal, &client).await;
        mesh.pause(1);
        assert_eq!(failure_of(waiting).await.outcome(), Outcome::Unknown);
        sleep(secs(20)).await;
        mesh.mend().await;
        sleep(secs(5)).await;
        assert_eq!(journal.take(), ["given back"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_death_of_the_caller_closes_the_reply() {
    let (mesh, journal, client) = mesh(Kind::Service, 2).await;
    let _waiting = begin_wait(&journal, &client, 600).await;
    let mut reply = journal.run(&client, |probe, _| probe.oldest_reply()).await.unwrap();
    mesh.crash(CALLER);
    timeout(secs(60), reply.closed()).await.unwrap();
    assert_eq!(reply.send(Ok(7)), Err(Ok(7)));
}
