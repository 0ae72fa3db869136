//! The record of a call by name, for telemetry.

use std::sync::Arc;

use serde_json::{Value, value::RawValue};
use tokio::time::Instant;

use crate::{
    call::{Failure, Reason},
    client::{CallOptions, Route, balance::AnswerKind, counting::Ending, outgoing::answer},
    codec::{Codec, Json},
    node::NodeInner,
    report::inspected::{FINDINGS, INSPECT},
    service::RawReply,
    telemetry::{
        self, CallShape, CallSummary, CallTrace, CalledMethod, MeasuredMethod, MethodName, RecordedCall,
        UnretainedFailure,
    },
};

/// Records a call from start to finish.
pub(super) struct CallRecord<'a> {
    node: &'a NodeInner,
    route: &'a Route,
    recorded: Option<RecordedCall>,
    /// Whether the method has its own label in the metrics.
    is_labelled: bool,
    started_at: Instant,
    key: Option<Arc<str>>,
}

/// Returns the service and method names of a call by name. The `route` of such a call has only one method.
pub(crate) fn names(route: &Route) -> MethodName<'_> {
    let method = route.spec.methods.first().map_or("", |method| &method.name);
    MethodName { service: &route.spec.service, method }
}

/// Renders the arguments for `qmesh tap`.
fn render_arguments(codec: Codec, arguments: &[u8]) -> Result<Value, String> {
    if codec == Codec::Exact {
        let json =
            Json::transcode(codec, arguments).map_err(|error| format!("they are malformed: {error}"))?;
        return telemetry::tap_payload(&json);
    }
    if codec != Codec::Json {
        return Err(format!(
            "they are encoded as {}, and the caller has no contract to decode them",
            codec.name()
        ));
    }
    let json: &RawValue =
        serde_json::from_slice(arguments).map_err(|error| format!("they are not JSON: {error}"))?;
    telemetry::tap_payload(&json)
}

impl<'a> CallRecord<'a> {
    /// Starts the record, and replaces the parent trace in `options` with the call's own.
    pub(super) fn begin(
        node: &'a NodeInner,
        route: &'a Route,
        arguments: &[u8],
        options: &mut CallOptions,
    ) -> Self {
        Self::showing(node, route, &|| render_arguments(route.spec.codec, arguments), options)
    }

    /// Like [`begin`](Self::begin), with what a tap shows as the arguments.
    pub(super) fn showing(
        node: &'a NodeInner,
        route: &'a Route,
        shown: &dyn Fn() -> Result<Value, String>,
        options: &mut CallOptions,
    ) -> Self {
        let (telemetry, guest, name) = (node.telemetry(), &route.spec.guest, names(route));
        let known = telemetry.by_name_metrics().and_then(|all| all.get(name));
        let metrics = known.as_ref().or_else(|| Some(&telemetry.by_name_metrics()?.other));
        let metrics = metrics.map(|metrics| MeasuredMethod { metrics, number: 0 });
        let CallTrace { trace, recorded } =
            telemetry::begin_on_behalf(telemetry, options.trace.clone(), name, metrics);
        let watched = telemetry.watched().and_then(|watch| {
            let called = CalledMethod { service: name.service, method: name.method, guest: guest.as_ref() };
            watch.call(called, &|| trace.clone(), shown)
        });
        let recorded = recorded.map(|recorded| match guest {
            Some(guest) => recorded.requested_by(guest),
            None => recorded,
        });
        let recorded = RecordedCall::watched(recorded, watched.clone());
        (options.trace, options.watched) = (trace, watched);
        let key = options.labels.key().map(|key| Arc::clone(key.text()));
        Self { node, route, recorded, is_labelled: known.is_some(), started_at: Instant::now(), key }
    }

    /// Adds the caller's own description of the call, unless the node omits such data.
    pub(super) fn summarize(&mut self, summarize: &dyn Fn() -> CallSummary) {
        if let Some(recorded) = self.recorded.as_mut().filter(|_| self.node.telemetry().records_causes()) {
            recorded.summarize(summarize, &|| self.node.shows_causes(None));
        }
    }

    /// Finishes the record and returns the call's result. If the result is a failure, adds the method's name
    /// to the failure. `reply` extracts the reply from the result.
    pub(super) fn end<T>(
        self,
        answer: Result<T, Failure>,
        reply: impl Fn(&T) -> &RawReply,
    ) -> Result<T, Failure> {
        let name = names(self.route);
        let code = |error: &_| answer::untyped(self.route.spec.codec, error);
        let kind = answer.as_ref().map(|answer| answer::kind(reply(answer), code));
        let ending = match kind {
            Ok(AnswerKind::Value | AnswerKind::Declined) => Ending::Value,
            Ok(AnswerKind::Error(_)) => Ending::HandlerFailure,
            Err(failure) if failure.reason() == Reason::Panicked => Ending::HandlerFailure,
            Err(_) => Ending::Failure,
        };
        self.route.count_by_name(self.node, name, self.started_at, ending);
        match kind {
            // The tool that inspects an instance shows the failure itself. It must not outlast that as a finding.
            _ if self.route.selection.node_name().is_some() && [INSPECT, FINDINGS].contains(&name.method) => {
            }
            Ok(kind) => self.node.diagnostics().failed_calls.record_error(name.service, kind.server_fault()),
            Err(failure) => self.node.diagnostics().failed_calls.record(name.service, failure),
        }
        if let Err(failure) = &answer
            && !self.recorded.as_ref().is_some_and(RecordedCall::has_span)
        {
            self.node.telemetry().failed(UnretainedFailure {
                method: name,
                shape: CallShape::Call,
                is_served: false,
                since: Some(self.started_at),
                peer: failure.endpoint(),
                key: self.key.as_deref(),
                failure,
            });
        }
        if let Some(mut recorded) = self.recorded {
            if answer.is_ok()
                && !self.is_labelled
                && let Some(own) = self.node.telemetry().by_name_metrics().and_then(|all| all.add(name))
            {
                recorded.measure_in(own);
            }
            recorded.describe(self.node.telemetry(), self.key.as_deref(), None);
            let as_result = |kind| if kind == AnswerKind::Value { Ok(()) } else { Err(()) };
            recorded.end(&kind.map(as_result).map_err(Failure::clone));
        }
        answer.map_err(|failure| {
            let caller = self.node.telemetry().calling_method();
            failure.of(name.service, name.method).made_by(caller)
        })
    }
}
