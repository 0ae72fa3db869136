//! Tests of the folding of a trace into calls.

use serde_json::json;

use super::*;

/// Builds the spans of a trace. Each span starts 10 µs after its parent.
#[derive(Default)]
struct Spans(Vec<SpanInfo>);

impl Spans {
    fn add(&mut self, parent: Option<usize>, (kind, name): (&str, &str), more: &Value) -> usize {
        let unix_us = parent.map_or(0, |parent| self.0[parent].unix_us + 10);
        let mut span = json!({
            "trace": "0", "span": self.0.len().to_string(), "parent": parent.map(|it| it.to_string()),
            "node": "a", "name": name, "kind": kind, "unix_us": unix_us, "duration_us": 0, "status": "",
        });
        span.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        self.0.push(serde_json::from_value(span).unwrap());
        self.0.len() - 1
    }

    /// Adds the five spans of a call, and returns its handler.
    fn call(&mut self, parent: Option<usize>, name: &str, duration_us: u64, served: &Value) -> usize {
        let mut both = json!({ "duration_us": duration_us, "status": served["status"] });
        let call = self.add(parent, ("client", name), &both);
        both["attributes"] = json!({ "qmesh.attempt": 1, "qmesh.peer": "a" });
        let attempt = self.add(Some(call), ("client", name), &both);
        let server = self.add(Some(attempt), ("server", name), served);
        self.add(Some(server), ("internal", "queue"), &json!({}));
        self.add(Some(server), ("internal", "handler"), &json!({}))
    }

    fn outline(&self) -> Outline {
        Outline::new(&Waterfall::new(&self.0))
    }
}

#[test]
fn a_call_is_one_row_above_the_spans_and_events_of_its_handler() {
    let (mut spans, ok) = (Spans::default(), json!({ "status": "ok" }));
    let handler = spans.call(None, "a.Front/buy", 1000, &ok);
    let own = spans.add(Some(handler), ("internal", "price"), &json!({ "duration_us": 900 }));
    spans.add(Some(own), ("event", "asking"), &json!({ "attributes": { "level": "INFO", "count": 2 } }));
    spans.call(Some(own), "a.Stock/take", 800, &ok);
    let Outline { rows, summary } = spans.outline();
    let shape: Vec<_> = rows.iter().map(|row| (row.depth, row.is_call, row.parts.len())).collect();
    assert_eq!(shape, [(0, true, 4), (1, false, 0), (2, false, 0), (2, true, 4)]);
    let parts: Vec<_> = rows[0].parts.iter().map(|part| (part.depth, &*part.label)).collect();
    assert_eq!(parts, [(1, "attempt 1 at a"), (2, "served"), (3, "queue"), (3, "handler")]);
    assert_eq!(rows[2].level.as_deref(), Some("INFO"));
    assert_eq!(rows[2].fields, [("count".to_owned(), "2".to_owned())]);
    assert_eq!(summary, ["Most of the time, 800µs, was spent in a.Stock/take on a"]);
}

#[test]
fn an_error_that_callers_pass_on_is_shown_where_it_began() {
    let failed = |key: &str| {
        let attributes = json!({ "qmesh.error.code": "Internal", "qmesh.key": key });
        json!({ "status": "service_error", "detail": "bad checksum", "attributes": attributes })
    };
    let mut spans = Spans::default();
    let front = spans.call(None, "a.Cart/buy", 0, &failed("ada"));
    spans.call(Some(front), "a.Stock/take", 0, &failed("pear"));
    let Outline { rows, summary } = spans.outline();
    let causes: Vec<_> = rows.iter().map(|row| (&*row.failure, &*row.cause)).collect();
    assert_eq!(causes, [("service_error", ""), ("service_error", "Internal: bad checksum")]);
    assert_eq!(summary, ["a.Stock/take on a (key pear) failed: Internal: bad checksum"]);
}

#[test]
fn a_one_way_call_ends_with_its_handler() {
    let mut spans = Spans::default();
    let sent = spans.add(None, ("producer", "a.Log/add"), &json!({ "status": "ok" }));
    let panicked = json!({ "status": "panicked", "detail": "boom", "duration_us": 90 });
    spans.add(Some(sent), ("consumer", "a.Log/add"), &panicked);
    let [row] = &spans.outline().rows[..] else { panic!("{:?}", spans.outline()) };
    assert_eq!((row.duration_us, &*row.cause, row.notes.join(" ")), (100, "boom", "one way".to_owned()));
}

#[test]
fn twenty_nested_calls_are_twenty_levels() {
    let (mut spans, mut parent) = (Spans::default(), None);
    for _ in 0..20 {
        parent = Some(spans.call(parent, "a.B/c", 0, &json!({ "status": "ok" })));
    }
    assert!(spans.outline().rows.iter().map(|row| row.depth).eq(0..20));
    assert_eq!(Spans::default().outline(), Outline::default());
}
