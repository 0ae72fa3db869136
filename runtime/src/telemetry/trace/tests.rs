//! Tests of trace propagation and its size limits. The trace context travels in a call's *head*, together
//! with the call's metadata.

use opentelemetry::baggage::KeyValueMetadata;

use super::*;

use crate::wire::messages::CallHead;

fn span(flags: u8, state: &str) -> SpanContext {
    let (trace, span) = (TraceId::from_bytes([7; 16]), SpanId::from_bytes([9; 8]));
    SpanContext::new(trace, span, TraceFlags::new(flags), false, state.parse().unwrap())
}

fn round_trip(context: Context) -> (CallHead, Trace) {
    let mut head = CallHead::default();
    Trace::of(SpanParent::of(context), None).put(&mut head, 0);
    let received = Trace::take(&mut head.clone());
    (head, received)
}

fn context(trace: Trace) -> Context {
    let Trace::Of(trace) = trace else { panic!("{trace:?}") };
    trace.span_parent.context.clone()
}

#[test]
fn a_span_travels_with_its_flags_and_its_state() {
    for flags in [0, 1, 3] {
        let (head, received) =
            round_trip(Context::new().with_remote_span_context(span(flags, "vendor=x,other=y")));
        assert_eq!(head.trace.unwrap().len(), IDS_BYTES);
        let context = context(received);
        let received = context.span().span_context().clone();
        assert_eq!(
            (received.trace_id(), received.span_id()),
            (span(0, "").trace_id(), span(0, "").span_id())
        );
        assert_eq!(
            (received.trace_flags().to_u8(), received.trace_state().header().as_str()),
            (flags, "vendor=x,other=y")
        );
        assert!(received.is_remote());
    }
}

#[test]
fn baggage_travels_with_and_without_a_span() {
    let baggage = [KeyValueMetadata::new("tenant", "blue, or green", "ttl=1")];
    let without_span = Context::new().with_value(Unsampled).with_baggage(baggage);
    for sent in [without_span.clone(), without_span.with_remote_span_context(span(1, ""))] {
        let is_sampled = sent.span().span_context().is_sampled();
        let (head, received) = round_trip(sent);
        assert_eq!(head.baggage.len(), 1);
        let context = context(received);
        let (value, properties) = context.baggage().get_with_metadata("tenant").unwrap();
        assert_eq!((value.as_str(), properties.as_str()), ("blue, or green", "ttl=1"));
        assert_eq!(context.span().span_context().is_sampled(), is_sampled);
    }
}

#[test]
fn context_that_does_not_fit_in_the_head_is_omitted() {
    let entries = (0..40).map(|at| KeyValueMetadata::new(format!("key-{at:02}"), "x".repeat(40), ""));
    let sent = Context::new()
        .with_remote_span_context(span(1, "vendor=x"))
        .with_baggage(entries.collect::<Vec<_>>());
    let (head, _) = round_trip(sent.clone());
    let first: Vec<_> = head.baggage.iter().map(|entry| entry.key.as_str()).collect();
    assert_eq!(first.len(), 17, "{first:?}");
    assert_eq!((first[0], first[16]), ("key-00", "key-16"));
    // The unused part of the peer's metadata limit is available too, up to the amount that W3C requires.
    let large_baggage = (0..64).map(|at| KeyValueMetadata::new(format!("key-{at:02}"), "x".repeat(120), ""));
    let large_baggage = Context::new().with_value(Unsampled).with_baggage(large_baggage.collect::<Vec<_>>());
    let mut head = CallHead::default();
    Trace::of(SpanParent::of(large_baggage.clone()), None).put(&mut head, 8192);
    assert_eq!(head.baggage.len(), 64);
    assert!(prost::Message::encoded_len(&head) <= 8192 + 64 * 16 + 64);
    head = CallHead { metadata: [("key".to_owned(), "x".repeat(8189))].into(), ..CallHead::default() };
    Trace::of(SpanParent::of(large_baggage), None).put(&mut head, 8192);
    assert!(head.baggage.len() < 10 && prost::Message::encoded_len(&head) <= 8192 + 64 * 16 + 64);
    // The head stays within its size limit even with the maximum metadata in its longest encoding.
    let metadata = (0..64).map(|at| (format!("key-{at}"), "x".repeat(100))).collect();
    let mut head =
        CallHead { metadata, hops: Some(u32::MAX), retries: Some(u32::MAX), ..CallHead::default() };
    let metadata_bytes: usize = head.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    Trace::of(SpanParent::of(sent), None).put(&mut head, 0);
    assert!(!head.baggage.is_empty());
    let length = prost::Message::encoded_len(&head);
    assert!(
        length <= metadata_bytes + 64 * 16 + 64,
        "{length} bytes, of which {metadata_bytes} are metadata"
    );
}

