//! Tests of the recorder's retention and queries.

use opentelemetry::trace::SpanKind;

use super::*;

fn recorder() -> Recorder {
    Recorder::new("near", &Config::local(), &Random::seeded(7)).unwrap()
}

/// A successful call with zero duration.
fn call(recorder: &Recorder, above: Option<TracePosition>, attributes: Vec<KeyValue>) -> OpenSpan {
    let mark = recorder.mark_below(above);
    let span = KeptSpan {
        id: mark.span,
        parent: above.map_or(SpanId::INVALID, |above| above.span),
        name: "a.B/c".into(),
        kind: SpanKind::Client,
        is_root: above.is_none(),
        since: Moment::now(),
        took: Duration::ZERO,
        status: Some(Status::Ok),
        detail: String::new(),
        attributes,
    };
    OpenSpan { mark, span }
}

#[test]
fn a_trace_of_a_manual_call_is_retained_despite_later_traces() {
    let recorder = recorder();
    let by_hand = call(&recorder, None, vec![KeyValue::new(names::GUEST, "client/cli")]);
    let by_program = call(&recorder, None, Vec::new());
    let ids = [&by_hand, &by_program].map(|call| call.mark.trace.to_string());
    recorder.keep(by_hand);
    recorder.keep(by_program);
    let kept = || ids.each_ref().map(|id| recorder.spans(id).len());
    assert_eq!(kept(), [1, 1]);
    for _ in 0..10_000 {
        recorder.keep(call(&recorder, None, Vec::new()));
    }
    assert_eq!(kept(), [1, 0]);
}

#[test]
fn a_successful_call_names_the_node_that_responded() {
    let recorder = recorder();
    let whole = call(&recorder, None, Vec::new());
    for peer in ["lost", "far"] {
        recorder.keep(call(&recorder, Some(whole.mark), vec![KeyValue::new(names::PEER, peer)]));
    }
    recorder.keep(whole);
    let told = recorder.traces(&TraceFilter::default());
    assert_eq!(told.len(), 1);
    assert_eq!(told[0].peer.as_deref(), Some("far"));
}
