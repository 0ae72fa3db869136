//! The permits of one instance, and limits for the whole mesh.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use qmesh_test_support::size;
use qmesh_workflows::{Attempt, Flow, Limit, RunStatus, Stop};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    fixture::{MAIN, Notes, SECOND, Site, blocked, end, eventually, ledger, simulate, until},
    formats::backup_of,
};

/// One step of this many seconds, which notes `+ID` at its start and `-ID` at its end.
async fn work(flow: &mut Flow, seconds: u32, limits: Vec<Limit>) -> Result<String, Stop> {
    let notes = flow.dependency::<Notes>();
    let id = flow.id();
    let mut step = flow.step("work", |attempt| hold(&notes, &id, seconds, attempt));
    for limit in limits {
        step = step.limit(limit);
    }
    step.await
}

async fn hold(notes: &Notes, id: &str, seconds: u32, attempt: Attempt) -> Result<String, Stop> {
    notes.lock().push(format!("+{id}"));
    assert_ne!(id, "panics");
    let is_cancelled = timeout(seconds * SECOND, attempt.cancelled()).await.is_ok();
    notes.lock().push(format!("-{id}"));
    if is_cancelled { Err("cancelled".into()) } else { Ok("done".to_owned()) }
}

async fn one_at_a_time(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
    work(flow, seconds, vec![Limit::new("api").concurrency(1)]).await
}

/// The most steps that have run at once, of the runs whose ids have this prefix.
fn peak(site: &Site, prefix: &str) -> i32 {
    let notes = site.notes.lock().clone();
    let mut running = 0;
    let counts = notes.iter().filter(|note| note[1..].starts_with(prefix)).map(|note| {
        running += if note.starts_with('+') { 1 } else { -1 };
        running
    });
    counts.max().unwrap()
}

async fn complete(site: &Site, ids: &[&str], seconds: u32) {
    for run in join_all(ids.iter().map(|id| site.start(id, seconds))).await {
        assert_eq!(end(&run).await, "done");
    }
}

#[test]
fn a_limit_holds_across_instances_and_for_each_tenant() {
    async fn shared(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
        let of_tenant = Limit::new("api").per(&flow.id()[..1]).concurrency(2);
        work(flow, seconds, vec![Limit::new("api").concurrency(3), of_tenant]).await
    }
    simulate(async || {
        let site = Site::new(2, 0, || vec![MAIN.server(shared)]).await;
        complete(&site, &["a1", "a2", "a3", "a4", "a5", "a6", "b1", "b2", "c1"], 1).await;
        assert_eq!((peak(&site, ""), peak(&site, "a")), (3, 2));
    });
}

#[test]
fn a_rate_spaces_the_starts() {
    async fn paced(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
        work(flow, seconds, vec![Limit::new("api").rate(2, SECOND)]).await
    }
    simulate(async || {
        let site = Site::new(2, 0, || vec![MAIN.server(paced)]).await;
        complete(&site, &["warm-up"], 1).await;
        let start = Instant::now();
        complete(&site, &["a", "b", "c", "d", "e", "f"], 0).await;
        assert!((5 * SECOND / 2..3 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    });
}

#[test]
fn a_rate_holds_for_attempts_that_then_wait_for_another_limit() {
    async fn paced(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
        let of_tenant = Limit::new("api").per(&flow.id()[..1]).rate(1, SECOND);
        work(flow, seconds, vec![Limit::new("api").concurrency(1), of_tenant]).await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(paced)).await;
        site.start("long", 5).await;
        site.wait_for_notes(1).await;
        let start = Instant::now();
        complete(&site, &["a1", "a2", "a3", "a4"], 0).await;
        assert!((15 * SECOND / 2..9 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    });
}

#[test]
fn an_attempt_that_waits_for_another_limit_does_not_stall_its_rate() {
    async fn paced(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
        let scarce = (seconds > 0).then(|| Limit::new("gpu").concurrency(1));
        work(flow, seconds, [Limit::new("api").rate(1, SECOND)].into_iter().chain(scarce).collect()).await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(paced)).await;
        site.start("renders", 100).await;
        site.start("waits", 100).await;
        sleep(3 * SECOND).await;
        timeout(2 * SECOND, complete(&site, &["a", "b"], 0)).await.unwrap();
    });
}

