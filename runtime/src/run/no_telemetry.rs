//! A no-op telemetry export, for programs without the `telemetry` feature.

use crate::{
    run::{Probes, parse::addresses::HttpAddress, problem::ProgramError},
    telemetry::{Telemetry, otel_variables},
};

/// A no-op export.
#[derive(Debug)]
pub struct Exporting;

impl Exporting {
    /// Starts the no-op export, and warns of the `OTEL_*` variables, which have no effect.
    ///
    /// # Errors
    /// Fails if the settings request metrics.
    #[expect(clippy::unused_async, reason = "the export of the feature `telemetry` binds a socket")]
    pub async fn begin(
        _name: &str,
        _version: Option<&str>,
        metrics: Option<HttpAddress>,
        _probes: Probes,
    ) -> Result<Self, ProgramError> {
        if metrics.is_none() {
            warn_of_variables();
            return Ok(Self);
        }
        Err(ProgramError::usage("this program is built without metrics, and a setting asks for them").hint(
            "build it with the feature `telemetry` of the crate `qmesh`\nor remove the setting `metrics`",
        ))
    }

    /// Returns `None`, since no metrics are served.
    #[must_use]
    pub const fn address(&self) -> Option<HttpAddress> {
        None
    }

    /// No telemetry.
    pub fn telemetry(&self) -> Telemetry {
        Telemetry::none()
    }

    /// Returns immediately.
    #[expect(clippy::unused_async, reason = "the export of the feature `telemetry` flushes here")]
    pub async fn end(self) {}
}

fn warn_of_variables() {
    let mut names = Vec::new();
    for (name, value) in otel_variables(std::env::vars_os()) {
        if name == "OTEL_SDK_DISABLED" && value.eq_ignore_ascii_case("true") {
            return;
        }
        // `none` asks for what this program does anyway.
        if !value.eq_ignore_ascii_case("none") {
            names.push(name);
        }
    }
    if !names.is_empty() {
        tracing::warn!(
            target: "qmesh::run", variables = %names.join(","),
            "OTEL_* variables are ignored: build this program with the feature `telemetry` of the crate `qmesh`"
        );
    }
}
