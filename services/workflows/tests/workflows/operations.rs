//! Starts, steps, calls, sleeps and signals.

use std::{
    future::{pending, ready},
    sync::Arc,
};

use futures_util::future::join_all;
use qmesh::{Backoff, Code, durable::Find as _, prelude::*};
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    DAY, LedgerClient, MAIN, Notes, SECOND, Site, blocked, code, end, ledger, note, simulate, until,
};

/// One step of this many seconds, of which three run at once.
async fn slow(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
    let notes = flow.dependency::<Notes>();
    let step = flow.step("slow", async |_| {
        notes.lock().push("+".to_owned());
        sleep(seconds * SECOND).await;
        notes.lock().push("-".to_owned());
        Ok::<_, Stop>("done".to_owned())
    });
    step.concurrency(3).await
}

#[test]
fn an_id_starts_one_run_until_that_expires() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(slow).retention(DAY)).await;
        let run = MAIN.run(site.caller(), "a");
        assert_eq!(code(run.client().start(Some("text".into())).await), Some(Code::InvalidArgument));
        assert_eq!(code(run.result().await), Some(Code::NotFound));
        join_all((0..5).map(|_| site.start("a", 1))).await;
        assert_eq!(end(&run).await, "done");
        site.fast_forward(DAY / 2).await;
        assert_eq!(end(&site.start("a", 1).await).await, "done");
        assert_eq!(code(MAIN.start(site.caller(), "a", &2).await), Some(Code::AlreadyExists));
        assert_eq!(run.client().find("status", RunStatus::Completed).page(9).await.unwrap(), ["a"]);
        assert_eq!(site.notes.lock().concat(), "+-");
        site.fast_forward(DAY).await;
        assert_eq!(site.admin("state.test.Main", "list", "{}").await, "[]");
        assert_eq!(end(&site.start("a", 2).await).await, "done");
        site.mesh.shutdown().await;
    });
}

#[test]
fn a_step_follows_its_policy() {
    async fn steps(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let start = flow.now("start").await;
        let daily = Backoff::constant(DAY).jitter_percent(0);
        let last = flow.step("fails", |it| ready(Err::<(), _>(it.number))).attempts(3).backoff(daily).await;
        let days = flow.now("end").await.duration_since(start)?.as_secs() / DAY.as_secs();
        let permanent = flow.step("ends", |it| ready(Err::<(), _>(Stop::permanent(it.number)))).await;
        let late = flow.step("hangs", |_| pending::<Result<(), Stop>>()).timeout(SECOND).attempts(2).await;
        let exact = flow.step("exact", |_| ready(Ok::<_, Stop>((Some(None::<u8>), f64::NAN)))).await?;
        let [last, permanent, late] = [last, permanent, late].map(Result::unwrap_err);
        Ok(format!("{} {days} {} {} {exact:?}", last.message(), permanent.message(), late.is_timeout()))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(steps)).await;
        let (run, retried) = (site.start("a", 0).await, site.start("b", 0).await);
        assert_eq!(until(&retried, RunStatus::Retrying).await.detail, "attempt 1 of step `fails` failed: 1");
        retried.client().retry().await.unwrap();
        site.fast_forward(DAY / 2).await;
        assert!(site.admin("workflow.test.Main", "findings", "{}").await.contains("2 retrying runs"));
        site.crash().await;
        site.fast_forward(2 * DAY).await;
        assert_eq!(end(&run).await, "3 2 1 true (Some(None), NaN)");
        assert_eq!(end(&retried).await, "3 1 1 true (Some(None), NaN)");
    });
}

#[test]
fn long_steps_run_once_and_within_their_concurrency_limit() {
    simulate(async || {
        let site = &Site::of(|| MAIN.server(slow)).await;
        join_all((0..7).map(|id| async move { end(&site.start(&id.to_string(), 30).await).await })).await;
        let notes = site.notes.lock().concat();
        let running = (0..notes.len()).map(|end| 2 * notes[..end].matches('+').count() - end);
        assert_eq!((notes.len(), running.max()), (14, Some(3)));
    });
}

#[test]
fn a_shutdown_lets_short_steps_finish_and_a_crash_resumes_them_within_ten_seconds() {
    simulate(async || {
        let site = Site::new(2, 0, || vec![MAIN.server(slow)]).await;
        let runs = join_all(["a", "b", "c", "d", "e", "f", "g", "h"].map(|id| site.start(id, 1))).await;
        sleep(SECOND / 2).await;
        site.mesh.stop(0).await;
        join_all(runs.iter().map(end)).await;
        assert_eq!(std::mem::take(&mut *site.notes.lock()).len(), 16);

        site.start("crashes", 1).await;
        sleep(SECOND / 2).await;
        site.mesh.crash(1);
        site.mesh.restart(0).await;
        sleep(10 * SECOND).await;
        assert_eq!(site.notes.lock().concat(), "++-");
    });
}

