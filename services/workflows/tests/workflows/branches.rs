//! Parallel branches, races and children.

use std::{collections::HashSet, future::pending};

use qmesh::testing::Fault;
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow, WorkflowServer};

use crate::fixture::{CHILD, DAY, MAIN, Notes, SECOND, Site, blocked, end, ledger, note, simulate, until};

#[test]
fn thousands_of_branches_return_in_the_order_of_their_items() {
    async fn many(flow: &mut Flow, count: u32) -> Result<String, Stop> {
        let names = Vec::from_iter((0..count).map(|it| it.to_string()));
        let values = flow.each("each", &names, async |flow, name| {
            flow.sleep("wait", DAY - name.parse::<u32>()? * SECOND / 1000).await?;
            note(flow, name).await.map(|()| name.clone())
        });
        Ok((values.await? == names).to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(many)).await;
        let run = site.start("a", 4000).await;
        site.crash().await;
        site.fast_forward(DAY).await;
        assert_eq!((&*end(&run).await, site.notes.lock().len()), ("true", 4000));
        assert_eq!(end(&site.start("none", 0).await).await, "true");
    });
}

#[test]
fn the_earlier_timer_wins_after_an_outage_and_the_loser_replays_too() {
    async fn race(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let mut rounds = 0;
        let late = async |flow: &mut Flow| loop {
            note(flow, "remind").await?;
            rounds += 1;
            flow.sleep("late", 2 * DAY).await?;
        };
        flow.race("race", late, async |flow| flow.sleep("early", DAY).await).await?;
        flow.signal::<()>("go").await?;
        Ok(rounds.to_string())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(race)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        site.mesh.inject(Fault::ClockJump(0, 3 * 86_400_000)).await;
        site.crash().await;
        assert_eq!(until(&run, RunStatus::Waiting).await.detail, "signal `go`");
        site.crash().await;
        run.signal("go", &()).await.unwrap();
        assert_eq!(end(&run).await, "1");
    });
}

#[test]
fn a_loser_drops_its_step_settles_its_call_and_takes_no_signal() {
    async fn races(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let deadline = async |flow: &mut Flow| flow.sleep("deadline", SECOND).await;
        flow.race("step", async |flow| flow.step("hangs", |_| pending::<Result<(), Stop>>()).await, deadline)
            .await?;
        let booking = async |flow: &mut Flow| {
            flow.call("book", ledger(flow).add("slow")).await?;
            flow.undo("unbook", ledger(flow).add("unbook"));
            Ok(())
        };
        flow.race("call", booking, deadline).await?;
        let first: u8 =
            flow.race("signals", async |it| it.signal("a").await, async |it| it.signal("b").await).await?;
        Ok(format!("{first} {}", flow.signal::<u8>("a").await?))
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(races)).await;
        let run = site.start("a", 0).await;
        run.signal("b", &1).await.unwrap();
        run.signal("a", &2).await.unwrap();
        assert_eq!(end(&run).await, "1 2");
        assert_eq!(site.lines("a").await, ["slow", "unbook"]);
        assert!(site.mesh.elapsed() < 20 * SECOND);
    });
}

#[test]
fn a_child_that_is_deleted_fails_its_parent_and_cancels_its_siblings() {
    simulate(async || {
        let parent = async |flow: &mut Flow, count| {
            Ok(flow
                .each("all", 0..count, async |flow, it| flow.child("part", CHILD, &it).await)
                .await?
                .concat())
        };
        let site = Site::new(2, 0, move || {
            vec![MAIN.server(parent), CHILD.server(async |it, _| it.signal("go").await)]
        })
        .await;
        let child = |id| CHILD.run(site.caller(), id);
        let run = site.start("a", 2).await;
        until(&run, RunStatus::Waiting).await;
        site.admin("state.test.Child", "delete", r#"{"key":"a/part/2"}"#).await;
        assert_eq!(end(&run).await, "error: child `part` did not complete: an operator has deleted the run");
        assert_eq!(child("a/part").status().await.unwrap().status, RunStatus::Cancelled);

        let run = site.start("c", 1).await;
        until(&run, RunStatus::Waiting).await;
        run.client().terminate().await.unwrap();
        assert_eq!(end(&child("c/part")).await, "error: the run was cancelled");
    });
}

#[test]
fn a_run_restarts_with_the_input_of_the_winner() {
    async fn race(flow: &mut Flow, input: u32) -> Result<String, Stop> {
        if input > 0 {
            return Ok(input.to_string());
        }
        let loser = async |flow: &mut Flow| {
            flow.call("slow", ledger(flow).add("slow")).await?;
            flow.restart(&2)
        };
        flow.race(
            "race",
            async |flow| flow.sleep("wait", SECOND).await.and_then(|()| flow.restart(&1)),
            loser,
        )
        .await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(race)).await;
        assert_eq!(end(&site.start("a", 0).await).await, "1");
    });
}