#[test]
fn a_crash_neither_loses_nor_doubles_a_permit() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(one_at_a_time)).await;
        for id in ["a", "b", "c"] {
            site.start(id, 1).await;
            sleep(SECOND / 10).await;
        }
        site.crash().await;
        site.wait_for_notes(7).await;
        assert_eq!(site.notes.lock().join(" "), "+a +a -a +b -b +c -c");
    });
}

#[test]
fn a_run_that_is_cancelled_terminated_or_blocked_returns_its_permit() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(one_at_a_time)).await;
        let queue = async |id: &str, seconds: u32| {
            let run = site.start(id, seconds).await;
            sleep(SECOND / 10).await;
            run
        };
        let cancelled = queue("cancelled", 100).await;
        let terminated = queue("terminated", 100).await;
        let withdrawn = queue("withdrawn", 100).await;
        let panics = queue("panics", 100).await;
        let last = queue("last", 0).await;
        assert_eq!(until(&last, RunStatus::Waiting).await.detail, "a permit for step `work`");

        let start = Instant::now();
        withdrawn.cancel().await.unwrap();
        cancelled.cancel().await.unwrap();
        site.wait_for_notes(3).await;
        terminated.client().terminate().await.unwrap();
        assert_eq!(end(&last).await, "done");
        assert!(start.elapsed() < 3 * SECOND, "no permit waits for a repeated grant");
        blocked(&panics, "it panicked").await;
        assert_eq!(site.notes.lock().join(" "), "+cancelled -cancelled +terminated +panics +last -last");
    });
}

#[test]
fn runs_that_wait_for_a_permit_cost_no_memory_and_no_writes() {
    async fn pass(gate: &CancellationToken, notes: &Notes, attempt: Attempt) -> Result<String, Stop> {
        gate.cancelled().await;
        notes.lock().push(attempt.id);
        Ok("done".to_owned())
    }
    async fn queued(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let _in_memory = Arc::<()>::clone(&flow.dependency::<Arc<()>>());
        let gate = flow.dependency::<CancellationToken>();
        let notes = flow.dependency::<Notes>();
        let step = flow.step("held", |attempt| pass(&gate, &notes, attempt));
        step.concurrency(1).await
    }
    let count = size::of(20_usize, 200);
    for crashes in [true, false] {
        simulate(async || {
            let in_memory = Arc::new(());
            let gate = CancellationToken::new();
            let shared = (Arc::clone(&in_memory), gate.clone());
            let server =
                move || MAIN.server(queued).dependency(Arc::clone(&shared.0)).dependency(shared.1.clone());
            let site = Site::new(2, 0, move || vec![server()]).await;
            site.mesh.stop(1).await;
            let without_runs = Arc::strong_count(&in_memory);
            for id in 0..count {
                site.start(&id.to_string(), 0).await;
                sleep(SECOND / 50).await;
            }
            sleep(15 * SECOND).await;
            assert!(Arc::strong_count(&in_memory) <= without_runs + 1, "only the holder stays");
            let moments = site.trigger.moments();
            sleep(8 * SECOND).await;
            let commits = (site.trigger.moments() - moments) / 2;
            assert!(commits <= 3, "only the holder renews its lease, but there were {commits} commits");

            site.mesh.restart(usize::from(!crashes)).await;
            site.mesh.agree(20 * SECOND).await;
            gate.cancel();
            eventually(|| BTreeSet::from_iter(site.notes.lock().clone()).len() == count).await;
        });
    }
}

