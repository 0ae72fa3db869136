//! Pipes, which bring the output of a future or the items of a stream to the state.

use std::{future::pending, sync::Arc};

use futures_util::{StreamExt as _, stream};
use qmesh::Context;
use qmesh_tests::{EXPECTED_PANIC, millis, secs, spawn};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::fixture::{KINDS, Kind, NOTHING, Probe, Stage};

async fn after_a_minute(output: &'static str) -> &'static str {
    sleep(secs(60)).await;
    output
}

async fn take_item(probe: &mut Probe, _cx: &Context, item: Option<u32>) {
    sleep(millis(100)).await;
    probe.journal.note(format!("{item:?}"));
}

#[tokio::test(start_paused = true)]
async fn calls_run_while_a_pipe_waits_and_its_output_arrives_in_a_turn() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let start = Instant::now();
        stage.run(|probe, cx| probe.pipe = cx.myself(probe).pipe(after_a_minute("done"), Probe::hear)).await;
        stage.client.write("call", 0).await.unwrap();
        sleep(secs(100)).await;
        assert_eq!(stage.journal.take_times(start), [0, 60_000], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipe_ends_with_its_handle_or_with_its_state() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        let [(first, first_ended), (second, mut second_ended)] = [(); 2].map(|()| oneshot::channel::<()>());
        let hold = async |sender: oneshot::Sender<()>| {
            let _sender = sender;
            pending().await
        };
        let pipe = me.pipe(hold(first), Probe::hear);
        me.pipe(hold(second), Probe::hear).detach();
        sleep(secs(1)).await;
        drop(pipe);
        timeout(secs(1), first_ended).await.unwrap().unwrap_err();
        assert!(timeout(secs(1), &mut second_ended).await.is_err(), "the detached pipe goes on");
        stage.client.fall().await.unwrap_err();
        timeout(secs(1), second_ended).await.unwrap().unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_pipe_does_not_deliver_what_has_already_arrived() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let me = stage.myself().await;
        let busy = spawn(stage.client.write("busy", 1000));
        sleep(millis(10)).await;
        let pipes = [me.pipe(async { "output" }, Probe::hear), me.attach(stream::iter(0..3), take_item)];
        sleep(millis(10)).await;
        drop(pipes);
        busy.await.unwrap().unwrap();
        assert_eq!(stage.notes_after(secs(1)).await, ["busy"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_read_at_the_pace_of_the_actor_and_ends_with_none() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let journal = Arc::clone(&stage.journal);
        let items = stream::iter(0..2).inspect(move |item| journal.note(format!("read {item}")));
        let _pipe = stage.myself().await.attach(items, take_item);
        let expected = ["read 0", "Some(0)", "read 1", "Some(1)", "None"];
        assert_eq!(stage.notes_after(secs(10)).await, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_goes_on_after_an_error_until_its_handler_cancels_it() {
    fn take_three(probe: &mut Probe, _cx: &Context, item: Option<u32>) -> Result<(), &'static str> {
        probe.journal.note(format!("{item:?}"));
        if item == Some(2) {
            probe.pipe.cancel();
        }
        Err("the item is invalid")
    }

    let stage = Stage::start(Kind::Service).await;
    stage.run(|probe, cx| probe.pipe = cx.myself(probe).attach(stream::iter(0..), take_three)).await;
    assert_eq!(stage.notes_after(secs(1)).await, ["Some(0)", "Some(1)", "Some(2)"]);
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_task_of_a_pipe_restarts_the_actor() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let _pipe = stage.myself().await.pipe(async { panic!("{EXPECTED_PANIC}") }, Probe::hear);
        assert_eq!(stage.notes_after(secs(1)).await, NOTHING);
        assert_eq!(stage.state().await, 2, "{kind:?}");
    }
}
