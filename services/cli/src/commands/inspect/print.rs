//! Prints views as text. Stored text is escaped, and quoted where it is meant for a shell.

use std::io;

use qmesh::{
    __cli::local_time,
    Json,
    inspect::{self, Action, Cell, CellKind, Inspected, Tone, View},
};
use qmesh_terminal::{
    output::{Shade, Table, TableCell, bold, faint, line, prose, shaded},
    text::escaped,
};

use crate::pretty::pretty;

/// The width of a cell's bar, in characters.
const BAR_WIDTH: u64 = 16;

pub(super) fn services(services: &[Inspected]) -> io::Result<()> {
    if services.is_empty() {
        return line("no service has views");
    }
    let mut table = Table::new(["SERVICE", "PAGE", "NODES"]);
    for Inspected { service, inspection, nodes, .. } in services {
        table.row(
            [service, &inspection.title, &nodes.join(", ")]
                .map(|it| TableCell::new(escaped(it), Shade::Plain)),
        );
    }
    table.print()
}

pub(crate) fn view(view: &View) -> io::Result<()> {
    line(bold(&escaped(&view.title)))?;
    for note in &view.notes {
        prose(with_link(note))?;
    }
    let width = view.fields.iter().map(|(label, _)| label.chars().count()).max().unwrap_or(0).min(80);
    for (label, value) in &view.fields {
        line(format!("{}  {}", faint(&format!("{:width$}", escaped(label))), with_link(value)))?;
    }
    for block in &view.blocks {
        line(format!("\n{}", bold(&escaped(&block.title))))?;
        let text = block.text.parse().map_or_else(|_| block.text.clone(), |json| pretty(&json));
        text.lines().try_for_each(|it| line(escaped(it)))?;
    }
    view.tables.iter().try_for_each(table)?;
    let lookups =
        view.lookups.iter().map(|(label, path)| format!("{}: {} TEXT", escaped(label), words(path)));
    let next = Vec::from_iter(lookups.chain(view.actions.iter().map(|it| format!("--run {}", usage(it)))));
    if next.is_empty() { Ok(()) } else { line(format!("\n{}", faint(&next.join("\n")))) }
}

pub(super) fn reply(action: &Action, reply: &Json) -> io::Result<()> {
    line(match serde_json::from_str::<Option<String>>(reply.as_str()) {
        Ok(text) => escaped(&text.unwrap_or_else(|| format!("{}: done", action.label))),
        Err(_other_type) => pretty(reply),
    })
}

fn table(inspect::Table { title, columns, rows, next, .. }: &inspect::Table) -> io::Result<()> {
    line(format!("\n{}", bold(&escaped(title))))?;
    let headings = columns.iter().map(String::as_str).chain(["open", "actions"]);
    let (mut table, missing) = (Table::new(headings.map(|it| escaped(&it.to_uppercase()))), Cell::default());
    for row in rows {
        let cells = (0..columns.len()).map(|at| row.cells.get(at).unwrap_or(&missing));
        let mut links = Vec::from_iter(row.cells.iter().filter_map(|cell| cell.link.as_deref().map(words)));
        links.dedup();
        let more = [links, row.actions.iter().map(usage).collect()]
            .map(|it| TableCell::new(it.join(", "), Shade::Faint));
        table.row(cells.map(|cell| TableCell::new(text(cell), shade(cell))).chain(more));
    }
    if rows.is_empty() { line(faint("none")) } else { table.print() }?;
    next.iter()
        .try_for_each(|cursor| line(faint(&format!("more: --after {}", word(&format!("{title}={cursor}"))))))
}

fn text(cell: &Cell) -> String {
    let text = match cell.text.parse() {
        Ok(unix_ms) if cell.kind == CellKind::Time => local_time::date_and_time(unix_ms),
        _ => escaped(&cell.text),
    };
    cell.bar.map(|it| bar(it) + " ").unwrap_or_default() + &text
}

/// Fills at least one character. The track has no spaces, at which a table would wrap it.
fn bar(thousandths: [u64; 2]) -> String {
    let [start, end] = thousandths.map(|it| (it.min(1000) * BAR_WIDTH + 500) / 1000);
    let start = start.min(BAR_WIDTH - 1);
    (0..BAR_WIDTH).map(|at| if at == start || (start..end).contains(&at) { '█' } else { '·' }).collect()
}

const fn shade(cell: &Cell) -> Shade {
    match cell.tone {
        Tone::Muted => Shade::Faint,
        Tone::Warn => Shade::Warning,
        Tone::Bad => Shade::Bad,
        _ => Shade::Plain,
    }
}

fn with_link(cell: &Cell) -> String {
    let link = cell.link.as_ref().map(|path| faint(&format!(" (open: {})", words(path))));
    shaded(&text(cell), shade(cell)) + &link.unwrap_or_default()
}

/// What follows `--run`.
fn usage(action: &Action) -> String {
    let inputs = action.inputs.iter().map(|input| format!(" --set {}=…", word(&input.name)));
    word(&action.label.to_ascii_lowercase()) + &inputs.collect::<String>()
}

/// The arguments that open a path.
fn words(path: &[String]) -> String {
    let end_of_flags = path.iter().any(|it| it.starts_with('-')).then(|| "--".to_owned());
    Vec::from_iter(end_of_flags.into_iter().chain(path.iter().map(|it| word(it)))).join(" ")
}

/// Quotes text as one word of a shell.
fn word(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-_./:=@".contains(c)) {
        text.to_owned()
    } else if text.contains(char::is_control) {
        format!("$'{}'", text.as_bytes().escape_ascii().to_string().replace(r"\'", r"\x27"))
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_visible_and_stays_on_its_track() {
        assert_eq!(bar([250, 500]), "····████········");
        assert_eq!(bar([0, 0]), "█···············");
        assert_eq!(bar([u64::MAX, 0]), "···············█");
    }
}
