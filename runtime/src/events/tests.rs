//! Tests of event formats and of the event log.

use std::time::Duration;

use futures_util::FutureExt;
use serde_json::json;

use std::sync::Arc;

use super::{event_log::EventPage, *};
use crate::time::WallClock;

fn left(peer: &str) -> MeshEvent {
    MeshEvent::Left { peer: peer.to_owned() }
}

fn peers(page: &EventPage) -> Vec<String> {
    page.events.iter().map(|record| record.event.peer().unwrap_or_default().to_owned()).collect()
}

#[test]
fn an_event_is_flat_json_and_displays_as_a_sentence() {
    let event =
        MeshEvent::SessionDown { peer: "attic".to_owned(), why: "the peer stopped responding".to_owned() };
    // `Happened` is an event record. `left_out` counts the events that rate limiting dropped before it.
    let record =
        Happened { seq: 7, unix_ms: 5, node: "cellar".to_owned(), left_out: 0, internal: false, event };
    let value = serde_json::to_value(&record).unwrap();
    assert_eq!(
        value,
        json!({"seq": 7, "unix_ms": 5, "node": "cellar", "event": "session_down", "peer": "attic",
            "why": "the peer stopped responding"})
    );
    assert_eq!(record.event.to_string(), "session with attic down: the peer stopped responding");
    assert_eq!(serde_json::from_value::<Happened>(value).unwrap(), record);
}

#[test]
fn an_event_of_a_newer_version_decodes_as_unknown() {
    let newer = json!({"seq": 8, "unix_ms": 5, "node": "cellar", "event": "moved", "to": "attic"});
    let record: Happened = serde_json::from_value(newer).unwrap();
    assert_eq!((record.seq, record.event.kind()), (8, "unknown"));
}

#[test]
fn strings_from_peers_are_truncated() {
    let truncated = why("ä".repeat(1000));
    assert_eq!(truncated.len(), WHY_BYTES_MAX);
}

#[tokio::test(start_paused = true)]
async fn the_newest_events_are_retained_and_missed_events_are_counted() {
    let log = EventLog::new("cellar", WallClock::default(), 3);
    assert_eq!(log.after(0, 9).events, []);
    (0..3000).for_each(|number| log.emit(left(&number.to_string())));
    let page = log.after(0, 2);
    assert_eq!((peers(&page), page.missed), (vec!["1976".to_owned(), "1977".to_owned()], 0));
    let first = page.events[0].seq;
    assert_eq!(first, 3000 + 1977);
    // Resume at three positions: after the 100th event, after the second newest event, and at a sequence
    // number from another incarnation.
    let page = log.after(3000 + 100, 1);
    assert_eq!((peers(&page), page.missed), (vec!["1976".to_owned()], 1876));
    let page = log.after(3000 + 2999, 10);
    assert_eq!((peers(&page), page.missed), (vec!["2999".to_owned()], 0));
    assert!(log.after(3000 + 3000, 10).events.is_empty());
    for foreign_seq in [2999, 99_999] {
        assert_eq!(log.after(foreign_seq, 1).events[0].seq, first);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_reader_wakes_for_the_next_event_and_on_close() {
    let log = Arc::new(EventLog::default());
    let wait_max = Duration::from_secs(1);
    assert!(log.after_or_wait(0, 9, wait_max).await.events.is_empty());
    let (page, ()) = tokio::join!(log.after_or_wait(0, 9, wait_max), async { log.emit(left("a")) });
    assert_eq!(peers(&page), ["a"]);
    let mut events = log.events();
    assert_eq!(events.next().await.unwrap().event, left("a"));
    assert!(events.next().now_or_never().is_none());
    (0..1100).for_each(|_| log.emit(left("b")));
    let mut read = 0;
    log.end();
    while events.next().await.is_some() {
        read += 1;
    }
    assert_eq!((read, events.missed()), (1024, 76));
}
