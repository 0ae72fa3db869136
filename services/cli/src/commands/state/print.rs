//! Output that the commands for stored state share.

use qmesh_terminal::output::{self, OutputFormat};
use serde_json::Value;

/// Keeps stored text on one line, and free of escape sequences.
pub(super) fn escaped(text: &str) -> String {
    if text.contains(char::is_control) { format!("{text:?}") } else { text.to_owned() }
}

pub(crate) fn report(facts: &Value, text: &str, output: OutputFormat) -> anyhow::Result<()> {
    Ok(if output == OutputFormat::Json { output::json(facts) } else { output::line(text) }?)
}
