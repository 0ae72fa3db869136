//! The pages of a workflow: its runs, and the timeline of one.

use std::{ops::Range, time::Duration};

use qmesh::{
    Status,
    durable::StoredResponse,
    inspect::{Action, Cell, InputKind, PAGE_ROWS, Request, Row, Table, Tone, View},
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    COUNTED_MAX,
    search::{Filter, Listed, attribute_value},
    stored::{Stored, unavailable},
};
use crate::{
    contract::{RunInfo, RunStatus},
    head::INPUT_ROW,
    inbox::{self, Message, Source},
    journal::{self, Entry, Kind, Outcome},
    schedule, value,
};

pub(super) async fn list(stored: &Stored, request: &Request, filter: &Filter) -> Result<View, Status> {
    let subject = match (filter.statuses.first(), filter.attributes.first_key_value()) {
        (Some(status), _) => Some(format!("Runs that are {status}")),
        (_, Some((name, value))) => Some(format!("Runs with {}", attribute_value(name, value))),
        _ => None,
    };
    let is_overview = subject.is_none();
    let mut view = View::new(subject.unwrap_or_else(|| stored.workflow.to_string()))
        .lookup("Open the run with the id", &["run"])
        .lookup("Find runs with the attribute NAME=VALUE", &["attribute"]);
    if is_overview && !stored.settings.schedules.is_empty() {
        view = view.table(schedules(stored).await?);
    }
    for status in RunStatus::ALL.into_iter().filter(|_| is_overview) {
        let (name, count) =
            (status.to_string(), stored.ids(&Filter::of_status(Some(status)), "", COUNTED_MAX).await?.len());
        let mut cell = Cell::from(count).tone(tone(status)).link(&["status", &name]);
        cell.text.extend((count == COUNTED_MAX).then_some('+'));
        view = view.field(&name, cell);
    }
    let after = request.after.get("Runs").cloned().unwrap_or_default();
    let rows = stored.runs(filter, after, PAGE_ROWS + 1).await?.into_iter().map(|Listed { id, run }| {
        let row = Row::new(Cell::from(&id).link(&["run", &id])).cell(status_cell(run.status));
        (id, row.cell(Cell::time(run.started_ms)).cell(run.version).cell(run.detail))
    });
    Ok(view.table(Table::new("Runs", &["Id", "Status", "Started", "Version", "Detail"]).page(rows)))
}

async fn schedules(stored: &Stored) -> Result<Table, Status> {
    let mut table = Table::new("Schedules", &["Name", "Times", "Overlap", "Next", "Latest run", "Skipped"]);
    for (name, defined) in &stored.settings.schedules {
        let state = stored.catalog.state(&schedule::key(name)).await.map_err(unavailable)?;
        let state = state.and_then(|state| state.schedule).unwrap_or_default();
        let latest = state.last.map(|time| schedule::run_id(name, time));
        let row =
            Row::new(name).cell(defined.times.name()).cell(format!("{:?}", defined.overlap).to_lowercase());
        let row = row.cell(state.due.or(state.next).map(Cell::time));
        table.rows.push(row.cell(latest.map(|id| Cell::from(&id).link(&["run", &id]))).cell(state.skipped));
    }
    Ok(table)
}

pub(super) async fn run(stored: &Stored, request: &Request, id: &str, now: u64) -> Result<View, Status> {
    let head = stored.head(id).await?;
    let RunInfo {
        status,
        detail,
        version,
        restarts,
        started_ms,
        since_ms,
        progress,
        output,
        attributes,
        untaken_signals,
    } = &head.info;
    let untaken = Vec::from_iter(untaken_signals.iter().map(|(name, count)| format!("{name} ({count})")));
    let mut view = View::new(id)
        .field("status", status_cell(*status))
        .field("started", Cell::time(*started_ms))
        .field(if status.has_ended() { "ended" } else { "since" }, Cell::time(*since_ms))
        .field("version", version.to_string());
    view.notes.extend((!detail.is_empty()).then(|| Cell::from(detail).tone(tone(*status))));
    let optional = [
        ("restarts", (*restarts > 0).then(|| restarts.to_string())),
        ("resumptions", (head.resumes > 0).then(|| head.resumes.to_string())),
        ("untaken signals", (!untaken.is_empty()).then(|| untaken.join(", "))),
        ("parent", head.parent.as_ref().map(|it| format!("{} {}", it.workflow, it.id))),
        ("stopped by", head.stop.as_ref().filter(|_| !status.has_ended()).map(|it| it.message().to_owned())),
        ("cancellation", (head.is_cancelled && !status.has_ended()).then(|| "requested".to_owned())),
        ("trace", head.trace().trace_id()),
    ];
    view.fields.extend(optional.into_iter().filter_map(|(label, it)| Some((label.to_owned(), it?.into()))));
    for attribute in attributes.iter().map(|(name, value)| attribute_value(name, value)) {
        view = view.field("attribute", Cell::from(&attribute).link(&["attribute", &attribute]));
    }
    if let Some((_, input)) = stored.rows(id, &INPUT_ROW[..1], 1).await?.first() {
        view = view.block("Input", &preview(input));
    }
    for (title, value) in
        [("Progress", progress), ("Output", output)].into_iter().filter(|(_, it)| !it.is_null())
    {
        view = view.block(title, &value.to_string());
    }
    let whole = *started_ms..if status.has_ended() { *since_ms } else { now };
    let timeline =
        Table::new("Timeline", &["#", "Branch", "Operation", "Started", "Took", "Failures", "Result"]);
    let row = |number, entry| {
        let mut row = entry_row(number, &entry, &whole, *status);
        if entry.outcome.is_none() && entry.error.is_some() && !status.has_ended() {
            row.actions
                .push(Action::new("Skip", "skip").argument("id", id).confirm(format!("Give up {entry}?")));
        }
        row
    };
    view = view.table(page(stored, request, id, timeline, journal::ROWS, row).await?);
    if head.messages > 0 {
        let table = Table::new("Signals not taken", &["Name", "Arrived", "Value"]);
        let row = |_,
                   Message {
                       source: Source::Signal(name) | Source::Child(name) | Source::Grant(name),
                       at,
                       value,
                   }| { Row::new(name).cell(Cell::time(at)).cell(preview(&value)) };
        view = view.table(page(stored, request, id, table, inbox::ROWS, row).await?);
    }
    view.actions = actions(id, *status);
    Ok(view)
}

