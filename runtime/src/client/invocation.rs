//! State common to calls, calls with streams and one-way sends: the method, its options, the telemetry
//! record, and dispatch through the client's layers.

use std::{mem::ManuallyDrop, sync::Arc};

use erased_serde::Serialize;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::{
    call::{Failure, Method, Reason},
    client::{CallOptions, Client, counting::TypedMethod},
    layer::{CallFacts, LayeredAnswer, Responding, Response},
    service::Contract,
    telemetry::{
        self, CallShape, CallTrace, CalledMethod, MeasuredMethod, MethodName, RecordedCall,
        RetentionDecision, Trace, UnretainedFailure,
    },
};

/// One invocation of a method by a client, from setting its options to completion.
pub(crate) struct Invocation<C: Contract> {
    pub(crate) client: Client<C>,
    pub(crate) method: usize,
    pub(crate) options: CallOptions,
    /// The start time, or `None` if not yet started.
    pub(crate) started_at: Option<Instant>,
    /// The telemetry record. Taken when the invocation completes.
    recorded: Recorded,
    /// Whether this is the copy that the client's layers have forwarded. Telemetry records only the original.
    is_below_layers: bool,
}

/// An optional record. Most invocations have none, and the compiler's own drop code saves registers before it
/// checks for that.
#[derive(Default)]
struct Recorded(ManuallyDrop<Option<Box<RecordedCall>>>);

impl Drop for Recorded {
    #[inline]
    fn drop(&mut self) {
        if self.0.is_some() {
            self.clear();
        }
    }
}

impl Recorded {
    #[cold]
    #[inline(never)]
    fn clear(&mut self) {
        *self.0 = None;
    }
}

impl<C: Contract> Invocation<C> {
    // With a plain `inline`, each one-way send pays for a call and a copy.
    #[inline(always)]
    pub(crate) fn new(client: Client<C>, method: usize) -> Self {
        let options = CallOptions::of(&client.route().selection);
        Self {
            client,
            method,
            options,
            started_at: None,
            recorded: Recorded::default(),
            is_below_layers: false,
        }
    }

