//! The `tracing` layer that passes the program's spans and events to its nodes.

use std::{
    borrow::Cow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};

use opentelemetry::{
    Context, time,
    trace::{TraceContextExt as _, TraceId},
};
use tokio::time::Instant;
use tracing::{
    Dispatch, Event, Metadata, Subscriber,
    span::{self, Attributes, Id},
};
use tracing_subscriber::{
    Layer, Registry,
    layer::Context as LayerContext,
    registry::{LookupSpan, SpanRef},
};

use super::{
    audience::Audience,
    entered,
    fields::Fields,
    node_log::{NodeLog, ProcessLog},
    program_span::{Exporter, ProgramSpan},
    record::{Origin, Record},
    store::LogStore,
};
use crate::{
    call::{
        LogSpan,
        inherited::{self, Traced},
    },
    telemetry::{
        log_source,
        recorder::{TracePosition, fair::Class},
        span::SpanParent,
        tracer::Tracer,
    },
    time::duration::micros,
};

/// How long a span passes its trace to a spawned task. A task that runs forever must not record its calls forever.
const TASK_TRACE_TIME_MAX: Duration = Duration::from_secs(60);

/// Puts the program's `tracing` spans and events into the traces of its handlers, and retains recent events for
/// `qmesh logs` and the console.
///
/// `qmesh::run` installs it. A program with its own subscriber adds it as the last layer, before it starts a node:
///
/// ```
/// use tracing_subscriber::{EnvFilter, fmt, prelude::*};
///
/// let layer = qmesh::trace::TracingLayer::new();
/// tracing_subscriber::registry().with(EnvFilter::new("info")).with(fmt::layer()).with(layer).init();
/// ```
///
/// If the subscriber also has the layer of `tracing-opentelemetry`, only that one exports the program's spans.
///
/// Needs the feature `tracing-layer`.
pub struct TracingLayer {
    process: Arc<ProcessLog>,
    /// Whether another layer has been seen to export a span.
    has_other_exporter: AtomicBool,
}

/// What the layer knows about a [`LogSpan`].
#[derive(Clone, Debug, Default)]
struct CallScope {
    node: Option<Arc<NodeLog>>,
    service: Option<Arc<str>>,
    method: Option<&'static str>,
    /// Whether `service` is only the name of the contract, which may be served under another.
    is_guessed: bool,
    /// The trace, for tasks that are spawned in the span, and when the span was created.
    trace: Option<(Context, Instant)>,
}

impl TracingLayer {
    /// Creates the layer. It records what the subscriber's filter enables.
    #[must_use]
    pub fn new() -> Self {
        // Sequence numbers start at the time, so that a reader's cursor stays valid when a node restarts.
        let process = Arc::new(ProcessLog::new(LogStore::new(unix_us())));
        Self { process, has_other_exporter: AtomicBool::new(false) }
    }

    /// Connects a node to the layer of the current subscriber, if that has one.
    pub(crate) fn add_node(
        name: &str,
        tracer: Option<&Arc<Tracer>>,
        records_causes: bool,
    ) -> Option<Arc<NodeLog>> {
        let process = Dispatch::default().downcast_ref::<Self>().map(|layer| Arc::clone(&layer.process))?;
        Some(process.add_node(name, tracer.cloned(), records_causes))
    }

