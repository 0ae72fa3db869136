//! Tests of live measurement, sampling and taps.

use std::time::Duration;

use tokio::time::{Instant, advance};

use super::*;
use crate::telemetry::{names::Status, trace::Trace};

fn watch() -> (Arc<Watch>, Tasks) {
    (Arc::new(Watch::new("here")), Tasks::default())
}

/// Makes `calls` calls, spread evenly over one second.
async fn call_for_one_second(watch: &Arc<Watch>, calls: u32) {
    for _ in 0..calls {
        let target = CalledMethod { service: "s", method: "m", guest: None };
        let called = watch.call(target, &|| Trace::Undecided, &|| tap_payload(&1));
        if let Some(called) = called {
            called.set_target("there");
            called.end(Status::Ok, None);
        }
        advance(Duration::from_secs(1) / calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_call_is_measured_up_to_a_thousand_per_second() {
    let (watch, tasks) = watch();
    watch.extend_measurement(&tasks);
    call_for_one_second(&watch, 900).await;
    let flows = watch.read().flows;
    assert_eq!((flows.len(), flows[0].calls, flows[0].in_flight), (1, 900, 0));
}

#[tokio::test(start_paused = true)]
async fn higher_call_rates_are_sampled() {
    let (watch, tasks) = watch();
    watch.extend_measurement(&tasks);
    for _ in 0..4 {
        call_for_one_second(&watch, 50_000).await;
        watch.extend_measurement(&tasks);
    }
    let calls = watch.read().flows[0].calls;
    // One in 32 of 200,000 calls is sampled, so 5% is six standard deviations.
    assert!((190_000..=210_000).contains(&calls), "{calls}");
    // Run two quiet seconds. A call in the first second may still be sampled with a high weight, which keeps
    // the old rate estimate.
    for _ in 0..2 {
        call_for_one_second(&watch, 5).await;
        watch.extend_measurement(&tasks);
    }
    let before = watch.read().flows[0].calls;
    call_for_one_second(&watch, 100).await;
    assert_eq!(watch.read().flows[0].calls - before, 100, "every call is measured again");
}

#[tokio::test(start_paused = true)]
async fn sampling_covers_every_part_of_a_periodic_load() {
    let (watch, tasks) = watch();
    watch.extend_measurement(&tasks);
    for call in 0..256_000_u32 {
        let service = if call % 16 == 0 { "rare" } else { "usual" };
        let target = CalledMethod { service, method: "m", guest: None };
        if let Some(called) = watch.call(target, &|| Trace::Undecided, &|| tap_payload(&1)) {
            called.end(Status::Ok, None);
        }
        advance(Duration::from_micros(20)).await;
    }
    let rare = watch.read().flows.into_iter().find(|flow| flow.service == "rare").unwrap().calls;
    // On average, 500 of the 16,000 calls to `rare` are sampled.
    assert!((11_000..=21_000).contains(&rare), "{rare}");
}

#[tokio::test(start_paused = true)]
async fn measurement_stops_without_a_watcher() {
    let (watch, tasks) = watch();
    call_for_one_second(&watch, 10).await;
    assert!(!watch.is_open() && watch.read().flows.is_empty());
    watch.extend_measurement(&tasks);
    let since = watch.read().since_us;
    call_for_one_second(&watch, 10).await;
    tokio::time::sleep(LEASE + Duration::from_millis(1)).await;
    assert!(!watch.is_open() && watch.read().flows.is_empty());
    watch.extend_measurement(&tasks);
    assert!(watch.read().since_us > since, "a new measurement has a new start time");
}

#[tokio::test(start_paused = true)]
async fn flows_beyond_the_limit_are_merged_into_one() {
    let (watch, tasks) = watch();
    watch.extend_measurement(&tasks);
    for method in 0..1030 {
        let target = CalledMethod { service: "s", method: &method.to_string(), guest: None };
        let called = watch.call(target, &|| Trace::Undecided, &|| tap_payload(&1)).unwrap();
        called.end(Status::Failed(crate::Reason::Refused), None);
        advance(Duration::from_millis(2)).await;
    }
    let flows = watch.read().flows;
    let overflow = flows.iter().find(|flow| flow.service.is_empty()).unwrap();
    assert_eq!((flows.len(), overflow.calls, overflow.failed["refused"]), (1025, 6, 6));
}

#[test]
fn arguments_are_shown_up_to_a_size() {
    #[derive(serde::Serialize)]
    struct Arguments<'a> {
        text: &'a str,
    }
    assert_eq!(tap_payload(&Arguments { text: "hello" }).unwrap(), serde_json::json!({"text": "hello"}));
    let large = tap_payload(&Arguments { text: &"x".repeat(4096) });
    assert_eq!(large.unwrap_err(), "they are more than 2048 bytes of JSON");
    let unserializable = tap_payload(&std::collections::BTreeMap::from([((1, 2), 3)]));
    assert!(unserializable.unwrap_err().starts_with("they cannot be serialized as JSON"));
}

async fn query_tap(watch: &Arc<Watch>, tasks: &Tasks, after: u64) -> Tap {
    let query = TapQuery { service: "s".to_owned(), after, max: 500, wait_ms: 100, ..TapQuery::default() };
    watch.tap(&query, tasks).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_tap_reports_missed_calls() {
    let (watch, tasks) = watch();
    let began = Instant::now();
    assert_eq!(query_tap(&watch, &tasks, 0).await, Tap::default());
    assert_eq!(began.elapsed(), Duration::from_millis(100), "the query waits for its full timeout");
    call_for_one_second(&watch, 20).await;
    let first = query_tap(&watch, &tasks, 0).await;
    assert_eq!((first.calls.len(), first.missed, first.next), (20, 0, 20));
    assert_eq!(first.calls[19].node, "there");
    call_for_one_second(&watch, 500).await;
    let second = query_tap(&watch, &tasks, first.next).await;
    assert_eq!((second.calls.len() as u64 + second.missed, second.next), (500, 520));
    // The calls fall into one of the tap's one-second windows, or span two.
    assert!((200..=400).contains(&second.calls.len()), "{}", second.calls.len());
    assert!(watch.read().flows.is_empty(), "a tap does not measure");
    tokio::time::sleep(LEASE + Duration::from_millis(1)).await;
    query_tap(&watch, &tasks, second.next).await;
    call_for_one_second(&watch, 5).await;
    let restarted = query_tap(&watch, &tasks, second.next).await;
    assert_eq!(
        (restarted.calls.len(), restarted.missed, restarted.next),
        (5, 0, 5),
        "an expired tap restarts its sequence numbers"
    );
}

#[tokio::test(start_paused = true)]
async fn a_tap_of_failed_calls_finds_one_among_thousands() {
    let (watch, tasks) = watch();
    let query = TapQuery { max: 500, only_failed: true, payload: true, ..TapQuery::default() };
    watch.tap(&query, &tasks).await.unwrap();
    for at in 0..2000 {
        let target = CalledMethod { service: "s", method: "m", guest: None };
        let called = watch.call(target, &|| Trace::Undecided, &|| tap_payload(&1)).unwrap();
        called.end(if at == 1500 { Status::ServiceError } else { Status::Ok }, None);
    }
    let tap = watch.tap(&query, &tasks).await.unwrap();
    assert_eq!((tap.calls.len(), &*tap.calls[0].status, tap.next), (1, "service_error", 1));
    assert!(tap.calls[0].payload_missing.is_some(), "the arguments of every call were serialized");
}

#[tokio::test(start_paused = true)]
async fn the_number_of_tapped_services_is_limited() {
    let (watch, tasks) = watch();
    let tap = async |service: usize| {
        let service = service.to_string();
        watch.tap(&TapQuery { service, max: 1, ..TapQuery::default() }, &tasks).await
    };
    for service in 0..8 {
        tap(service).await.unwrap();
    }
    assert_eq!(tap(8).await.unwrap_err().reason(), crate::Reason::Overloaded);
    tokio::time::sleep(LEASE).await;
    tap(8).await.unwrap();
}