size::also_in_full!(runs_that_wait_for_a_permit_cost_no_memory_and_no_writes);

#[test]
fn deleting_a_limiter_releases_the_runs_that_wait_for_it() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(one_at_a_time)).await;
        site.start("slow", 500).await;
        site.wait_for_notes(1).await;
        let waiting = site.start("waiting", 1).await;
        sleep(5 * SECOND).await;
        assert_eq!(*site.notes.lock(), ["+slow"]);
        for _ in 0..2 {
            site.admin("state.test.Main", "delete", r#"{"key":"@limit/api"}"#).await;
        }
        assert_eq!(timeout(30 * SECOND, end(&waiting)).await.unwrap(), "done");
    });
}

#[test]
fn a_retry_queues_a_run_again_only_if_its_limiter_has_lost_it() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(one_at_a_time)).await;
        let first = site.start("first", 20).await;
        site.wait_for_notes(1).await;
        let second = site.start("second", 500).await;
        sleep(SECOND).await;
        let late = [site.start("late-1", 5).await, site.start("late-2", 5).await];
        sleep(SECOND).await;
        second.client().retry().await.unwrap();
        end(&first).await;
        site.wait_for_notes(3).await;
        assert_eq!(*site.notes.lock(), ["+first", "-first", "+second"], "it has kept its place");
        sleep(SECOND).await;

        let backup = site.back_up().await;
        let lines = backup[1..backup.len() - 1].iter().map(|line| serde_json::from_slice(line).unwrap());
        site.restore(backup_of(lines.filter(|it: &Value| it["row"]["key"] != "@limit/api").collect())).await;
        site.admin("state.test.Main", "delete", r#"{"key":"@limit/api"}"#).await;
        for run in &late {
            run.client().retry().await.unwrap();
        }
        assert_eq!(timeout(30 * SECOND, join_all(late.iter().map(end))).await.unwrap(), ["done"; 2]);
        assert_eq!(peak(&site, "late"), 1, "the new limiter has the bounds");
    });
}

#[test]
fn a_queued_run_that_ends_passes_its_place_on() {
    async fn queued(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
        let (notes, id) = (flow.dependency::<Notes>(), flow.id());
        flow.step("work", |attempt| hold(&notes, &id, seconds, attempt)).concurrency(1).await
    }
    // After the longer wait, the queued runs have left memory.
    for wait in [SECOND, 15 * SECOND] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(queued)).await;
            let mut runs = Vec::new();
            for (id, seconds) in
                [("first", 20), ("cancelled", 1), ("terminated", 1), ("deleted", 1), ("last", 0)]
            {
                runs.push(site.start(id, seconds).await);
                sleep(SECOND / 10).await;
            }
            sleep(wait).await;
            runs[1].cancel().await.unwrap();
            runs[2].client().terminate().await.unwrap();
            site.admin("state.test.Main", "delete", r#"{"key":"deleted"}"#).await;
            assert_eq!(end(&runs[0]).await, "done");
            assert_eq!(timeout(SECOND, end(&runs[4])).await.unwrap(), "done", "after {wait:?}");
            assert_eq!(site.notes.lock().join(" "), "+first -first +last -last");
        });
    }
}

#[test]
fn calls_obey_their_concurrency_and_their_limits() {
    async fn calls(flow: &mut Flow, has_limit: u32) -> Result<String, Stop> {
        let call = flow.call("slow", ledger(flow).add("slow"));
        let call =
            if has_limit == 1 { call.limit(Limit::new("api").concurrency(1)) } else { call.concurrency(1) };
        call.await?;
        Ok("done".to_owned())
    }
    for has_limit in [0, 1] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(calls)).await;
            let start = Instant::now();
            complete(&site, &["a", "b", "c"], has_limit).await;
            assert!(start.elapsed() >= 9 * SECOND, "calls of 3 s have overlapped: {:?}", start.elapsed());
        });
    }
}