    /// Tells the layer to which call a span belongs. `context` is the call's trace.
    pub(crate) fn describe(
        span: &LogSpan,
        node: &Arc<NodeLog>,
        (service, method): (&Arc<str>, &'static str),
        context: Option<Context>,
    ) {
        span.as_span().with_subscriber(|(id, dispatch)| {
            if let Some(span) = dispatch.downcast_ref::<Registry>().and_then(|registry| registry.span(id)) {
                let (node, service) = (Some(Arc::clone(node)), Some(Arc::clone(service)));
                let (method, trace) = (Some(method), context.map(|context| (context, Instant::now())));
                span.extensions_mut().replace(CallScope { node, service, method, is_guessed: false, trace });
            }
        });
    }

    /// Finds out who exports a span. `tracing-opentelemetry` makes its own span current when a span is entered, so
    /// this needs no dependency on that crate.
    fn exporter(&self, id: &Id) -> Exporter {
        let dispatch = Dispatch::default();
        let is_of_span = |layer: &Self| std::ptr::eq(layer, self);
        if cfg!(feature = "opentelemetry") && dispatch.downcast_ref().is_some_and(is_of_span) {
            let _empty = Context::new().attach();
            dispatch.enter(id);
            let context = Context::current();
            dispatch.exit(id);
            if context.span().span_context().is_valid() {
                self.has_other_exporter.store(true, Relaxed);
                return Exporter::OtherLayer(Some(context));
            }
        }
        self.usual_exporter()
    }

    fn usual_exporter(&self) -> Exporter {
        if self.has_other_exporter.load(Relaxed) { Exporter::OtherLayer(None) } else { Exporter::Node }
    }

    /// The trace in which the children of a span are.
    fn context_in<'a, S: LookupSpan<'a>>(&self, span: &SpanRef<'a, S>) -> Option<Context> {
        match program_span(span) {
            Some(program_span) => program_span.context(&|| self.exporter(&span.id())),
            None => Some(span.extensions().get::<CallScope>()?.trace.as_ref()?.0.clone()),
        }
    }

    /// Adds an event to the store, and to its trace if it is the program's.
    fn record(&self, metadata: &Metadata<'static>, fields: Fields, call: CallScope, parent: Option<Context>) {
        let node = call.node.clone().or_else(|| self.process.default_node());
        if node.as_ref().is_some_and(|node| !node.records_causes) {
            return;
        }
        let (message, target, fields) = match fields.sole_error() {
            Some(error) => (error, None, Vec::new()),
            None => (fields.message.unwrap_or_default(), fields.log_target, fields.others),
        };
        let target = target.map_or_else(|| Cow::Borrowed(metadata.target()), Cow::Owned);
        let parent = parent.map(SpanParent::of);
        let position = parent.as_ref().and_then(SpanParent::position);
        if let (Some(node), Some(position)) = (&node, position)
            && log_source::is_of_program(&target)
        {
            #[cfg(feature = "opentelemetry")]
            if let Some(parent) = parent.as_ref().filter(|_| !self.has_other_exporter.load(Relaxed)) {
                export_event(&parent.context, *metadata.level(), &message, &fields);
            }
            if let Some(recorder) = node.tracer.as_ref().and_then(|tracer| tracer.recorder()) {
                recorder.event(position, *metadata.level(), message.clone(), fields.clone());
            }
        }
        let position = position.or_else(|| TracePosition::of_span(&parent?.context));
        let late_trace = inherited::late_trace().filter(|_| position.is_none()).map(TraceId::from);
        // The records of a worker, and those of the `log` crate, come from one place in the code.
        let logger = fields.iter().find(|field| field.key.as_str() == "logger").map(|it| it.value.as_str());
        let group: [&str; 5] = [
            metadata.name(),
            &target,
            logger.as_deref().unwrap_or_default(),
            call.service.as_deref().unwrap_or_default(),
            call.method.unwrap_or_default(),
        ];
        let class = Class::of_event(&group, &message, &fields);
        let audience = Audience::of(&target, &fields, call.service.is_some() && !call.is_guessed);
        let node = call.node.map(|node| Arc::clone(&node.name));
        let record = Record {
            seq: 0,
            unix_us: unix_us(),
            level: (*metadata.level()).into(),
            target,
            origin: Origin { node, service: call.service, method: call.method },
            audience,
            trace: position.map(|position| position.trace).or(late_trace),
            is_late: late_trace.is_some(),
            message: message.into(),
            fields: fields.into(),
        };
        self.process.store.lock().add(record, class);
    }
}

fn unix_us() -> u64 {
    micros(time::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// The trace that a call would join now.
fn current_context() -> Option<Context> {
    (inherited::traced() == Traced::Context).then(Context::current)
}

fn program_span<'a, S: LookupSpan<'a>>(span: &SpanRef<'a, S>) -> Option<Arc<ProgramSpan>> {
    span.extensions().get().cloned()
}

fn is_too_old<'a, S: LookupSpan<'a>>(span: &SpanRef<'a, S>) -> bool {
    let of_call = || Some(span.extensions().get::<CallScope>()?.trace.as_ref()?.1);
    let since = program_span(span).map(|program_span| program_span.since).or_else(of_call);
    since.is_some_and(|since| since.elapsed() > TASK_TRACE_TIME_MAX)
}

/// The call or job in which a span is, without its trace.
fn enclosing_call<'a, S: LookupSpan<'a>>(span: Option<&SpanRef<'a, S>>) -> CallScope {
    for span in span.into_iter().flat_map(SpanRef::scope) {
        if let Some(CallScope { node, service: service @ Some(_), method, .. }) = span.extensions().get() {
            return CallScope {
                node: node.clone(),
                service: service.clone(),
                method: *method,
                ..CallScope::default()
            };
        }
    }
    // The filter may have disabled the call's span.
    inherited::handler().map_or_else(CallScope::default, |handler| CallScope {
        service: Some(Arc::from(*handler.contract)),
        method: Some(handler.method.name),
        is_guessed: true,
        ..CallScope::default()
    })
}

#[cfg(feature = "opentelemetry")]
fn export_event(context: &Context, level: tracing::Level, message: &str, fields: &[opentelemetry::KeyValue]) {
    let span = context.span();
    if span.is_recording() {
        let mut attributes =
            vec![opentelemetry::KeyValue::new(crate::telemetry::names::LEVEL, level.as_str())];
        attributes.extend_from_slice(fields);
        span.add_event(message.to_owned(), attributes);
    }
}

// === impl TracingLayer ===

impl Default for TracingLayer {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for TracingLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, spans: LayerContext<'_, S>) {
        let metadata = attributes.metadata();
        let fields = || {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            fields
        };
        if metadata.target() == LogSpan::TARGET {
            // The span of a call is described afterwards.
            if let Some(span) = (metadata.name() != "call").then(|| spans.span(id)).flatten() {
                let service = fields().others.into_iter().find(|field| field.key.as_str() == "service");
                let service = service.map(|service| Arc::from(service.value.as_str()));
                let trace = current_context().map(|context| (context, Instant::now()));
                let scope = CallScope { service, trace, ..CallScope::default() };
                span.extensions_mut().replace(scope);
            }
            return;
        }
        let is_untraced = attributes.is_contextual() && inherited::traced() != Traced::Context;
        if is_untraced || attributes.is_root() || !log_source::is_of_program(metadata.target()) {
            return;
        }
        let parent = match attributes.parent() {
            Some(parent) => spans.span(parent).and_then(|parent| self.context_in(&parent)),
            None => current_context(),
        };
        if let (Some(parent), Some(span)) = (parent, spans.span(id))
            && let Some(node) = enclosing_call(Some(&span)).node.or_else(|| self.process.default_node())
        {
            let program_span = Arc::new(ProgramSpan::new(node, metadata.name(), fields(), parent));
            span.extensions_mut().replace(program_span);
        }
    }

    fn on_record(&self, id: &Id, values: &span::Record<'_>, spans: LayerContext<'_, S>) {
        if let Some(program_span) = spans.span(id).as_ref().and_then(program_span) {
            let mut fields = Fields::default();
            values.record(&mut fields);
            program_span.update(fields);
        }
    }

    fn on_enter(&self, id: &Id, spans: LayerContext<'_, S>) {
        let is_traced = inherited::traced() == Traced::Context;
        // This is all that an untraced call pays.
        if !is_traced && inherited::is_in_handler() {
            return;
        }
        let Some(span) = spans.span(id) else { return };
        if is_traced && span.metadata().target() == LogSpan::TARGET {
            // The current trace is the call's own, or one that the program has chosen.
            entered::enter(id, None);
        } else if let Some(context) = self.context_in(&span)
            && (is_traced || !is_too_old(&span))
        {
            entered::enter(id, Some(context));
        }
    }

    fn on_exit(&self, id: &Id, _spans: LayerContext<'_, S>) {
        entered::exit(id);
    }

    fn on_close(&self, id: Id, spans: LayerContext<'_, S>) {
        let span = spans.span(&id).filter(|span| span.metadata().target() != LogSpan::TARGET);
        if let Some(program_span) = span.as_ref().and_then(program_span) {
            // A span that was never entered starts only now.
            program_span.context(&|| self.usual_exporter());
            program_span.end();
        }
    }

    fn on_event(&self, event: &Event<'_>, spans: LayerContext<'_, S>) {
        let (metadata, mut fields) = (event.metadata(), Fields::default());
        event.record(&mut fields);
        // Other views fold the regular start of an internal service too.
        if *metadata.level() == tracing::Level::INFO
            && log_source::is_of_qmesh(metadata.target())
            && fields.others.iter().any(|field| field.key.as_str() == "internal")
        {
            return;
        }
        let span = spans.event_span(event);
        if let Some(error) = fields.sole_error()
            && let Some(program_span) = span.as_ref().and_then(program_span)
        {
            program_span.fail(error);
        }
        // OpenTelemetry may log while it changes the current context.
        let parent = if event.is_contextual() && !metadata.target().starts_with("opentelemetry") {
            current_context()
        } else {
            event.parent().and(span.as_ref()).and_then(|span| self.context_in(span))
        };
        self.record(metadata, fields, enclosing_call(span.as_ref()), parent);
    }
}

impl_debug!(TracingLayer, it => { has_other_exporter: it.has_other_exporter });
