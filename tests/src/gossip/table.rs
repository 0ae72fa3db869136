//! Writes the figures as a Markdown table.

use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};

use super::{Figures, traffic::TYPES};

/// A table with one line for each mesh.
#[must_use]
pub fn table(all: &[Figures]) -> String {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header([
        "interval",
        "nodes",
        "KB/s per node",
        "messages/s per node",
        "CPU ms/s per node",
        "join s",
        "kill s",
        "false alarms",
        "churn: KB/s",
        &TYPES.join(" / "),
        "before compression",
        "join s, p50 / max",
        "kill s, p50 / max",
        "false alarms",
    ]);
    for column in table.column_iter_mut() {
        column.set_cell_alignment(CellAlignment::Right);
    }
    for figures in all {
        table.add_row([
            format!("{} ms", figures.interval_ms),
            figures.shape.nodes.to_string(),
            format!("{:.2}", figures.bytes_per_node_s / 1e3),
            format!("{:.0}", figures.messages_per_node_s),
            format!("{:.2}", figures.cpu_us_per_node_s / 1e3),
            format!("{:.2}", figures.join_s),
            format!("{:.2}", figures.kill_s),
            figures.changes_at_rest.to_string(),
            format!("{:.2}", figures.churn.bytes_per_node_s / 1e3),
            by_type(figures.churn.sent_by_type),
            by_type(figures.churn.plain_by_type),
            figures.churn.join_s.map(|seconds| format!("{seconds:.2}")).join(" / "),
            figures.churn.kill_s.map(|seconds| format!("{seconds:.2}")).join(" / "),
            figures.churn.false_alarms.to_string(),
        ]);
    }
    table.to_string()
}

fn by_type(bytes: [f64; TYPES.len()]) -> String {
    bytes.map(|bytes| format!("{:.1}", bytes / 1e3)).join(" / ")
}