#[test]
fn an_invalid_trace_context_is_ignored() {
    for ids in [vec![1], vec![0; IDS_BYTES], vec![1; IDS_BYTES - 1], [[0; 16].as_slice(), &[1; 9]].concat()] {
        let mut head = CallHead { trace: Some(ids), ..CallHead::default() };
        assert!(Trace::take(&mut head).is_undecided());
    }
    let mut newer = CallHead { trace: Some(vec![1; IDS_BYTES + 5]), ..CallHead::default() };
    assert!(matches!(Trace::take(&mut newer), Trace::Of(_)), "trailing bytes from newer nodes are ignored");
    let mut invalid_state =
        CallHead { trace: Some(vec![1; IDS_BYTES]), tracestate: "=,=".to_owned(), ..CallHead::default() };
    assert!(
        matches!(Trace::take(&mut invalid_state), Trace::Of(_)),
        "an invalid state does not discard the trace"
    );
    assert!(Trace::take(&mut CallHead { trace: Some(Vec::new()), ..CallHead::default() }).is_unsampled());
}

const POSITION: TracePosition =
    TracePosition { trace: TraceId::from_bytes([5; 16]), span: SpanId::from_bytes([6; 8]), is_local: true };

#[test]
fn a_retained_trace_propagates_alongside_the_sampling_decision() {
    let undecided = Context::new();
    let unsampled = Context::new().with_value(Unsampled);
    let valid = Context::new().with_remote_span_context(span(0, ""));
    let sampled = Context::new().with_remote_span_context(span(1, ""));
    for (sent, trace) in
        [(undecided, None), (unsampled, Some(0)), (valid, Some(IDS_BYTES)), (sampled, Some(IDS_BYTES))]
    {
        let mut head = CallHead::default();
        Trace::of(SpanParent { context: sent.clone(), retained: Some(POSITION) }, None).put(&mut head, 0);
        // `kept` is the wire field for the ids of the retained trace.
        assert_eq!((head.trace.as_ref().map(Vec::len), head.kept.as_ref().map(Vec::len)), (trace, Some(24)));
        let Trace::Of(received) = Trace::take(&mut head) else { panic!("{head:?}") };
        assert_eq!(received.span_parent.retained, Some(TracePosition { is_local: false, ..POSITION }));
        let of = |context: &Context| (is_decided(context), context.span().span_context().is_sampled());
        assert_eq!(of(&received.span_parent.context), of(&sent));
    }
}

#[test]
fn a_sampled_trace_is_retained_under_the_same_ids_without_extra_fields() {
    let context = Context::new().with_remote_span_context(span(1, ""));
    let position = TracePosition::sampled(&context).unwrap();
    let mut head = CallHead::default();
    Trace::of(SpanParent { context, retained: Some(position) }, None).put(&mut head, 0);
    assert_eq!(head.kept, None);
    let Trace::Of(received) = Trace::take(&mut head) else { panic!("{head:?}") };
    assert_eq!((received.span_parent.retained, received.span_parent.position()), (None, Some(position)));
}

#[test]
fn invalid_ids_of_a_retained_trace_are_ignored() {
    for ids in [vec![], vec![1; 23], vec![0; 24], [[0; 16].as_slice(), &[1; 8]].concat()] {
        let mut head = CallHead { kept: Some(ids), ..CallHead::default() };
        assert!(Trace::take(&mut head).is_undecided());
    }
    for ids in [vec![1; 24], vec![1; 30], [[1; 16].as_slice(), &[0; 8]].concat()] {
        let mut head = CallHead { kept: Some(ids), ..CallHead::default() };
        let Trace::Of(received) = Trace::take(&mut head) else { panic!("{head:?}") };
        assert!(received.span_parent.retained.is_some() && !is_decided(&received.span_parent.context));
    }
}