#[test]
fn the_id_of_an_expired_parent_starts_new_children() {
    simulate(async || {
        let parent = || MAIN.server(async |flow, it| flow.child("part", CHILD, &it).await).retention(DAY);
        let child = || CHILD.server(async |flow, it| note(flow, "work").await.map(|()| it.to_string()));
        let site = Site::new(1, 0, move || vec![parent(), child()]).await;
        for input in [1, 2] {
            assert_eq!(end(&site.start("a", input).await).await, input.to_string());
            site.fast_forward(2 * DAY).await;
        }
    });
}

#[test]
fn a_child_replays_with_a_set_in_another_order_but_not_with_a_swapped_tuple() {
    const SET: Workflow<HashSet<u32>, ()> = Workflow::new("test.Set");
    const PAIR: Workflow<(usize, usize), ()> = Workflow::new("test.Pair");
    async fn parent(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let notes = flow.dependency::<Notes>().lock().len();
        flow.child("set", SET, &(0..50).collect()).await?;
        flow.child("pair", PAIR, &(notes, 1 - notes)).await?;
        note(flow, "swaps the pair").await?;
        flow.signal("go").await
    }
    simulate(async || {
        let program =
            || vec![MAIN.server(parent), SET.server(async |_, _| Ok(())), PAIR.server(async |_, _| Ok(()))];
        let site = Site::new(1, 0, program).await;
        let run = site.start("a", 0).await;
        tokio::time::sleep(5 * SECOND).await;
        site.crash().await;
        run.signal("go", &String::new()).await.unwrap();
        let why = until(&run, RunStatus::Blocked).await.detail;
        assert!(why.contains("`pair`"), "{why}");
    });
}

#[test]
#[ignore = "a measurement; `tests/long lookups` runs it"]
fn thousands_of_children_call_one_entity_with_a_distant_database() {
    async fn parent(flow: &mut Flow, count: u32) -> Result<String, Stop> {
        let children =
            flow.each("each", 0..count, async |flow, number| flow.child("part", CHILD, &number).await);
        Ok(children.await?.len().to_string())
    }
    async fn child(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        Ok(flow.call("add", ledger(flow).add("x")).await?.to_string())
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(parent), CHILD.server(child)]).await;
        site.store.set_latency(SECOND / 100);
        let run = site.start("a", 2000).await;
        let started = tokio::time::Instant::now();
        assert_eq!(end(&run).await, "2000");
        println!("2,000 children: {:?}", started.elapsed());
        // One round trip for each call would take 40 s, and outlast the calls' timeouts.
        assert!(started.elapsed() < 10 * SECOND);
        assert_eq!(site.lines("a").await.len(), 2000);
    });
}

#[test]
fn a_limit_starts_branches_in_order_and_none_after_an_error() {
    async fn branch(flow: &mut Flow, item: u32) -> Result<(), Stop> {
        note(flow, &format!("+{item}")).await?;
        flow.sleep("work", [5_u32, 2, 2, 3, 1, 1][item as usize] * SECOND).await?;
        if item == 4 { Err("no stock".into()) } else { note(flow, &format!("-{item}")).await }
    }
    fn limited(limit: usize) -> WorkflowServer {
        MAIN.server(async move |flow, count| {
            flow.each("items", 0..count, branch).limit(limit).await?;
            Ok(String::new())
        })
    }
    simulate(async || {
        let site = Site::of(|| limited(2)).await;
        let run = site.start("a", 6).await;
        until(&run, RunStatus::Waiting).await;
        site.deploy(|| limited(9)).await;
        assert_eq!(end(&run).await, "error: no stock");
        assert_eq!(site.notes.lock().join(" "), "+0 +1 -1 +2 -2 +3 -0 +4");
    });
}

#[test]
fn a_failed_fork_is_compensated_even_if_the_run_completes() {
    async fn reserve(flow: &mut Flow, item: u32) -> Result<(), Stop> {
        if item == 1 {
            flow.sleep("search", SECOND).await?;
            return Err("no room".into());
        }
        flow.call("reserve", ledger(flow).add("reserve")).await?;
        flow.undo("release", ledger(flow).add("release"));
        Ok(())
    }
    async fn trip(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.undo("earlier", ledger(flow).add("earlier"));
        let stop = flow.each("parts", 0..2_u32, reserve).await.unwrap_err();
        flow.call("apologize", ledger(flow).add("apologize")).await?;
        Ok(stop.message().to_owned())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(trip)).await;
        assert_eq!(end(&site.start("a", 0).await).await, "no room");
        assert_eq!(site.lines("a").await, ["reserve", "release", "apologize"]);
    });
}

#[test]
fn a_fork_that_fills_the_journal_advises_children() {
    async fn mail(flow: &mut Flow, count: u32) -> Result<String, Stop> {
        flow.each("customers", 0..count, async |flow, _| note(flow, "mail").await).await?;
        Ok(String::new())
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(mail).journal_max(5, 1000)).await;
        blocked(&site.start("a", 9).await, "pass their items to children in batches").await;
    });
}
