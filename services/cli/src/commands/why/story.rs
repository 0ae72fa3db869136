//! Reconstructs calls and their attempts from the spans of a trace. Does no I/O.

use qmesh::diagnostics::SpanInfo;
use serde::Serialize;
use serde_json::Value;

/// A call, as reported by the calling node or, failing that, by the serving node.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Call {
    pub(super) method: String,
    /// The calling node, if it retained the call.
    pub(super) node: Option<String>,
    /// The calling node, if only the serving node retained the call.
    pub(super) caller: Option<String>,
    /// The CLI client on whose behalf the node called, as `client/NAME`.
    pub(super) guest: Option<String>,
    pub(super) status: String,
    /// The explanation of a failure, or the text of the service's error.
    pub(super) detail: String,
    /// The code of the service's error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) code: Option<String>,
    /// The key of the entity that was called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    pub(super) duration_us: u64,
    pub(super) is_one_way: bool,
    /// Whether the call's span is the only known span of its trace. The call was then not sampled, and was
    /// retained only because it failed.
    pub(super) is_alone: bool,
    pub(super) attempts: Vec<Attempt>,
    /// The serving node's report, used if there are no attempts.
    pub(super) served: ServerReport,
}

/// An attempt of a call.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Attempt {
    pub(super) number: u64,
    /// The node that the attempt was sent to.
    pub(super) peer: String,
    /// The session's transport, or `here` if the calling node served the attempt itself.
    pub(super) path: Option<String>,
    /// Why the session does not use a better path.
    pub(super) blocked: Vec<String>,
    pub(super) round_trip_us: Option<u64>,
    pub(super) status: String,
    pub(super) detail: String,
    pub(super) duration_us: u64,
    /// The time since the previous attempt ended, or since the call started.
    pub(super) after_us: u64,
    pub(super) candidates: Vec<Candidate>,
    /// The number of further candidates that the span does not list.
    pub(super) candidates_left_out: u64,
    /// The nodes that earlier attempts were sent to.
    pub(super) tried: Vec<String>,
    /// Whether the client is pinned to one endpoint.
    pub(super) pinned: bool,
    /// The load balancer step that chose the endpoint.
    pub(super) choice: Option<String>,
    /// The rules of the mesh's policy that have decided the attempt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) policy: Vec<String>,
    pub(super) retries_left: Option<u64>,
    pub(super) served: ServerReport,
}

/// An endpoint that the load balancer considered.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Candidate {
    pub(super) node: String,
    /// The endpoint's latency in microseconds, or 0 if unknown.
    pub(super) score: u64,
    pub(super) state: String,
    pub(super) chosen: bool,
}

/// The serving node's report of a call.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct ServerReport {
    /// Whether the serving node's span was found.
    pub(super) is_known: bool,
    pub(super) queue_us: Option<u64>,
    pub(super) handler_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) commit_us: Option<u64>,
}

/// Returns the calls in order of start time.
pub(super) fn calls(spans: &[SpanInfo]) -> Vec<Call> {
    let mut roots: Vec<_> = spans.iter().filter(|span| is_call(spans, span)).collect();
    roots.sort_by_key(|span| span.unix_us);
    roots.into_iter().map(|root| call(spans, root)).collect()
}

/// Whether a span represents a whole call, rather than an attempt, a phase, or a duplicate of the caller's
/// report.
fn is_call(spans: &[SpanInfo], span: &SpanInfo) -> bool {
    let is_attempt = span.attributes.contains_key("qmesh.attempt");
    let has_parent = || spans.iter().any(|parent| Some(&parent.span) == span.parent.as_ref());
    match &*span.kind {
        "client" | "producer" => !is_attempt || !has_parent(),
        "server" | "consumer" => !has_parent(),
        _ => false,
    }
}