#[test]
fn a_sleeping_run_holds_no_memory_even_while_it_is_awaited() {
    simulate(async || {
        let held = Arc::new(());
        let weak = Arc::downgrade(&held);
        let sleeper = async move |flow: &mut Flow, _| {
            let _held = weak.upgrade();
            note(flow, "before").await?;
            flow.sleep("month", 30 * DAY).await.map(|()| "awake".to_owned())
        };
        let site = Site::of(move || MAIN.server(sleeper.clone())).await;
        let (run, start) = (site.start("a", 0).await, Instant::now());
        let waiting = async {
            assert_eq!(Arc::strong_count(&held), 2);
            sleep(15 * SECOND).await;
            assert_eq!(Arc::strong_count(&held), 1);
            site.fast_forward(30 * DAY).await;
        };
        assert_eq!(tokio::join!(biased; end(&run), waiting).0, "awake");
        let info = run.status().await.unwrap();
        assert_eq!((info.since_ms - info.started_ms) / 1000, 30 * DAY.as_secs());
        assert!(start.elapsed() < 30 * SECOND && *site.notes.lock() == ["before"]);
    });
}

#[test]
fn signals_wait_in_order_and_a_wrong_one_does_no_harm() {
    async fn collect(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.signal::<()>("go").await?;
        let mut numbers = Vec::new();
        while let Ok(number) = flow.signal::<u8>("number").within(DAY).await {
            numbers.push(number);
            flow.set_progress(&numbers);
        }
        Ok(format!("{numbers:?}"))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(collect)).await;
        assert_eq!(code(MAIN.run(site.caller(), "a").signal("go", &()).await), Some(Code::NotFound));
        let run = site.start("a", 0).await;
        for number in [1, 1000, 2] {
            run.signal("number", &number).await.unwrap();
        }
        site.crash().await;
        let (progress, sent) = tokio::join!(biased; run.progress::<Vec<u8>>(), run.signal("go", &()));
        assert_eq!((progress.unwrap(), sent.is_ok()), (vec![1, 2], true));
        assert_eq!(code(run.signal("number", &1000).await), Some(Code::InvalidArgument));
        run.signal("number", &3).await.unwrap();
        site.fast_forward(DAY).await;
        assert_eq!(end(&run).await, "[1, 2, 3]");
        assert_eq!(code(run.signal("number", &4).await), Some(Code::FailedPrecondition));
    });
}

#[test]
fn a_call_returns_the_error_of_its_service_or_a_failure_without_effect() {
    async fn calls(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let rejected = flow.call("strict", ledger(flow).add("strict")).await;
        let absent = flow.client_named::<LedgerClient>("test.Absent").lines().fail_fast();
        let failure = flow.call("absent", absent).attempts(2).await.unwrap_err();
        let late = flow.call("late", ledger(flow).add("slow").timeout(SECOND)).attempts(1).await?;
        flow.sleep("replay", DAY).await?;
        Ok(format!("{} {:?} {late}", matches!(rejected, Err(CallError::Service(_))), failure.outcome()))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(calls)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        site.crash().await;
        site.fast_forward(DAY).await;
        assert_eq!(end(&run).await, "true NotSent 1");
        assert_eq!(site.lines("a").await, ["slow"]);
    });
}

#[test]
fn a_call_is_not_repeated_after_its_receiver_may_have_forgotten_it() {
    simulate(async || {
        let late = async |flow: &mut Flow, _| {
            Ok(flow
                .call("late", ledger(flow).add("never"))
                .backoff(Backoff::constant(3 * DAY))
                .await?
                .to_string())
        };
        let site = Site::of(move || MAIN.server(late)).await;
        let run = site.start("a", 0).await;
        sleep(40 * SECOND).await;
        site.mesh.inject(qmesh::testing::Fault::ClockJump(0, 3 * 86_400_000)).await;
        blocked(&run, "call `late`: its outcome has been unknown").await;
        run.client().retry().await.unwrap();
        assert_eq!(end(&run).await, "1");
    });
}

#[test]
fn a_start_with_swapped_values_is_another_input() {
    const TRANSFER: Workflow<(u8, u8), ()> = Workflow::new("test.Transfer");
    simulate(async || {
        let site = Site::of(|| TRANSFER.server(async |_, _| Ok(()))).await;
        TRANSFER.start(site.caller(), "a", &(1, 2)).await.unwrap();
        assert_eq!(code(TRANSFER.start(site.caller(), "a", &(2, 1)).await), Some(Code::AlreadyExists));
    });
}

#[test]
fn a_run_with_too_many_signals_still_accepts_the_one_that_it_awaits() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(async |flow, _| flow.signal("go").await)).await;
        let (run, large) = (site.start("a", 0).await, "x".repeat(500_000));
        for count in 0..35 {
            assert_eq!(
                code(run.signal("typo", &large).await),
                (count == 34).then_some(Code::ResourceExhausted)
            );
        }
        run.signal("go", &"done".to_owned()).await.unwrap();
        assert_eq!(end(&run).await, "done");
    });
}
