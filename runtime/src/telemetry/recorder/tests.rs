//! Tests of the recorder's retention and queries.

use opentelemetry::trace::SpanKind;

use super::*;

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
    let span_counts = || ids.each_ref().map(|id| recorder.spans(id).len());
    assert_eq!(span_counts(), [1, 1]);
    for _ in 0..10_000 {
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
    let listed = recorder.traces(&TraceFilter::default());
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].peer.as_deref(), Some("far"));
}