fn call(spans: &[SpanInfo], root: &SpanInfo) -> Call {
    let is_caller = matches!(&*root.kind, "client" | "producer");
    let mut attempt_spans: Vec<_> =
        children(spans, root).filter(|span| span.attributes.contains_key("qmesh.attempt")).collect();
    attempt_spans.sort_by_key(|span| span.unix_us);
    // The service knows more of an error than its caller, unless the caller gave up first.
    let server = server_span(spans, attempt_spans.last().copied().unwrap_or(root)).unwrap_or(root);
    let informed = if server.status == root.status && !server.detail.is_empty() { server } else { root };
    let mut previous_end_us = root.unix_us;
    let attempts = attempt_spans.into_iter().map(|span| {
        let after_us = span.unix_us.saturating_sub(previous_end_us);
        previous_end_us = span.unix_us.saturating_add(span.duration_us);
        attempt(spans, span, after_us)
    });
    Call {
        method: root.name.clone(),
        node: is_caller.then(|| root.node.clone()),
        caller: text(root, "qmesh.peer").filter(|_| !is_caller),
        guest: text(root, "qmesh.guest"),
        status: root.status.clone(),
        detail: informed.detail.clone(),
        code: text(informed, "qmesh.error.code").or_else(|| text(server, "qmesh.error.code")),
        key: text(server, "qmesh.key").or_else(|| text(root, "qmesh.key")),
        duration_us: root.duration_us,
        is_one_way: matches!(&*root.kind, "producer" | "consumer"),
        is_alone: flag(root, "qmesh.alone"),
        attempts: attempts.collect(),
        served: if is_caller { served(spans, root) } else { server_times(spans, root) },
    }
}

fn attempt(spans: &[SpanInfo], span: &SpanInfo, after_us: u64) -> Attempt {
    let peer = text(span, "qmesh.peer").unwrap_or_default();
    let candidates = string_list(span, "qmesh.candidates");
    let candidates = candidates.iter().filter_map(|candidate| {
        let mut words = candidate.split(' ');
        let (node, score, state) = (words.next()?.to_owned(), words.next()?, words.next()?.to_owned());
        Some(Candidate { chosen: node == peer, node, score: score.parse().ok()?, state })
    });
    Attempt {
        number: number(span, "qmesh.attempt").unwrap_or_default(),
        candidates: candidates.collect(),
        peer,
        path: text(span, "qmesh.path"),
        blocked: string_list(span, "qmesh.path.blocked"),
        round_trip_us: number(span, "qmesh.round_trip_us"),
        status: span.status.clone(),
        detail: span.detail.clone(),
        duration_us: span.duration_us,
        after_us,
        candidates_left_out: number(span, "qmesh.candidates.left_out").unwrap_or_default(),
        tried: string_list(span, "qmesh.tried"),
        choice: text(span, "qmesh.choice"),
        policy: string_list(span, "qmesh.policy"),
        pinned: flag(span, "qmesh.pinned"),
        retries_left: number(span, "qmesh.retries.left"),
        served: served(spans, span),
    }
}

/// Returns the serving node's report of an attempt or a one-way call.
fn served(spans: &[SpanInfo], span: &SpanInfo) -> ServerReport {
    server_span(spans, span)
        .map_or_else(ServerReport::default, |server_span| server_times(spans, server_span))
}

fn server_span<'a>(spans: &'a [SpanInfo], span: &'a SpanInfo) -> Option<&'a SpanInfo> {
    children(spans, span).find(|child| matches!(&*child.kind, "server" | "consumer"))
}

/// Reads the queue and handler times from the serving node's span.
fn server_times(spans: &[SpanInfo], server_span: &SpanInfo) -> ServerReport {
    let took = |name: &str| {
        children(spans, server_span).find(|phase| phase.name == name).map(|phase| phase.duration_us)
    };
    let phases = children(spans, server_span).flat_map(|phase| children(spans, phase).chain([phase]));
    let commit_us = phases.filter(|span| span.name == "commit").map(|span| span.duration_us).max();
    ServerReport { is_known: true, queue_us: took("queue"), handler_us: took("handler"), commit_us }
}

fn children<'a>(spans: &'a [SpanInfo], parent: &'a SpanInfo) -> impl Iterator<Item = &'a SpanInfo> {
    spans.iter().filter(move |span| span.parent.as_ref() == Some(&parent.span))
}

fn text(span: &SpanInfo, key: &str) -> Option<String> {
    span.attributes.get(key)?.as_str().map(str::to_owned)
}

fn string_list(span: &SpanInfo, key: &str) -> Vec<String> {
    let all = span.attributes.get(key).and_then(Value::as_array);
    all.into_iter().flatten().filter_map(|text| text.as_str().map(str::to_owned)).collect()
}

fn number(span: &SpanInfo, key: &str) -> Option<u64> {
    span.attributes.get(key)?.as_u64()
}