fn actions(id: &str, status: RunStatus) -> Vec<Action> {
    let action = |label: &str| Action::new(label, &label.to_lowercase()).argument("id", id);
    let retry = matches!(status, RunStatus::Blocked | RunStatus::Retrying).then(|| action("Retry"));
    let always = [
        action("Cancel").confirm(format!("Stop and compensate {id:?}?")),
        action("Terminate").confirm(format!("End {id:?} without compensation?")),
        action("Signal").input("name", InputKind::Line).input("value", InputKind::Json),
    ];
    let resume = (status == RunStatus::Failed).then(|| action("Resume").input("from", InputKind::Line));
    retry.into_iter().chain(always).filter(|_| !status.has_ended()).chain(resume).collect()
}

/// Fills a table from the run's rows with this prefix.
async fn page<T: DeserializeOwned>(
    stored: &Stored,
    request: &Request,
    id: &str,
    table: Table,
    prefix: &str,
    row: impl Fn(u64, T) -> Row,
) -> Result<Table, Status> {
    let after = request.after.get(&table.title).map_or(prefix, String::as_str);
    Ok(table.page(stored.rows(id, after, PAGE_ROWS + 1).await?.into_iter().map_while(|(id, content)| {
        let number = id.strip_prefix(prefix)?.parse().ok()?;
        let unreadable = |why| Row::new(Cell::from(why).tone(Tone::Bad));
        Some((id, value::decode(&content).map_or_else(unreadable, |it| row(number, it))))
    })))
}

fn entry_row(number: u64, entry: &Entry, whole: &Range<u64>, status: RunStatus) -> Row {
    let Entry { kind, name, started, ended, outcome, error, until, .. } = entry;
    let is_unused =
        *kind == Kind::Undo && outcome.is_none() && error.is_none() && entry.unknown_since.is_none();
    let result = match (outcome, error, until) {
        (Some(Outcome::Stopped(stop)), ..) if stop.is_cancelled() => {
            Cell::from("cancelled").tone(Tone::Muted)
        }
        (Some(Outcome::Value(body) | Outcome::Response(StoredResponse { body, error: None, .. })), ..) => {
            // Most null values are `()`.
            Some(preview(body)).filter(|it| it != "null").map_or_else(|| "done".into(), Cell::from)
        }
        (Some(Outcome::Done), ..) => {
            entry.first.map_or_else(|| "done".to_owned(), |it| format!("branch {number}.{it} won")).into()
        }
        (Some(outcome), ..) => Cell::from(outcome.error()).tone(Tone::Bad),
        (None, Some(error), _) => {
            Cell::from(error).tone(if entry.is_blocked { Tone::Bad } else { Tone::Warn })
        }
        _ if is_unused => Cell::from("registered").tone(Tone::Muted),
        _ if status.has_ended() => Cell::from("abandoned").tone(Tone::Muted),
        (None, _, Some(until)) => format!("{} left", duration(until.saturating_sub(whole.end)).text).into(),
        (None, None, None) => "open".into(),
    };
    let end = ended.unwrap_or(whole.end);
    let took = duration(end.saturating_sub(*started)).bar(*started..end, whole.clone()).tone(result.tone);
    let child = entry.child.as_ref().map(|it| format!(" ({} {})", it.workflow, it.id)).unwrap_or_default();
    let resumed = (entry.resumptions > 0).then(|| format!(" (interrupted {}×)", entry.resumptions));
    Row::new(number)
        .cell(entry.branch.map(|(fork, index)| format!("{fork}.{index}")))
        .cell(format!("{kind} {name}{child}{}", resumed.unwrap_or_default()))
        .cell(Cell::time(*started))
        .cell((!is_unused).then_some(took))
        .cell(Cell::from(entry.failures).tone(Tone::Warn))
        .cell(result)
}

fn duration(ms: u64) -> Cell {
    Duration::from_millis(ms).into()
}

fn preview(encoded: &[u8]) -> String {
    value::decode::<Value>(encoded)
        .map_or_else(|_no_json| format!("{} bytes", encoded.len()), |it| it.to_string())
}

fn status_cell(status: RunStatus) -> Cell {
    Cell::from(status.to_string()).tone(tone(status))
}

const fn tone(status: RunStatus) -> Tone {
    match status {
        RunStatus::Blocked => Tone::Bad,
        RunStatus::Retrying | RunStatus::Failed | RunStatus::Terminated => Tone::Warn,
        _ => Tone::Plain,
    }
}
