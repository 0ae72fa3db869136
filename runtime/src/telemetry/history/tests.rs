//! Tests of the precision and the memory of a history.

use tokio::{runtime::Builder, time::advance};

use super::*;
use crate::{
    events::MeshEvent,
    report::{Latency, history::HistoryRequest},
};

const SLOT: Duration = Duration::from_millis(SLOT_MS);

fn read(history: &History, service: &str) -> NodeHistory {
    let request =
        HistoryRequest { service: Some(service.to_owned()), step: SLOT, ..HistoryRequest::default() };
    let query = HistoryQuery::new(&request, 1_000 * SLOT_MS + history.now_ms());
    history.update(Vec::new(), &EventLog::default(), 0);
    history.read(
        &query,
        ServiceFacts { is_internal: &|_| false, shows_keys: &|_| true, shows_queues: &|_| true },
    )
}

#[tokio::test(start_paused = true)]
async fn a_million_calls_are_counted_exactly_and_few_are_sampled() {
    let history = History::new(0);
    let series = history.series(Side::Called, MethodName { service: "s", method: "m" });
    advance(Duration::from_secs(1)).await;
    let mut samples = 0;
    for call in 0..1_000_000 {
        if !series.skips() {
            samples += 1;
            // A periodic load, in which every 16th call is slow.
            drop(series.sample(Instant::now() - Duration::from_millis(if call % 16 == 0 { 800 } else { 1 })));
        }
    }
    let counts = read(&history, "s").calls[0].steps[0];
    assert!((1500..2500).contains(&samples), "{samples}");
    assert_eq!(counts.calls, 1_000_000);
    assert_eq!(
        [counts.p50_us, counts.p99_us],
        [1000, 800_000].map(|us| Latency::upper_us(Latency::bucket(us)))
    );
}

#[tokio::test(start_paused = true)]
async fn a_busy_key_is_found_among_a_million_others() {
    let history = History::new(0);
    let sketch = history.key_sketch("s").unwrap();
    for call in 0..1_000_000 {
        if !sketch.skips() {
            sketch.sample(&if call % 10 == 0 { "busy".to_owned() } else { call.to_string() }, Duration::ZERO);
        }
    }
    let busiest = read(&history, "s").keys.into_iter().max_by_key(|key| key.calls).unwrap();
    assert_eq!(busiest.key.as_deref(), Some("busy"));
    assert!((70_000..130_000).contains(&busiest.calls), "{busiest:?}");
}

#[tokio::test(start_paused = true)]
async fn points_expire_after_an_hour_and_an_idle_node_wakes_once_per_slot() {
    let history = History::new(0);
    assert!(history.next_update() < SLOT, "a source may be added during the start");
    advance(SLOT).await;
    history.update(Vec::new(), &EventLog::default(), 0);
    history.series(Side::Served, MethodName { service: "s", method: "m" }).add_calls(1);
    assert!(history.next_update() < SLOT);
    for _ in 1..SLOTS {
        advance(SLOT).await;
        assert_eq!(read(&history, "s").calls.len(), 1);
    }
    advance(SLOT).await;
    assert_eq!(read(&history, "s").calls, []);
    assert_eq!(history.next_update(), SLOT);
    assert!(history.known_series(Side::Served, MethodName { service: "s", method: "m" }).is_none());
}

fn name(number: u32) -> String {
    format!("{number:<2000}")
}

/// Exceeds every limit of the history for more than an hour. The `events` happen at its end.
async fn flood(history: &History, events: &EventLog) {
    let series =
        |number| history.series(Side::Called, MethodName { service: &name(number), method: &name(number) });
    let all: Vec<_> = (0..500).map(series).collect();
    let sketches: Vec<_> = (0..100).filter_map(|number| history.key_sketch(&name(number))).collect();
    let call_keys = |keys: std::ops::Range<u32>| {
        for key in keys.map(name) {
            sketches.iter().for_each(|sketch| sketch.sample(&key, SLOT));
        }
    };
    let backlog = |number| Backlog { service: name(number), queue: name(number), depth: 1, oldest: SLOT };
    for slot in 0..SLOTS + 10 {
        all.iter().for_each(|series| series.add_calls(1));
        if slot % 20 == 0 {
            call_keys(slot..slot + 2);
        }
        advance(SLOT).await;
        history.update((0..70).map(backlog).collect(), &EventLog::default(), 0);
    }
    history.update(Vec::new(), events, 0);
    call_keys(0..40);
    for bucket in 0..200 {
        let since = Instant::now() - Duration::from_micros(Latency::upper_us(bucket));
        all.iter().for_each(|series| drop(series.sample(since)));
    }
}

#[test]
fn a_flood_of_long_names_takes_less_than_six_mebibytes() {
    /// The allocator's header and rounding, for each allocation.
    const OVERHEAD_BYTES: i64 = 24;
    /// The services of dead nodes and the versions of rollouts, which need a directory and are not in the flood.
    const DIRECTORY_BYTES: i64 = 128 * 1024;

    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _context = runtime.enter();
    let history = History::new(0);
    let events = EventLog::default();
    for number in 0..300 {
        events.emit(MeshEvent::ServiceStopped { service: name(number), why: name(number) });
    }
    let allocated = allocation_counter::measure(|| runtime.block_on(flood(&history, &events)));
    let bytes = allocated.bytes_current + allocated.count_current * OVERHEAD_BYTES + DIRECTORY_BYTES;
    assert!((5 << 20..6 << 20).contains(&bytes), "{bytes}: {allocated:?}");
}
