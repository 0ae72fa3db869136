//! What keeps an entity active, and what ends with its activation.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt as _, stream};
use qmesh::{Context, Outcome, Reason, server::Decision};
use qmesh_tests::{millis, secs, spawn};
use tokio::time::sleep;

use super::fixture::{KINDS, Kind, NOTHING, Probe, Stage, client_of, how, mesh};

/// An entity that is passivated after ten idle seconds.
async fn entity() -> Stage {
    Stage::with(Kind::Entity, |server| server.idle_timeout(secs(10)).stopping(Probe::save)).await
}

/// Checks that the entity notes `expected` after 100 s, and is passivated only then.
async fn assert_stays_until(stage: &Stage, expected: &str) {
    assert_eq!(stage.notes_after(secs(99)).await, NOTHING);
    assert_eq!(stage.notes_after(secs(10)).await, [expected]);
    assert_eq!(stage.notes_after(secs(10)).await, ["saved"]);
}

#[tokio::test(start_paused = true)]
async fn a_single_timer_keeps_an_entity_active() {
    let stage = entity().await;
    stage.myself().await.after(secs(100), Probe::tick).detach();
    assert_stays_until(&stage, "tick").await;
}

#[tokio::test(start_paused = true)]
async fn a_pipe_keeps_an_entity_active() {
    let stage = entity().await;
    let work = async {
        sleep(secs(100)).await;
        "output"
    };
    stage.myself().await.pipe(work, Probe::hear).detach();
    assert_stays_until(&stage, "output").await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_keeps_an_entity_active() {
    let stage = entity().await;
    let silence = stream::pending::<()>().take_until(sleep(secs(100)));
    let end = |probe: &mut Probe, cx: &Context, _item: Option<()>| probe.hear(cx, "end");
    stage.myself().await.attach(silence, end).detach();
    assert_stays_until(&stage, "end").await;
}

#[tokio::test(start_paused = true)]
async fn a_running_message_keeps_an_entity_active() {
    let stage = entity().await;
    stage.myself().await.tell(Probe::ponder, secs(100)).unwrap();
    assert_stays_until(&stage, "pondered").await;
}

#[tokio::test(start_paused = true)]
async fn a_deferred_reply_keeps_an_entity_active() {
    let stage = entity().await;
    let waiting = spawn(stage.client.wait().timeout(secs(200)));
    assert_eq!(stage.notes_after(secs(100)).await, ["waits"]);
    stage.run(|probe, cx| probe.answer(cx, Ok(7))).await;
    assert_eq!(waiting.await.unwrap(), Ok(7));
    assert_eq!(stage.notes_after(secs(20)).await, ["sent", "saved"]);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_timer_does_not_keep_an_entity_active() {
    let stage = entity().await;
    drop(stage.myself().await.after(secs(100), Probe::tick));
    assert_eq!(stage.notes_after(secs(20)).await, ["saved"]);
}

#[tokio::test(start_paused = true)]
async fn ticks_end_with_the_passivation_and_no_handle_reaches_the_next_activation() {
    let stage = entity().await;
    let me = stage.myself().await;
    me.interval(secs(1), Probe::tick).detach();
    let notes = stage.notes_after(secs(20)).await;
    assert!(notes.len() > 10 && notes.last().is_some_and(|last| last == "saved"), "{notes:?}");
    assert_eq!((stage.journal.dropped.load(Relaxed), stage.state().await), (1, 2));
    assert_eq!(how(&me.tell(Probe::hear, "old").unwrap_err()), (Outcome::NotSent, Reason::Stale));
    me.after(secs(1), Probe::tick).detach();
    assert_eq!(stage.notes_after(secs(5)).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn ticks_that_share_the_state_without_a_pause_do_not_keep_an_entity_active() {
    async fn check(_probe: &Probe, _cx: &Context) {
        sleep(millis(997)).await;
    }

    let stage = entity().await;
    stage.myself().await.interval(millis(1), check).detach();
    assert_eq!(stage.notes_after(secs(20)).await, ["saved"]);
}

#[tokio::test(start_paused = true)]
async fn an_entity_whose_stopping_job_has_failed_accepts_messages_again() {
    let fail = |probe: &mut Probe, cx: &Context| probe.refuse(cx, "the disk is full");
    let stage = Stage::with(Kind::Entity, |server| server.idle_timeout(secs(10)).stopping(fail)).await;
    let me = stage.myself().await;
    sleep(secs(20)).await;
    me.tell(Probe::hear, "message").unwrap();
    me.after(secs(1), Probe::tick).detach();
    assert_eq!(stage.notes_after(secs(2)).await, ["message", "tick"]);
}

#[tokio::test(start_paused = true)]
async fn a_call_behind_a_message_does_not_run_on_a_state_that_was_superseded_meanwhile() {
    let (mesh, journal, client) = mesh(Kind::Entity, 3).await;
    let locate =
        |probe: &mut Probe, cx: &Context| (if cx.node() == "node-1" { 1 } else { 2 }, cx.myself(probe));
    let (owner, me) = journal.run(&client, locate).await.unwrap();
    let local = client_of(&mesh.node(owner), Kind::Entity);
    drop(spawn(local.write("busy", 500)));
    sleep(millis(100)).await;
    me.tell(Probe::labour, secs(1)).unwrap();
    let queued = spawn(local.write("queued", 0).timeout(secs(600)));
    sleep(secs(1)).await;
    mesh.pause(owner);
    sleep(secs(30)).await;
    assert_eq!(client.read(0).await, Ok(2));
    mesh.mend().await;
    assert!(queued.await.unwrap().unwrap() > 1);
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_decides_for_another_method_obeys_the_policy_of_its_service() {
    for kind in KINDS {
        let deny_fall = |method: &str| if method == "fall" { Decision::Deny } else { Decision::Allow };
        let stage = Stage::with(kind, |server| server.authorize(move |_, _, method| deny_fall(method))).await;
        let decisions = stage.run(|_, cx| [cx.decide("fall"), cx.decide("read")]).await;
        assert_eq!(decisions, [Decision::Deny, Decision::Allow], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reminder_without_a_store_fails_the_call_and_keeps_the_state() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let failure = stage.journal.run(&stage.client, |_, cx| cx.remind("ring", secs(1))).await.unwrap_err();
        assert_eq!(how(&failure), (Outcome::Unknown, Reason::BadReply));
        assert!(failure.detail().contains("add `.durable(store)`"), "{failure}");
        assert_eq!(stage.state().await, 1, "{kind:?}");
    }
}
