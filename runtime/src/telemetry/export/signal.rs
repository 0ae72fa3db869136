//! The kinds of telemetry, which OpenTelemetry calls signals.

/// A kind of telemetry with its own exporter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    Traces,
    Metrics,
    Logs,
}

impl Signal {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Traces => "traces",
            Self::Metrics => "metrics",
            Self::Logs => "logs",
        }
    }

    /// The variable that switches the export on or off.
    pub(super) fn exporter_variable(self) -> String {
        format!("OTEL_{}_EXPORTER", self.name().to_ascii_uppercase())
    }

    /// The variable that sets an option, such as `TIMEOUT`, for this signal alone.
    pub(super) fn option_variable(self, option: &str) -> String {
        format!("OTEL_EXPORTER_OTLP_{}_{option}", self.name().to_ascii_uppercase())
    }
}
