//! Changed and faulty code, versions, replay tests, and the limits of a journal.

use std::{env, fs, future::ready};

use qmesh_workflows::{Flow, RunStatus, Stop, WorkflowServer, testing::replay};
use tokio::time::{sleep, timeout};

use crate::{
    faults::place,
    fixture::{MAIN, Notes, SECOND, Site, blocked, end, ledger, note, simulate, until},
    order,
};

const ORIGINAL: &str = "a b call:1 number fork wait z";

/// A function with one operation for each word.
fn program(words: &'static str) -> WorkflowServer {
    MAIN.server(async move |flow, _| {
        for word in words.split(' ') {
            match word {
                "wait" => flow.signal("go").await?,
                "call:1" | "call:2" => drop(flow.call("add", ledger(flow).add(word)).await),
                "number" => drop(flow.step("value", |_| ready(Ok::<_, Stop>(1))).await),
                "text" => drop(flow.step("value", |_| ready(Ok::<_, Stop>(String::new()))).await),
                "fork" | "wider" | "longer" => {
                    let all = flow.all("fork", 0..2 + u8::from(word == "wider"), async |flow, _| {
                        note(flow, "x").await?;
                        if word == "longer" { note(flow, "y").await } else { Ok(()) }
                    });
                    all.await?;
                }
                "guarded" if flow.version() < 2 => {}
                "panic" => panic!("a defect"),
                "foreign" => sleep(SECOND).await,
                "dropped" => drop(timeout(SECOND, flow.signal::<()>("go")).await),
                step => note(flow, step).await?,
            }
        }
        Ok("done".to_owned())
    })
    .dependency(Notes::default())
}

#[test]
fn changed_code_blocks_without_effects_until_it_is_rolled_back() {
    simulate(async || {
        let site = Site::of(|| program(ORIGINAL)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        let exported = site.admin("workflow.test.Main", "export", r#"{"id":"a"}"#).await;
        for (words, message) in [
            ("a new b", "the code has step `new` where the journal has step `b`"),
            ("b a", "the code has step `b` where the journal has step `a`"),
            ("a", "the code ends where the journal has step `b`"),
            ("a b call:2", "call `add` has other arguments"),
            ("a b call:1 text", "the recorded result of step `value` does not fit"),
            ("a b call:1 number wider", "all `fork` has other arguments"),
            ("a b call:1 number longer", "the code has step `y` where the journal ends"),
            ("a b call:1 number fork z", "where the journal has signal `go`"),
            ("a panic", "panicked after step `a`: a defect"),
            ("a foreign", "awaits a future that is no operation, after step `a`"),
        ] {
            let error = replay(program(words), &exported).await.unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
            site.deploy(move || program(words)).await;
            run.client().retry().await.unwrap();
            blocked(&run, message).await;
        }
        assert!(site.admin("workflow.test.Main", "findings", "{}").await.contains("1 blocked run;"));
        run.signal("go", &()).await.unwrap();
        assert_eq!(replay(program(ORIGINAL), &exported).await.unwrap(), 1);
        site.deploy(|| program(ORIGINAL)).await;
        sleep(30 * SECOND).await;
        assert_eq!(site.notes.lock().concat(), "abxxz");
        assert_eq!(site.lines("a").await, ["call:1"]);
    });
}

#[test]
fn runs_keep_their_version_and_newer_ones_wait_for_their_program() {
    simulate(async || {
        let (first, second) = (|| program("wait"), || program("guarded wait").version(2));
        let site = Site::of(first).await;
        let old = site.start("old", 0).await;
        site.deploy(second).await;
        let new = site.start("new", 0).await;
        old.signal("go", &()).await.unwrap();
        assert_eq!(end(&old).await, "done");
        site.deploy(first).await;
        new.signal("go", &()).await.unwrap();
        blocked(&new, "the run has version 2").await;
        site.deploy(second).await;
        assert_eq!(end(&new).await, "done");
        assert_eq!(*site.notes.lock(), ["guarded"]);
    });
}

#[test]
fn a_dropped_operation_or_a_step_that_panics_waits_for_an_operator() {
    async fn panics_once(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let notes = flow.dependency::<Notes>();
        let step = flow.step("send", async |_| {
            notes.lock().push(String::new());
            assert!(notes.lock().len() > 1, "a defect");
            Ok::<_, Stop>("sent".to_owned())
        });
        step.await
    }
    simulate(async || {
        let site = Site::of(|| program("dropped z")).await;
        blocked(&site.start("a", 0).await, "signal `go`: the function dropped it").await;
        site.deploy(|| MAIN.server(panics_once)).await;
        let run = site.start("b", 0).await;
        sleep(30 * SECOND).await;
        blocked(&run, "step `send`: it panicked (a defect)").await;
        run.client().retry().await.unwrap();
        assert_eq!(end(&run).await, "sent");
    });
}

#[test]
fn a_full_journal_continues_after_a_restart_or_under_a_higher_limit() {
    fn counter(restarts: bool) -> WorkflowServer {
        MAIN.server(async move |flow, first| {
            for number in first..100 {
                if restarts && flow.is_long() {
                    return flow.restart(&number);
                }
                note(flow, &number.to_string()).await?;
            }
            flow.signal("early").await
        })
    }
    for (operations, bytes, restarts) in [(20, 1000, true), (1000, 50, true), (20, 1000, false)] {
        simulate(async || {
            let site = Site::of(move || counter(false).journal_max(operations, bytes)).await;
            let run = site.start("a", 0).await;
            run.signal("early", &"kept".to_owned()).await.unwrap();
            blocked(&run, "the journal is full").await;
            site.deploy(
                move || if restarts { counter(true).journal_max(operations, bytes) } else { counter(false) },
            )
            .await;
            assert_eq!(end(&run).await, "kept");
            assert_eq!(*site.notes.lock(), Vec::from_iter((0..100).map(|it| it.to_string())));
            assert_eq!(run.status().await.unwrap().restarts > 0, restarts);
        });
    }
}

#[test]
fn journals_of_format_1_replay_and_damaged_ones_are_refused() {
    simulate(async || {
        let (sample, server) =
            (include_str!("journal-1.jsonl"), || order::servers().remove(0).dependency(Notes::default()));
        assert_eq!(replay(server(), &format!("\u{feff}{}", sample.replace('\n', "\r\n"))).await.unwrap(), 2);
        for damaged in ["", &sample[..99], &sample.replace("entry/0000000001", "entry/0000000099")] {
            assert!(replay(server(), damaged).await.unwrap_err().to_string().contains("invalid"));
        }
    });
}

#[test]
#[ignore = "makes a fixture in the file QMESH_WRITE_JOURNAL, and checks nothing"]
fn write_a_sample_of_the_present_format() {
    simulate(async || {
        let site = Site::new(1, 0, order::servers).await;
        place(&site, "a", order::FAILS).await;
        let waiting = site.start("b", order::COMPLETES).await;
        waiting.signal("other", &7).await.unwrap();
        until(&waiting, RunStatus::Waiting).await;
        let export = async |id| site.admin("workflow.test.Main", "export", id).await + "\n";
        let sample = export(r#"{"id":"a"}"#).await + &export(r#"{"id":"b"}"#).await;
        fs::write(env::var("QMESH_WRITE_JOURNAL").unwrap(), sample).unwrap();
    });
}