    pub(crate) fn method_name(&self) -> &'static str {
        C::METHODS.get(self.method).map_or("", |method| method.name)
    }

    /// Makes the sampling decision, and records the invocation if it is traced or a control client is
    /// watching the traffic. Must be called before the invocation starts.
    #[inline]
    pub(crate) fn record(&mut self, arguments: &dyn Serialize) {
        if self.is_below_layers {
            return;
        }
        if self.options.trace.is_undecided() {
            self.record_in_current_trace(arguments);
        } else {
            self.record_in_explicit_trace(arguments);
        }
    }

    /// Counts a call for the node's history. Must follow [`record`](Self::record).
    #[inline]
    pub(crate) fn count(&mut self) {
        if !self.is_below_layers && !self.client.route().history.skips(self.method) {
            self.sample();
        }
    }

    #[cold]
    fn sample(&mut self) {
        let method = TypedMethod { contract: C::NAME, number: self.method };
        RecordedCall::add_sample(
            &mut self.recorded.0,
            self.client.route().sample(self.client.node(), method),
        );
    }

    /// Like [`record`](Self::record), for an invocation whose caller has set the trace explicitly.
    #[cold]
    fn record_in_explicit_trace(&mut self, arguments: &dyn Serialize) {
        let Trace::Of(given) = self.options.trace.clone() else { return };
        telemetry::adopt(&given.span_parent.context, || self.record_in_current_trace(arguments));
    }

    #[inline]
    fn record_in_current_trace(&mut self, arguments: &dyn Serialize) {
        let telemetry = self.client.node().telemetry();
        // `retention` decides whether the trace is stored. `watched` is set while a control client watches
        // the traffic.
        let retention = telemetry.retention();
        let has_telemetry = retention != RetentionDecision::No || telemetry.is_on();
        if has_telemetry || telemetry.watched().is_some() {
            self.record_now(arguments, has_telemetry.then_some(retention));
        }
    }

    #[cold]
    fn record_now(&mut self, arguments: &dyn Serialize, retention: Option<RetentionDecision>) {
        let Some(method) = C::METHODS.get(self.method) else { return };
        let recorded = retention.and_then(|retention| self.begin_record(method, retention));
        let guest = self.client.route().spec.guest.iter();
        let recorded = recorded.map(|recorded| guest.fold(recorded, RecordedCall::requested_by));
        let watched = self.client.node().telemetry().watched().and_then(|watch| {
            let service = self.client.service_name();
            let called = CalledMethod { service, method: method.name, guest: None };
            watch.call(called, &|| self.options.trace(), &|| telemetry::tap_payload(arguments))
        });
        self.options.watched.clone_from(&watched);
        *self.recorded.0 = RecordedCall::watched(recorded, watched).map(Box::new);
    }

    fn begin_record(&mut self, method: &Method, retention: RetentionDecision) -> Option<RecordedCall> {
        let node = self.client.node();
        let target = MethodName { service: self.client.service_name(), method: method.name };
        let metrics = self
            .client
            .route()
            .metrics(node, C::NAME, C::METHODS)
            .map(|metrics| MeasuredMethod { metrics, number: self.method });
        let CallTrace { trace, recorded } =
            telemetry::begin(node.telemetry(), target, CallShape::of(method), metrics, retention);
        self.options.trace = trace;
        recorded
    }

    /// Finishes the invocation: completes its record, and adds the method to any failure.
    #[inline]
    pub(crate) fn end<T, E: 'static>(
        &mut self,
        answer: Result<Result<T, E>, Failure>,
    ) -> Result<Result<T, E>, Failure> {
        if matches!(answer, Ok(Ok(_))) && self.recorded.0.is_none() {
            answer
        } else {
            self.end_slow_path(answer)
        }
    }

    /// The slow path of [`end`](Self::end), for a failed or recorded invocation.
    #[cold]
    fn end_slow_path<T, E: 'static>(
        &mut self,
        answer: Result<Result<T, E>, Failure>,
    ) -> Result<Result<T, E>, Failure> {
        let recorded = self.recorded.0.take();
        if !matches!(answer, Ok(Ok(_))) {
            self.count_failure();
        }
        let (failed_calls, service) =
            (&self.client.node().diagnostics().failed_calls, self.client.service_name());
        match &answer {
            Ok(Err(error)) if !self.is_below_layers => {
                failed_calls.record_error(service, C::error_code(error));
            }
            Err(failure) if !self.is_below_layers => {
                failed_calls.record_typed(service, failure);
                self.report_failure(recorded.as_deref(), failure);
            }
            _ => {}
        }
        if let Some(mut recorded) = recorded {
            let code = if let Ok(Err(error)) = &answer { C::error_code(error) } else { None };
            recorded.describe(self.client.node().telemetry(), self.key(), code);
            recorded.end(&answer);
        }
        answer.map_err(|failure| {
            let caller = self.client.node().telemetry().calling_method();
            let failure = failure.of(self.client.service_name(), self.method_name()).made_by(caller);
            failure.traced(self.options.trace().id())
        })
    }

    #[cold]
    fn count_failure(&self) {
        if let Some(Method { one_way, .. }) = C::METHODS.get(self.method).filter(|_| !self.is_below_layers) {
            let method = TypedMethod { contract: C::NAME, number: self.method };
            self.client.route().count_failure(self.client.node(), method, *one_way);
        }
    }

    /// Reports a failure to telemetry, which creates a span for it, unless the invocation already has a span.
    #[cold]
    fn report_failure(&self, recorded: Option<&RecordedCall>, failure: &Failure) {
        let is_recorded = recorded.is_some_and(RecordedCall::has_span);
        let Some(method) = C::METHODS.get(self.method).filter(|_| !is_recorded) else { return };
        let shape = CallShape::of(method);
        let method = MethodName { service: self.client.service_name(), method: method.name };
        let peer = failure.endpoint();
        let unretained = UnretainedFailure {
            method,
            shape,
            is_served: false,
            since: self.started_at,
            peer,
            key: self.key(),
            failure,
        };
        self.client.node().telemetry().failed(unretained);
    }

    fn key(&self) -> Option<&str> {
        self.options.labels.key().map(|key| &**key.text())
    }

    /// Passes the invocation to the client's layers. `forward` continues it below them.
    pub(crate) fn through_layers<T: LayeredAnswer, F>(
        &self,
        forward: impl FnOnce(Self) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Failure>>
    where
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let responding = self.forward_through_layers(Box::new(|below| {
            let answer = forward(below);
            Box::pin(async { answer.await.map(Response::of) })
        }));
        Box::pin(async { responding?.await?.into_answer() })
    }

    /// The part of [`through_layers`](Self::through_layers) that all methods of the contract share.
    fn forward_through_layers(
        &self,
        forward: Box<dyn FnOnce(Self) -> Responding + Send>,
    ) -> Result<Responding, Failure> {
        let no_layers = || Failure::not_sent(Reason::Unavailable, "the client has no layers");
        let (layers, facts) = (self.client.layers.clone().ok_or_else(no_layers)?, self.call_facts()?);
        let (client, method, options) = (self.client.without_layers(), self.method, self.options.clone());
        let deadline = facts.deadline;
        let continue_below = move |metadata| {
            let options = options.after_layers(deadline, metadata);
            forward(Self { options, is_below_layers: true, ..Self::new(client, method) })
        };
        Ok(layers.call(facts, Box::new(continue_below)))
    }

    /// Returns the layers' view of the invocation.
    ///
    /// # Errors
    /// *Not sent*, if the options are invalid or the call may not start.
    fn call_facts(&self) -> Result<CallFacts, Failure> {
        let terms = self.options.terms_on(self.client.node(), self.client.route(), self.method)?;
        Ok(CallFacts {
            contract: C::NAME,
            service: Arc::clone(self.client.service_name()),
            method: self.method_name(),
            caller: None,
            deadline: Some(terms.deadline()),
            metadata: self.options.labels.metadata().cloned(),
            cancel: None,
            forward_state: Arc::default(),
        })
    }
}
