//! Stored runs of each format. Version 0.1.3 has written `journal-1.jsonl`.

use std::{collections::BTreeSet, env, fs, future::ready, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::FutureExt as _;
use qmesh::Codec;
use qmesh_workflows::{Flow, RunStatus, Stop, testing::replay};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::sleep;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed};

use crate::{
    faults::place,
    fixture::{CHILD, MAIN, Notes, SECOND, Site, effect, end, ledger, refused, simulate, until},
    order,
};

const FORMAT_1: &str = include_str!("journal-1.jsonl");
const FORMAT_2: &str = include_str!("journal-2.jsonl");

#[test]
fn journals_of_each_format_replay_and_damaged_ones_are_refused() {
    simulate(async || {
        let server = || order::servers().remove(0).dependency(Notes::default());
        for sample in [FORMAT_1, FORMAT_2] {
            assert_eq!(
                replay(server(), &format!("\u{feff}{}", sample.replace('\n', "\r\n"))).await.unwrap(),
                2
            );
            for damaged in ["", &sample[..99], &sample.replace("entry/0000000001", "entry/0000000099")] {
                assert!(replay(server(), damaged).await.unwrap_err().to_string().contains("invalid"));
            }
        }
    });
}

#[test]
fn a_run_of_format_1_resumes_with_the_ids_that_it_had() {
    // The whole journal, and the one before its step `charge`.
    for (entries, keys) in [(10, &[][..]), (3, &["18bcfe56a3b9fb4ed834d0bcc4d-0-3"][..])] {
        simulate(async || {
            let site = Site::new(1, 0, order::servers).await;
            site.restore(backup_of_the_waiting_run(entries)).await;
            let run = MAIN.run(site.caller(), "b");
            run.signal("approved", &"ada".to_owned()).await.unwrap();
            assert!(end(&run).await.starts_with("1 ada parcel"));
            let used = BTreeSet::from_iter(site.notes.lock().clone());
            assert_eq!(Vec::from_iter(used), keys);
            assert!(site.export("b").await.starts_with(r#"{"format":1,"#), "it keeps its format");
        });
    }
}

#[test]
fn a_failed_step_of_format_1_keeps_its_id_when_its_run_is_resumed() {
    /// The beginning of `order`. Its step fails twice.
    async fn times_out(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        let notes = flow.dependency::<Notes>();
        flow.now("ordered").await;
        flow.call("reserve", ledger(flow).add("reserve")).await?;
        let charge = flow.step("charge", |attempt| {
            notes.lock().push(attempt.id);
            ready(if notes.lock().len() < 3 { Err("no response") } else { Ok("done".to_owned()) })
        });
        charge.attempts(1).await
    }
    simulate(async || {
        let site = Site::of(|| MAIN.server(times_out)).await;
        site.restore(backup_of_the_waiting_run(2)).await;
        let run = MAIN.run(site.caller(), "b");
        for _ in 0..2 {
            assert_eq!(end(&run).await, "error: no response");
            refused(run.resume(Some("reserve")).await, "step `charge` (number 2) would get another id");
            run.resume(None).await.unwrap();
        }
        assert_eq!(end(&run).await, "done");
        assert_eq!(*site.notes.lock(), ["18bcfe56a3b9fb4ed834d0bcc4d-0-2"; 3]);
    });
}

#[test]
fn the_steps_and_children_of_format_1_keep_their_ids_when_a_resumption_renumbers_them() {
    async fn fork(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.now("ordered").await;
        flow.call("reserve", ledger(flow).add("reserve")).await?;
        let rejected = async |flow: &mut Flow| {
            // This step precedes `charge` in the journal, and fails while that runs.
            let notes = flow.dependency::<Notes>();
            let step = flow.step("check", |_| {
                let is_first = notes.lock().is_empty();
                sleep(3 * SECOND).map(move |()| if is_first { Err(Stop::permanent("down")) } else { Ok(()) })
            });
            step.await
        };
        let charge = async |flow: &mut Flow| {
            flow.sleep("later", 3 * SECOND / 2).await?;
            let notes = flow.dependency::<Notes>();
            let step = flow.step("charge", |attempt| {
                let is_repeat = notes.lock().iter().any(|note| note.starts_with("charge"));
                notes.lock().push(format!("charge: {attempt}"));
                sleep(5 * SECOND).map(move |()| if is_repeat { Ok(()) } else { Err("no response") })
            });
            step.await
        };
        let child = async |flow: &mut Flow| flow.child("ship", CHILD, &0).await;
        let others = async |flow: &mut Flow| flow.join("others", charge, child).await;
        flow.join("all", rejected, others).await.map(|_| "done".to_owned())
    }
    async fn ship(flow: &mut Flow, _: u32) -> Result<String, Stop> {
        flow.call("ship", ledger(flow).add("ship")).await?;
        flow.sleep("transit", 5 * SECOND).await.map(|()| String::new())
    }
    simulate(async || {
        let site = Site::new(1, 0, || vec![MAIN.server(fork), CHILD.server(ship)]).await;
        site.restore(backup_of_the_waiting_run(2)).await;
        let run = MAIN.run(site.caller(), "b");
        assert_eq!(end(&run).await, "error: down");
        run.resume(None).await.unwrap();
        assert_eq!(end(&run).await, "done");
        assert_eq!(site.lines("b").await, ["ship"]);
        assert_eq!(site.keys()["charge"].len(), 1);
    });
}

#[test]
fn a_half_finished_fork_of_all_continues_under_each() {
    for format in [1, 2] {
        simulate(async || {
            let site = Site::of(|| MAIN.server(mail_with_all)).await;
            if format == 1 {
                site.restore(backup_of_the_waiting_run(2)).await;
            } else {
                site.start("b", 0).await;
            }
            let run = MAIN.run(site.caller(), "b");
            until(&run, RunStatus::Running).await;
            site.wait_for_notes(2).await;
            sleep(SECOND).await;
            assert!(site.export("b").await.starts_with(&format!(r#"{{"format":{format},"#)));

            site.deploy(|| MAIN.server(mail_with_each)).await;
            assert_eq!(end(&run).await, "02");
            let notes = site.notes.lock().clone();
            let mut effects = Vec::from_iter(notes.iter().map(|note| note.split_once(": ").unwrap().0));
            effects.sort_unstable();
            assert_eq!(effects, ["0", "2", "2", "report"], "only the open step is repeated");
            assert!(site.keys().values().all(|keys| keys.len() == 1), "{notes:?}");
        });
    }
}

#[test]
fn a_restored_fork_of_all_gives_later_steps_the_same_keys_under_each() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(mail_with_all)).await;
        let run = site.start("b", 0).await;
        sleep(SECOND).await;
        let backup = site.back_up().await;
        assert_eq!(end(&run).await, "02");

        site.deploy(|| MAIN.server(mail_with_each)).await;
        site.restore(backup).await;
        assert_eq!(end(&run).await, "02");
        let notes = site.notes.lock().clone();
        assert_eq!(notes.iter().filter(|note| note.starts_with("report")).count(), 2, "{notes:?}");
        assert!(site.keys().values().all(|keys| keys.len() == 1), "{notes:?}");
    });
}

/// `Flow::all` of 0.1.3 and 0.1.4 has stored two items exactly as `join` stores its branches.
async fn mail_with_all(flow: &mut Flow, _: u32) -> Result<String, Stop> {
    flow.now("ordered").await;
    flow.call("reserve", ledger(flow).add("reserve")).await?;
    let fast = async |flow: &mut Flow| mail(flow, 0).await;
    let slow = async |flow: &mut Flow| mail(flow, 2).await;
    let (first, second) = flow.join("mail", fast, slow).await?;
    effect(flow, "report", Duration::ZERO).await?;
    Ok(format!("{first}{second}"))
}

async fn mail_with_each(flow: &mut Flow, _: u32) -> Result<String, Stop> {
    flow.now("ordered").await;
    flow.call("reserve", ledger(flow).add("reserve")).await?;
    let sent = flow.each("mail", [0_u32, 2], mail).await?;
    effect(flow, "report", Duration::ZERO).await?;
    Ok(sent.concat())
}

async fn mail(flow: &mut Flow, seconds: u32) -> Result<String, Stop> {
    effect(flow, &seconds.to_string(), seconds * SECOND).await?;
    Ok(seconds.to_string())
}

/// The run `b` of format 1 with its first entries, as `qmesh state export` writes it.
fn backup_of_the_waiting_run(entries: usize) -> Vec<Bytes> {
    let mut exported: Value = serde_json::from_str(FORMAT_1.lines().nth(1).unwrap()).unwrap();
    exported["run"]["entries"] = entries.into();
    let record = record_of(&json!({"run": exported["run"]}));
    let mut lines = vec![json!({"entity": {"key": "b", "due": null, "data": BASE64.encode(&record)}})];
    for (id, row) in exported["rows"].as_object().unwrap() {
        if id.strip_prefix("entry/").is_some_and(|number| number.parse::<usize>().unwrap() >= entries) {
            continue;
        }
        let content = BASE64.decode(row.as_str().unwrap().as_bytes()).unwrap();
        let row_checksum = xxh3_64_with_seed(&content, xxh3_64(id.as_bytes())).to_le_bytes();
        let data = BASE64.encode(&[&row_checksum[..], &content[..]].concat());
        lines.push(json!({"row": {"key": "b", "id": id, "data": data}}));
    }
    backup_of(lines)
}

/// A backup of the main workflow with these entities, rows and replies.
pub(crate) fn backup_of(mut lines: Vec<Value>) -> Vec<Bytes> {
    let mut checksum = Xxh3Default::new();
    for (kind, line) in lines.iter().flat_map(|line| line.as_object().unwrap()) {
        let text = |field: &str| line[field].as_str().unwrap_or_default().as_bytes();
        let time = line["due"].as_u64().or_else(|| line["expires"].as_u64());
        let time = time.unwrap_or(if kind == "row" { u64::MAX } else { 0 });
        for part in [text("key"), text("id"), &time.to_le_bytes(), &BASE64.decode(text("data")).unwrap()] {
            checksum.update(&(part.len() as u64).to_le_bytes());
            checksum.update(part);
        }
    }
    let entities = lines.iter().filter(|line| line["entity"].is_object()).count();
    lines.insert(0, json!({"backup": {"format": 1, "service": MAIN.name()}}));
    lines.push(json!({"end": {"entities": entities, "checksum": format!("{:016x}", checksum.digest())}}));
    lines.iter().map(|line| line.to_string().into()).collect()
}

/// The stored form of an entity with this state.
fn record_of(state: &Value) -> Vec<u8> {
    #[derive(Serialize)]
    struct Record {
        version: u32,
        state: Bytes,
    }
    let record = Record { version: 1, state: Bytes::from(Codec::Exact.encode(state).unwrap()) };
    let body = Codec::MessagePack.encode(&record).unwrap();
    [&[1_u8][..], &xxh3_64(&body).to_le_bytes()[..], &body[..]].concat()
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
        let sample = format!("{}\n{}\n", site.export("a").await, site.export("b").await);
        fs::write(env::var("QMESH_WRITE_JOURNAL").unwrap(), sample).unwrap();
    });
}
