//! The tracing settings of qmesh. Each is measured as a separate system, on one thread.

use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use qmesh::{Config, Telemetry, diagnostics::Sampling};
use qmesh_bench_harness::system::Threads;

use super::placement::Placement;

/// Which calls are traced.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tracing {
    /// The default: the node retains some traces itself.
    ByDefault,
    /// No calls are traced.
    Off,
    /// This fraction of the calls, with the OpenTelemetry SDK. The node itself retains no traces.
    Sampled(f64),
}

/// Nodes that trace no calls.
pub(crate) enum Unrecorded {}

/// Nodes with a tracer that samples no call.
pub(crate) enum Unsampled {}

/// Nodes with a tracer that samples one call in a hundred.
pub(crate) enum SampledInPart {}

/// Nodes with a tracer that samples all calls.
pub(crate) enum Sampled {}

/// An exporter that discards all spans.
#[derive(Debug)]
struct NullExporter;

impl Tracing {
    pub(super) const fn configure(self, config: &mut Config) {
        if !matches!(self, Self::ByDefault) {
            config.kept_traces_per_second = 0;
        }
    }

    pub(super) fn telemetry(self) -> Telemetry {
        let Self::Sampled(fraction) = self else { return Telemetry::none() };
        let provider = SdkTracerProvider::builder().with_batch_exporter(NullExporter).build();
        let sampling = if fraction > 0.0 { Sampling::Ratio(fraction) } else { Sampling::Never };
        Telemetry::none().traces(&provider, sampling)
    }
}

// === impl NullExporter ===

impl SpanExporter for NullExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        drop(batch);
        Ok(())
    }
}

macro_rules! traced {
    ($($system:ident = $name:literal, $tracing:expr;)+) => {
        $(impl Placement for $system {
            const NAME: &'static str = $name;
            const THREADS: Threads = Threads::One;
            const SHARDS: usize = 0;
            const SCENARIOS: &'static [&'static str] = &["calls64"];
            const TRACING: Tracing = $tracing;
        })+
    };
}

traced! {
    Unrecorded = "qmesh-unrecorded", Tracing::Off;
    Unsampled = "qmesh-unsampled", Tracing::Sampled(0.0);
    SampledInPart = "qmesh-sampled-1%", Tracing::Sampled(0.01);
    Sampled = "qmesh-sampled", Tracing::Sampled(1.0);
}
