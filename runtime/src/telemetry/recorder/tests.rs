//! Tests of the recorder's retention and queries.

use super::{store::POOL_BYTES_MAX, *};
use crate::{report::TraceFilter, telemetry::names::Status};

fn recorder() -> Recorder {
    Recorder::new("near", &Config::local(), &Random::seeded(7)).unwrap()
}

/// A successful call with zero duration.
fn call(recorder: &Recorder, parent_position: Option<TracePosition>, attributes: Vec<KeyValue>) -> OpenSpan {
    let position = recorder.child_position(parent_position);
    let span = RetainedSpan {
        id: position.span,
        parent: parent_position.map_or(SpanId::INVALID, |parent_position| parent_position.span),
        name: "a.B/c".into(),
        kind: SpanKind::Client,
        is_root: parent_position.is_none(),
        is_event: false,
        since: Moment::now(),
        took: Duration::ZERO,
        status: Some(Status::Ok),
        detail: String::new(),
        attributes,
    };
    OpenSpan { position, span }
}

#[test]
fn a_control_clients_trace_is_retained_despite_later_traces() {
    let recorder = recorder();
    let by_control_client = call(&recorder, None, vec![KeyValue::new(names::GUEST, "client/cli")]);
    let by_program = call(&recorder, None, Vec::new());
    let ids = [&by_control_client, &by_program].map(|call| call.position.trace.to_string());
    recorder.store_span(by_control_client);
    recorder.store_span(by_program);
    let span_counts = || ids.each_ref().map(|id| recorder.spans(id, &|_| true).len());
    assert_eq!(span_counts(), [1, 1]);
    for _ in 0..30_000 {
        recorder.store_span(call(&recorder, None, Vec::new()));
    }
    assert_eq!(span_counts(), [1, 0]);
}

#[test]
fn a_successful_call_names_the_node_that_responded() {
    let recorder = recorder();
    let root_call = call(&recorder, None, Vec::new());
    for peer in ["lost", "far"] {
        recorder.store_span(call(
            &recorder,
            Some(root_call.position),
            vec![KeyValue::new(names::PEER, peer)],
        ));
    }
    recorder.store_span(root_call);
    let listed = recorder.traces(&TraceFilter::default(), &|_| true);
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].peer.as_deref(), Some("far"));
}

#[test]
fn a_flood_of_distinct_errors_stays_within_the_memory_limit_and_displaces_no_other_method() {
    let recorder = recorder();
    let fail = |name: &'static str, detail: String| {
        let mut open = call(&recorder, None, vec![KeyValue::new(names::KEY, detail.clone())]);
        (open.span.name, open.span.status, open.span.detail) =
            (name.into(), Some(Status::ServiceError), detail);
        recorder.store_span(open);
    };
    let allocated = allocation_counter::measure(|| {
        fail("a.B/rare", "the checksum is wrong".to_owned());
        for number in 0..20_000 {
            let letters = format!("{number}").replace(|_| true, "x") + &"y".repeat(number % 997);
            fail("a.B/c", letters);
            recorder.store_span(call(&recorder, None, Vec::new()));
        }
    });
    assert!(allocated.bytes_max <= 2 * POOL_BYTES_MAX as u64, "{allocated:?}");
    let rare = TraceFilter { text: Some("CHECKSUM".to_owned()), ..TraceFilter::default() };
    assert_eq!(recorder.traces(&rare, &|_| true).len(), 1);
}

#[test]
fn events_leave_room_for_the_failed_call_and_the_trace_counts_those_that_it_lacks() {
    let recorder = recorder();
    let mut root_call = call(&recorder, None, Vec::new());
    let (position, id) = (root_call.position, root_call.position.trace.to_string());
    for _ in 0..1000 {
        recorder.event(position, Level::INFO, "x".repeat(1000), Vec::new());
    }
    root_call.span.status = Some(Status::ServiceError);
    recorder.store_span(root_call);
    let spans = recorder.spans(&id, &|_| true);
    assert_eq!(spans.last().unwrap().status, "service_error");
    let notice = spans[0].attributes[names::INCOMPLETE].to_string();
    assert!(notice.contains(&format!("left out {} spans", 1001 - spans.len())), "{notice}");
}

#[test]
fn a_failed_call_to_the_same_node_is_found_although_its_caller_succeeded() {
    let recorder = recorder();
    let root_call = call(&recorder, None, Vec::new());
    for kind in [SpanKind::Server, SpanKind::Client] {
        let mut nested = call(&recorder, Some(root_call.position), Vec::new());
        (nested.span.name, nested.span.kind) = ("a.Inner/bad".into(), kind);
        nested.span.status = Some(Status::ServiceError);
        recorder.store_span(nested);
    }
    recorder.store_span(root_call);
    for (filter, method) in [
        (TraceFilter::default(), "c"),
        (TraceFilter { service: Some("a.Inner".to_owned()), ..TraceFilter::default() }, "bad"),
        (TraceFilter { outcome: Some("failed".to_owned()), ..TraceFilter::default() }, "bad"),
    ] {
        let listed = recorder.traces(&filter, &|_| true);
        assert_eq!(listed.iter().map(|it| it.method.as_str()).collect::<Vec<_>>(), [method]);
    }
}

/// Stores the trace of a handler that has logged an exception and failed. Returns its id.
fn raise(recorder: &Recorder, field: &'static str, message: &'static str) -> String {
    let mut served = call(recorder, None, Vec::new());
    served.span.kind = SpanKind::Server;
    served.span.status = Some(Status::ServiceError);
    "the handler raised RuntimeError".clone_into(&mut served.span.detail);
    let fields = vec![
        KeyValue::new(names::EXCEPTION_TYPE, "RuntimeError".to_owned()),
        KeyValue::new(field, message.to_owned()),
        KeyValue::new("exception.stacktrace", "x".repeat(4000)),
    ];
    recorder.event(served.position, Level::ERROR, "a.B/c raised an exception".to_owned(), fields);
    let id = served.position.trace.to_string();
    recorder.store_span(served);
    id
}

#[test]
fn a_frequent_exception_displaces_no_rare_one_of_the_same_method() {
    for field in [names::EXCEPTION_MESSAGE, "error"] {
        let recorder = recorder();
        let rare = raise(&recorder, field, "the checksum is wrong");
        for _ in 0..3000 {
            raise(&recorder, field, "connection refused");
        }
        assert_eq!(recorder.spans(&rare, &|_| true).len(), 2, "{field}");
    }
}

#[test]
fn the_cause_has_the_exceptions_message_if_the_reader_may_see_it() {
    let recorder = recorder();
    let id = raise(&recorder, names::EXCEPTION_MESSAGE, "no pear");
    for may_read in [true, false] {
        let listed = recorder.traces(&TraceFilter::default(), &|_| may_read);
        let spans = recorder.spans(&id, &|_| may_read);
        for detail in [&listed[0].detail, &spans.last().unwrap().detail] {
            assert_eq!(detail.ends_with("RuntimeError: no pear"), may_read, "{detail}");
        }
    }
}
