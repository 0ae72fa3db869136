//! A hook that a server gets twice runs twice.

use std::{future::ready, sync::Arc};

use qmesh::{
    Context,
    policy::{Change, Drained},
};
use qmesh_tests::{millis, secs};
use tokio::time::sleep;

use super::fixture::{Journal, KINDS, Kind, Probe, Stage};

fn noting(text: &'static str) -> impl Fn(&mut Probe, &Context) + Send + Sync + 'static {
    move |probe, cx| probe.hear(cx, text)
}

fn fail(probe: &mut Probe, cx: &Context) -> Result<(), &'static str> {
    probe.hear(cx, "failed");
    Err("the disk is full")
}

#[tokio::test(start_paused = true)]
async fn all_jobs_run_in_the_order_in_which_they_were_added() {
    for kind in KINDS {
        let with_jobs = Stage::with(kind, |server| {
            let server =
                server.started(noting("load")).every(secs(1), noting("check")).stopping(noting("save"));
            server.started(noting("connect")).every(secs(1), noting("prune")).stopping(noting("close"))
        });
        let stage = with_jobs.await;
        sleep(millis(1500)).await;
        stage.node.shutdown().await;
        assert_eq!(stage.journal.take(), ["load", "connect", "check", "prune", "save", "close"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_warm_ups_run_in_the_order_in_which_they_were_added() {
    for kind in KINDS {
        let journal = Arc::<Journal>::default();
        let (first, second) = (Arc::clone(&journal), Arc::clone(&journal));
        let with_warm_ups = Stage::with(kind, |server| {
            let server = server.ready_when(move |_| {
                let journal = Arc::clone(&first);
                async move {
                    sleep(secs(1)).await;
                    journal.note("first");
                    Ok::<_, String>(())
                }
            });
            server.ready_when(move |_| {
                second.note("second");
                ready(Ok::<_, String>(()))
            })
        });
        let _stage = with_warm_ups.await;
        assert_eq!(journal.take(), ["first", "second"], "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drained_service_reports_all_that_it_hands_over() {
    let handing_over = Stage::with(Kind::Service, |server| {
        let server = server.hands_over(|| Some("3 queues".to_owned())).hands_over(|| None);
        server.hands_over(|| Some("2 leases".to_owned()))
    });
    let stage = handing_over.await;
    stage.node.change_policy(&stage.mesh.authority, &Change::Drain(Drained::node("node-0"))).await.unwrap();
    let busy = stage.node.policy_status().await.busy;
    assert_eq!(Vec::from_iter(busy.into_iter().filter_map(|load| load.hand_over)), ["3 queues, 2 leases"]);
}

#[tokio::test(start_paused = true)]
async fn a_service_goes_on_with_the_next_stopping_job_after_an_error() {
    let stage = Stage::with(Kind::Service, |server| server.stopping(fail).stopping(noting("close"))).await;
    stage.node.shutdown().await;
    assert_eq!(stage.journal.take(), ["failed", "close"]);
}

#[tokio::test(start_paused = true)]
async fn an_entity_runs_all_stopping_jobs_again_after_an_error() {
    let fail_once = |probe: &mut Probe, cx: &Context| {
        probe.number += 1;
        if probe.number == 2 { fail(probe, cx) } else { Ok(()) }
    };
    let with_jobs = Stage::with(Kind::Entity, |server| {
        server.stopping(noting("flush")).stopping(fail_once).stopping(noting("close"))
    });
    let stage = with_jobs.await;
    stage.node.shutdown().await;
    assert_eq!(stage.journal.take(), ["flush", "failed", "flush", "close"]);
}
