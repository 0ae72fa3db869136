//! Measures an outgoing call while a control client is watching the node's traffic.

use std::{io, sync::Arc};

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    call::{
        Failure,
        inherited::{self, Handler},
    },
    report::Tapped,
    telemetry::{
        moment::Moment,
        names::Status,
        trace::Trace,
        watch::{
            Direction, FlowGuard, FlowKey, MEASURING, Relaxed, TAPPING, Watch, taps::ServiceTap, waits::Wait,
        },
    },
    time::{duration::micros, wall_clock::unix_ms},
};

/// The maximum size of the arguments as JSON that a tap shows. Larger arguments are replaced by a notice.
const PAYLOAD_BYTES_MAX: usize = 2048;

/// A watched outgoing call, from its first poll to its completion.
pub(crate) struct WatchedCall {
    watch: Arc<Watch>,
    /// The calling service or control client. Empty if the call comes from neither.
    from: String,
    service: String,
    method: String,
    /// When the call started.
    since: Instant,
    trace: Option<String>,
    /// The number of calls that this call stands for, if it is sampled for measurement.
    weight: Option<u64>,
    /// The taps that capture this call. A *tap* shows individual calls to a control client (`qmesh tap`).
    taps: Vec<Arc<ServiceTap>>,
    payload: Option<Payload>,
    /// `None` once the call has ended.
    progress: Mutex<Option<CallProgress>>,
}

/// The progress of a call.
#[derive(Debug, Default)]
struct CallProgress {
    /// The node of the current attempt. Empty if there is none yet.
    node: String,
    /// The guard that counts the call in its *flow*: the statistics for its caller, method and target node.
    flow: Option<FlowGuard>,
    /// The call's slot in the list of handler waits. `None` if no handler waits for the call, and
    /// `Some(None)` if the list was full.
    waits: Option<Option<usize>>,
    /// The caller's own description of the call, or empty.
    summary: String,
}

/// The arguments of a call as JSON, or why they cannot be shown.
pub(crate) type Payload = Result<Value, String>;

/// The method that is called, and the caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CalledMethod<'a> {
    pub(crate) service: &'a str,
    pub(crate) method: &'a str,
    /// The control client on whose behalf this node calls. `None` for the node's own calls.
    pub(crate) guest: Option<&'a crate::call::Caller>,
}

impl Watch {
    /// Starts measuring a call. Returns `None` if no client is watching. `trace` and `payload`, which returns
    /// the arguments as JSON, are called only if their results are needed.
    #[cold]
    pub(crate) fn call(
        self: &Arc<Self>,
        target: CalledMethod<'_>,
        trace: &dyn Fn() -> Trace,
        payload: &dyn Fn() -> Payload,
    ) -> Option<Arc<WatchedCall>> {
        let active = self.active.load(Relaxed);
        let weight = self.sample_weight();
        let taps =
            if active & TAPPING == 0 { Vec::new() } else { self.taps.of(target.service, Instant::now()) };
        let handler = inherited::handler();
        let waits = handler.filter(|_| active & MEASURING != 0 && target.guest.is_none());
        if weight.is_none() && taps.is_empty() && waits.is_none() {
            return None;
        }
        let (now, trace) = (Instant::now(), trace().id());
        let payload = taps.iter().any(|tap| tap.shows_payloads(now)).then(|| {
            let is_admitted = taps.iter().any(|tap| tap.shows_payloads(now) && tap.admits_payload(now));
            if is_admitted { payload() } else { Err("too many calls were made in that second".to_owned()) }
        });
        let waits = waits.map(|handler| self.waits.begin(self.wait(handler, target, now, trace.clone())));
        let from = match (target.guest, handler) {
            (Some(guest), _) => guest.to_string(),
            (None, Some(handler)) => self.names.of(handler),
            (None, None) => String::new(),
        };
        Some(Arc::new(WatchedCall {
            watch: Arc::clone(self),
            from,
            service: target.service.to_owned(),
            method: target.method.to_owned(),
            since: now,
            trace,
            weight,
            taps,
            payload,
            progress: Mutex::new(Some(CallProgress { waits, ..CallProgress::default() })),
        }))
    }

