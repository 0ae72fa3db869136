//! Selects the `OTEL_*` variables that concern qmesh.

use std::ffi::OsString;

/// The variables of the SDKs in a node's workers, which share the node's environment.
const OF_WORKERS: [&str; 2] = ["OTEL_PYTHON_", "OTEL_NODE_"];

/// Returns the `OTEL_*` variables with their trimmed values. Empty variables count as not set.
pub(crate) fn otel_variables(all: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<(String, String)> {
    let mut selected = Vec::new();
    for (name, value) in all {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let is_for_qmesh =
            name.starts_with("OTEL_") && !OF_WORKERS.iter().any(|prefix| name.starts_with(prefix));
        if is_for_qmesh && !value.trim().is_empty() {
            selected.push((name.into_owned(), value.trim().to_owned()));
        }
    }
    selected
}