fn flag(span: &SpanInfo, key: &str) -> bool {
    span.attributes.get(key).and_then(Value::as_bool).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn span(id: &str, parent: &str, (node, kind, name): (&str, &str, &str), more: Value) -> SpanInfo {
        let mut info = json!({
            "trace": "0", "span": id, "parent": parent, "node": node, "name": name, "kind": kind,
            "unix_us": 1000, "duration_us": 100, "status": "ok",
        });
        info.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(info).unwrap()
    }

    #[test]
    fn a_call_lists_its_attempts_with_their_timings() {
        let attempt = |number: u64, peer: &str, start_us: u64| {
            let candidates = ["a 3 tried", "b 4000 connected", "c 0 lost"];
            json!({ "unix_us": start_us, "duration_us": 20, "attributes": {
                "qmesh.attempt": number, "qmesh.peer": peer, "qmesh.candidates": candidates, "qmesh.path": "quic",
                "qmesh.round_trip_us": 250, "qmesh.retries.left": 7, "qmesh.tried": ["a"], "qmesh.candidates.left_out": 2,
            }})
        };
        let spans = [
            span("6", "5", ("b", "internal", "handler"), json!({"duration_us": 7})),
            span("3", "2", ("near", "client", "a.B/c"), attempt(2, "b", 1050)),
            span("2", "guest", ("near", "client", "a.B/c"), json!({})),
            span("4", "2", ("near", "client", "a.B/c"), attempt(1, "a", 1010)),
            span("5", "3", ("b", "server", "a.B/c"), json!({})),
            span("7", "5", ("b", "internal", "queue"), json!({"duration_us": 2})),
            span("8", "6", ("b", "client", "d.E/f"), json!({"unix_us": 2000, "status": "no_endpoint"})),
        ];
        let calls = calls(&spans);
        let summary: Vec<_> =
            calls.iter().map(|call| (&*call.method, call.node.as_deref(), &*call.status)).collect();
        assert_eq!(summary, [("a.B/c", Some("near"), "ok"), ("d.E/f", Some("b"), "no_endpoint")]);
        let [first, second] = &calls[0].attempts[..] else { panic!("{calls:#?}") };
        assert_eq!((first.number, first.after_us, second.number, second.after_us), (1, 10, 2, 20));
        assert_eq!(first.served, ServerReport::default());
        assert_eq!(
            second.served,
            ServerReport { is_known: true, queue_us: Some(2), handler_us: Some(7), commit_us: None }
        );
        let candidate = |node: &str, score, state: &str, chosen| Candidate {
            node: node.to_owned(),
            score,
            state: state.to_owned(),
            chosen,
        };
        let expected = [
            candidate("a", 3, "tried", false),
            candidate("b", 4000, "connected", true),
            candidate("c", 0, "lost", false),
        ];
        assert_eq!(second.candidates, expected);
        assert_eq!(
            (second.candidates_left_out, second.retries_left, &second.tried[..]),
            (2, Some(7), &["a".to_owned()][..])
        );
    }

    #[test]
    fn a_call_has_the_code_text_and_key_that_its_service_recorded() {
        let attributes = json!({"qmesh.error.code": "Internal", "qmesh.key": "ada"});
        let served = json!({"status": "service_error", "detail": "bad checksum", "attributes": attributes});
        let spans = [
            span("1", "guest", ("near", "client", "a.B/c"), json!({"status": "service_error"})),
            span("2", "1", ("near", "client", "a.B/c"), json!({"attributes": {"qmesh.attempt": 1}})),
            span("3", "2", ("b", "server", "a.B/c"), served),
        ];
        let [call] = &calls(&spans)[..] else { panic!() };
        assert_eq!((call.code.as_deref(), &*call.detail), (Some("Internal"), "bad checksum"));
        assert_eq!(call.key.as_deref(), Some("ada"));
    }

    #[test]
    fn a_call_retained_only_by_the_serving_node_is_explained_from_its_span() {
        let spans = [
            span(
                "2",
                "gone",
                ("b", "server", "a.B/c"),
                json!({"attributes": {"qmesh.peer": "near", "qmesh.guest": "client/ops"}}),
            ),
            span("3", "2", ("b", "internal", "queue"), json!({"duration_us": 2})),
        ];
        let [call] = &calls(&spans)[..] else { panic!() };
        assert_eq!((call.node.as_deref(), call.caller.as_deref()), (None, Some("near")));
        assert_eq!(call.guest.as_deref(), Some("client/ops"));
        assert_eq!(call.served.queue_us, Some(2));
    }
}
