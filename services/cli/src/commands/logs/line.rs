//! Formats a log record for a terminal. No text of a record can start a line or an escape sequence.

use qmesh::{
    __cli::local_time,
    diagnostics::{LogLevel, LogRecord},
};
use qmesh_terminal::{
    output::{Columns, Shade, coloured},
    text::escaped,
};

/// The field that is shown on indented lines of its own.
const STACK_TRACE: &str = "exception.stacktrace";

/// The time, node, level, service, message, fields and trace of a record.
pub(super) fn format(record: &LogRecord, columns: &Columns, colours: bool) -> String {
    let shaded = |text: &str, shade| coloured(&escaped(text), shade, colours);
    let level_shade = match record.level {
        LogLevel::Error => Shade::Bad,
        LogLevel::Warn => Shade::Warning,
        _ => Shade::Plain,
    };
    let source = match (&record.service, &record.method) {
        (Some(service), Some(method)) => format!("{service}/{method}"),
        (Some(service), None) => service.clone(),
        (None, _) => record.target.clone(),
    };
    let mut parts = vec![format!(
        "{}  {}{}  {}  {} ",
        shaded(&local_time::date_and_time(record.unix_us / 1000), Shade::Faint),
        shaded(&record.node, Shade::Name),
        columns.gap(0, &record.node),
        shaded(&format!("{:5}", record.level), level_shade),
        shaded(&source, Shade::Faint),
    )];
    parts.extend((!record.message.is_empty()).then(|| escaped(&record.message)));
    let mut stack_trace = "";
    for (name, value) in &record.fields {
        let text = match value.as_str() {
            Some(text) if name == STACK_TRACE => {
                stack_trace = text;
                continue;
            }
            Some(text) => escaped(text),
            None => escaped(&value.to_string()),
        };
        parts.push(shaded(&format!("{name}="), Shade::Faint) + &text);
    }
    parts.extend(record.trace.as_ref().map(|trace| shaded(&format!("trace={trace}"), Shade::Faint)));
    stack_trace.lines().fold(parts.join(" "), |all, line| all + "\n    " + &escaped(line))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn control_characters_are_escaped_and_a_stack_trace_is_indented() {
        let record = json!({
            "seq": 1, "unix_us": 0, "node": "till", "level": "warn", "target": "shop", "service": "shop.Cart",
            "method": "add", "trace": "0af7", "message": "sold\nout",
            "fields": { "count": 3, "item": "\u{1b}[31mtea", STACK_TRACE: "one\n\rtwo" },
        });
        let line = format(&serde_json::from_value(record).unwrap(), &Columns::default(), false);
        let expected = r#"  till  WARN   shop.Cart/add  "sold\nout" count=3 item="\u{1b}[31mtea" trace=0af7
    one
    "\rtwo""#;
        assert!(line.ends_with(expected), "{line}");
    }
}
