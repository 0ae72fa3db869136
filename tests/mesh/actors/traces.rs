//! Own turns and deferred replies in traces.

use std::collections::BTreeSet;

use qmesh::{
    Context, Failure,
    diagnostics::{Sampling, TraceFilter},
};
use qmesh_tests::{millis, secs, spans::Spans, spawn};
use tokio::time::sleep;

use super::fixture::{KINDS, Kind, Probe, Stage};

async fn traced(kind: Kind) -> (Stage, Spans) {
    let mut spans = Spans::default();
    let stage =
        Stage::on(kind, |node, server| spans.record("node", node.serve(server), Sampling::Always)).await;
    sleep(millis(10)).await;
    spans.reset();
    (stage, spans)
}

/// Lists the trace's spans, except the queue and handler spans.
fn turns(spans: &Spans) -> Vec<String> {
    spans.tree().into_iter().filter(|line| line.contains("tests.Actor/")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_message_a_timer_and_a_pipe_continue_the_trace_of_their_call() {
    for kind in KINDS {
        let (stage, spans) = traced(kind).await;
        let request = stage.run(|probe, cx| {
            let me = cx.myself(probe);
            me.after(secs(1), Probe::tick).detach();
            me.pipe(async { millis(10) }, Probe::ponder).detach();
            me.tell(Probe::hear, "message")
        });
        request.await.unwrap();
        sleep(secs(2)).await;
        let mut turns = turns(&spans).split_off(3);
        turns.sort();
        let below_the_handler = |job| format!("        node: consumer tests.Actor/{job} @node-0 =ok");
        assert_eq!(turns, ["hear", "ponder", "tick"].map(below_the_handler), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_loop_leaves_its_trace_after_32_turns() {
    fn advance(probe: &mut Probe, cx: &Context, left: u32) -> Result<(), Failure> {
        probe.journal.note(cx.trace_id().unwrap_or_default());
        if left > 1 { cx.myself(probe).tell(advance, left - 1) } else { Ok(()) }
    }

    let (stage, spans) = traced(Kind::Service).await;
    let begin = stage.run(|probe, cx| cx.myself(probe).tell(advance, 100).map(|()| cx.trace_id()));
    let trace = begin.await.unwrap().unwrap();
    let ids = stage.notes_after(secs(1)).await;
    assert_eq!((ids.len(), ids.iter().filter(|id| **id == trace).count()), (100, 32));
    assert_eq!(turns(&spans).len(), 3 + 32);
}

#[tokio::test(start_paused = true)]
async fn a_tick_has_a_span_only_if_it_fails_or_is_slow() {
    fn fail(probe: &mut Probe, cx: &Context) -> Result<(), &'static str> {
        probe.refuse(cx, "no room")
    }

    async fn dawdle(probe: &mut Probe, cx: &Context) {
        probe.labour(cx, millis(500)).await;
    }

    let with_jobs = Stage::with(Kind::Service, |server| {
        server.every(secs(1), fail).every(secs(2), dawdle).every(secs(2), Probe::tick)
    });
    let stage = with_jobs.await;
    sleep(secs(3)).await;
    let kept = stage.node.traces(&TraceFilter::default());
    let jobs = BTreeSet::from_iter(kept.iter().map(|span| (&*span.method, &*span.status)));
    let jobs = Vec::from_iter(jobs.into_iter().filter(|(method, _)| *method != "read"));
    assert_eq!(jobs, [("dawdle", "ok"), ("fail", "service_error")]);
}

#[tokio::test(start_paused = true)]
async fn the_span_of_a_deferred_call_ends_with_its_reply() {
    for (answer, status) in
        [(Some(Ok(7)), "=ok"), (Some(Err("no".to_owned())), "=service_error"), (None, "=bad_reply")]
    {
        let (stage, spans) = traced(Kind::Service).await;
        let me = stage.myself().await;
        sleep(millis(10)).await;
        spans.reset();
        let waiting = spawn(stage.client.wait());
        sleep(secs(1)).await;
        assert!(!spans.all().iter().any(|(_, span)| span.name == "tests.Actor/wait"));
        match answer {
            Some(answer) => me.tell(Probe::answer, answer).unwrap(),
            None => me.tell(|probe: &mut Probe, _: &Context, (): ()| drop(probe.oldest_reply()), ()).unwrap(),
        }
        assert_eq!(waiting.await.unwrap().is_ok(), status == "=ok");
        sleep(millis(10)).await;
        let turns = turns(&spans);
        assert!(turns.len() == 3 && turns.iter().all(|line| line.contains(status)), "{turns:#?}");
    }
}