    fn wait(
        &self,
        handler: Handler,
        target: CalledMethod<'_>,
        since: Instant,
        trace: Option<String>,
    ) -> Wait {
        let handler = inherited::numbered(handler, || self.waits.number());
        let (service, method) = (target.service.to_owned(), target.method.to_owned());
        Wait { handler, from: self.names.of(handler), service, method, node: String::new(), since, trace }
    }
}

impl WatchedCall {
    /// Records that an attempt goes to the named node.
    #[cold]
    pub(crate) fn set_target(&self, node: &str) {
        let mut progress = self.progress.lock();
        let Some(progress) =
            progress.as_mut().filter(|progress| progress.node != node || progress.flow.is_none())
        else {
            return;
        };
        node.clone_into(&mut progress.node);
        progress.flow = self.begin(node);
        if let Some(Some(slot)) = progress.waits {
            self.watch.waits.set_target(slot, node);
        }
    }

    fn begin(&self, node: &str) -> Option<FlowGuard> {
        let (from, node) = (self.from.clone(), node.to_owned());
        let names = FlowKey { from, node, service: self.service.clone(), method: self.method.clone() };
        self.weight.map(|weight| self.watch.flows.begin(Direction::Calls, names, weight))
    }

    /// Sets the caller's own description of the call, for taps.
    pub(crate) fn set_summary(&self, summary: &str) {
        if let Some(progress) = &mut *self.progress.lock() {
            summary.clone_into(&mut progress.summary);
        }
    }

    /// Records the end of the call.
    pub(crate) fn end(&self, status: Status, failure: Option<&Failure>) {
        let Some(progress) = self.progress.lock().take() else { return };
        let took = self.since.elapsed();
        if let Some(flow) = progress.flow.or_else(|| self.begin("")) {
            flow.end(status, took);
        }
        if let Some(slot) = progress.waits {
            self.watch.waits.end(slot);
        }
        if self.taps.is_empty() {
            return;
        }
        let payload = self.payload.clone();
        let detail = match failure {
            Some(failure) if progress.summary.is_empty() => failure.detail().to_owned(),
            Some(failure) => format!("{}: {}", progress.summary, failure.detail()),
            None => progress.summary,
        };
        let tapped = Tapped {
            seq: 0,
            unix_ms: unix_ms(Moment::now().wall),
            service: self.service.clone(),
            method: self.method.clone(),
            caller: self.watch.node.clone(),
            from: self.from.clone(),
            node: progress.node,
            status: status.code().to_owned(),
            detail,
            duration_us: micros(took),
            trace: self.trace.clone(),
            payload_missing: payload.as_ref().and_then(|payload| payload.as_ref().err().cloned()),
            payload: payload.and_then(Result::ok),
        };
        for tap in &self.taps {
            tap.push(tapped.clone());
        }
    }
}

/// Serializes a call's arguments as JSON for a tap, up to the size limit. The error is displayed after "no
/// arguments: ", so its "they" refers to the arguments.
pub(crate) fn tap_payload(arguments: &dyn erased_serde::Serialize) -> Payload {
    let mut bytes = LimitedWriter(Vec::new());
    let mut json = serde_json::Serializer::new(&mut bytes);
    match arguments.serialize(serde_stacker::Serializer::new(&mut json)) {
        Ok(()) => serde_json::from_slice(&bytes.0).map_err(|error| error.to_string()),
        Err(error) if error.is_io() => Err(format!("they are more than {PAYLOAD_BYTES_MAX} bytes of JSON")),
        Err(error) => Err(format!("they cannot be serialized as JSON: {error}")),
    }
}

/// A writer that fails when its content would exceed `PAYLOAD_BYTES_MAX` bytes.
struct LimitedWriter(Vec<u8>);

// === impl LimitedWriter, WatchedCall ===

impl io::Write for LimitedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > PAYLOAD_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl_debug!(WatchedCall, it => { service: it.service, method: it.method });
