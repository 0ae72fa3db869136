//! Creates spans with the program's tracer (which exports them), the node's recorder (which retains them in
//! memory), or both. Also decides whether a trace that starts here is recorded.

use std::{borrow::Cow, sync::Arc, time::Duration};

use opentelemetry::{
    KeyValue, StringValue,
    trace::{SpanContext, SpanId, SpanKind},
};

use crate::{
    random::Random,
    telemetry::{
        exported::Exported,
        moment::Moment,
        names,
        recorder::{OpenSpan, Recorder, RetainedSpan, TracePosition},
        span::{RecorderSpan, Span, SpanParent},
    },
};

/// The sampling policy for traces that start at this node. Traces that started elsewhere follow the first
/// node's decision.
///
/// The decision is made before a span exists, so that calls without a trace cost almost nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub enum Sampling {
    /// Records all traces.
    #[default]
    Always,
    /// Records no traces.
    Never,
    /// Records this fraction of traces, from 0 to 1.
    Ratio(f64),
}

/// Creates exported spans with the program's tracer, and retained spans with the node's recorder.
pub(crate) struct Tracer {
    exported: Option<Exported>,
    recorder: Option<Arc<Recorder>>,
    /// The name of the node, if the tracer belongs to one.
    node: Option<StringValue>,
    /// A separate random number generator, so that tracing does not affect a simulation.
    random: Random,
}

/// Marks the context of a root span that the node has already decided to record.
#[derive(Debug)]
pub(crate) struct Decided;

/// The parameters of a span to start.
#[derive(Debug)]
pub(crate) struct NewSpan {
    pub(crate) name: Cow<'static, str>,
    pub(crate) kind: SpanKind,
    #[cfg_attr(not(feature = "opentelemetry"), expect(dead_code, reason = "only exported spans use this"))]
    pub(crate) attributes: Vec<KeyValue>,
    #[cfg_attr(not(feature = "opentelemetry"), expect(dead_code, reason = "only exported spans use this"))]
    pub(crate) links: Vec<SpanContext>,
    pub(crate) since: Moment,
}

impl NewSpan {
    /// A step within a node, without attributes or links.
    pub(crate) fn internal(name: &'static str, since: Moment) -> Self {
        Self { name: name.into(), kind: SpanKind::Internal, attributes: Vec::new(), links: Vec::new(), since }
    }
}

impl Tracer {
    /// The program's tracer, before it is bound to a node.
    #[cfg(feature = "opentelemetry")]
    pub(crate) fn of_program(exported: Exported) -> Self {
        Self { exported: Some(exported), recorder: None, node: None, random: Random::default() }
    }

    /// The tracer of a named node: the program's tracer, if any, and the node's recorder, if any.
    pub(crate) fn of_node(
        program: Option<&Self>,
        node: StringValue,
        recorder: Option<Arc<Recorder>>,
    ) -> Option<Self> {
        let exported = program.and_then(|program| program.exported.clone());
        (exported.is_some() || recorder.is_some()).then(|| Self {
            exported,
            recorder,
            node: Some(node),
            random: Random::default(),
        })
    }

    /// Whether the program provided a tracer.
    #[inline]
    pub(crate) const fn exports(&self) -> bool {
        self.exported.is_some()
    }

    #[inline]
    pub(crate) const fn recorder(&self) -> Option<&Arc<Recorder>> {
        self.recorder.as_ref()
    }

    /// Decides whether a trace that starts now is exported.
    #[inline]
    pub(crate) fn samples(&self) -> bool {
        match self.exported.as_ref().map(Exported::sampling) {
            Some(Sampling::Always) => true,
            Some(Sampling::Never) | None => false,
            Some(Sampling::Ratio(share)) => self.random.share(0.0..1.0) < share,
        }
    }

    /// Starts a child span of `span_parent`. It is exported if `is_exported` is set.
    pub(crate) fn start(&self, new: NewSpan, span_parent: &SpanParent, is_exported: bool) -> Span {
        let exported = self.exported.as_ref().filter(|_| is_exported);
        let context = exported.map_or_else(
            || span_parent.context.clone(),
            |exported| exported.start(&new, &span_parent.context),
        );
        let NewSpan { name, kind, since, .. } = new;
        let is_exported = exported.is_some();
        let exported_since = is_exported.then_some(since.wall);
        let Some(recorder) = &self.recorder else {
            return Span::new(SpanParent { context, retained: span_parent.retained }, exported_since, None);
        };
        let parent_position = span_parent.position();
        // The recorder reuses the ids of the exported span, with one exception. A trace that another node
        // started as retained but not exported already has a different id, which the recorder keeps.
        let sampled = TracePosition::sampled(&context).filter(|exported_position| {
            is_exported
                && parent_position
                    .is_none_or(|parent_position| parent_position.trace == exported_position.trace)
        });
        let position = sampled.map_or_else(
            || recorder.child_position(parent_position),
            |exported_position| TracePosition { is_local: true, ..exported_position },
        );
        let span = RetainedSpan {
            id: position.span,
            parent: parent_position.map_or(SpanId::INVALID, |parent_position| parent_position.span),
            name,
            kind,
            is_root: parent_position.is_none_or(|parent_position| !parent_position.is_local),
            is_event: false,
            since,
            took: Duration::ZERO,
            status: None,
            detail: String::new(),
            attributes: Vec::new(),
        };
        let retained =
            Some(RecorderSpan { recorder: Arc::clone(recorder), open: OpenSpan { position, span } });
        Span::new(SpanParent { context, retained: Some(position) }, exported_since, retained)
    }

    /// Starts the span of a call on either side, or of an attempt.
    pub(crate) fn start_call(
        &self,
        method: String,
        kind: SpanKind,
        since: Moment,
        span_parent: &SpanParent,
        is_exported: bool,
    ) -> Span {
        let mut attributes = Vec::new();
        if is_exported {
            attributes.extend([
                KeyValue::new(names::RPC_SYSTEM, names::SYSTEM),
                KeyValue::new(names::RPC_METHOD, method.clone()),
            ]);
            attributes.extend(self.node.clone().map(|node| KeyValue::new(names::NODE, node)));
        }
        self.start(
            NewSpan { name: method.into(), kind, attributes, links: Vec::new(), since },
            span_parent,
            is_exported,
        )
    }
}

impl_debug!(Tracer, it => { sampling: it.exported.as_ref().map(Exported::sampling), recorder: it.recorder });
