//! The screen of `qmesh top`.

use qmesh::diagnostics::rates::{EndpointRow, HumanRate, HumanShare, MeshRates, NodeRow, ServiceRow};
use qmesh_terminal::text;
use ratatui::{
    Frame,
    layout::{Alignment, Constraint, Layout, Rect},
    style::{Color, Modifier, Style, Stylize as _},
    text::{Line, Span},
    widgets::{Block, BorderType, Cell, Clear, Paragraph, Row, Table as Widget, TableState},
};

use crate::top::{
    columns::{Column, TableRow, Tone},
    findings,
    view_state::{self, Detail, HISTORY_MAX, Pane, Table, ViewState},
};

/// Below this height, only one table is shown.
const ALL_TABLES_HEIGHT_MIN: u16 = 24;
/// Below this width, the two lower tables are stacked instead of side by side.
const SIDE_BY_SIDE_WIDTH_MIN: u16 = 120;
/// The width of the trend column.
const TREND_WIDTH: u16 = 12;

/// A visible column, and its index among all columns.
struct ShownColumn<R: 'static> {
    index: usize,
    column: &'static Column<R>,
}

/// Draws the screen.
pub(crate) fn draw(frame: &mut Frame<'_>, view: &ViewState, snapshot: &MeshRates) {
    let deadlocks = u16::try_from(snapshot.deadlocks.len().min(3)).unwrap_or(0);
    let banner = findings::banner(view);
    let [header, deadlock_area, banner_area, body, footer] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(deadlocks),
        Constraint::Length(u16::try_from(banner.len()).unwrap_or(0)),
        Constraint::Min(3),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    draw_header(frame, header, view, snapshot);
    draw_deadlocks(frame, deadlock_area, snapshot);
    frame.render_widget(Paragraph::new(banner), banner_area);
    match &view.detail {
        Some(Detail::Findings) => findings::draw(frame, body, view),
        Some(Detail::Service(name)) => draw_service(frame, body, name, snapshot),
        Some(Detail::Node(name)) => draw_node(frame, body, name, snapshot, &view.folded(snapshot)),
        None => draw_tables(frame, body, view, snapshot),
    }
    if view.last_error.is_some() {
        frame.buffer_mut().set_style(body, Style::new().dim());
    }
    draw_footer(frame, footer, view);
    if view.shows_help {
        draw_help(frame);
    }
}

/// Removes all colours. Some terminals drop inverse or bold attributes at a colour code in the middle of a
/// line.
pub(crate) fn strip_colours(frame: &mut Frame<'_>) {
    for cell in &mut frame.buffer_mut().content {
        (cell.fg, cell.bg) = (Color::Reset, Color::Reset);
    }
}

fn draw_header(frame: &mut Frame<'_>, area: Rect, view: &ViewState, snapshot: &MeshRates) {
    let dot = || Span::from(" · ").dim();
    let mut line = vec![Span::from(" qmesh top ").bold().reversed(), Span::from(" ")];
    if view.is_paused {
        line.extend([Span::from("paused").style(tone(Tone::Warning)).bold(), dot()]);
    }
    if let Some(last_error) = &view.last_error {
        line.push(Span::from(format!("stale data: {last_error}")).style(tone(Tone::Bad)));
    } else {
        line.extend([
            Span::from(text::count(snapshot.nodes.len(), "node")),
            dot(),
            Span::from(text::count(snapshot.services.len() - view.folded(snapshot).len(), "service")),
            dot(),
            Span::from(format!("{} calls/s", HumanRate(snapshot.calls.rate))).bold(),
            dot(),
            if snapshot.calls.errors > 0.0 {
                Span::from(format!("{} failed", HumanShare(snapshot.calls.errors))).style(tone(Tone::Bad))
            } else {
                Span::from("no failures").style(tone(Tone::Good))
            },
            dot(),
            // `asked` is the node that was queried.
            Span::from(format!("through {}", snapshot.asked)).dim(),
        ]);
    }
    frame.render_widget(Line::from(line), area);
}

/// Draws a line for each deadlock: its cycle of calls (`circle`), and how many other calls the cycle blocks
/// (`held_up`).
fn draw_deadlocks(frame: &mut Frame<'_>, area: Rect, snapshot: &MeshRates) {
    let lines = snapshot.deadlocks.iter().take(usize::from(area.height)).map(|deadlock| {
        let mut line = vec![Span::from(" DEADLOCK ").bold().white().on_red(), Span::from(" ")];
        for (node, wait) in &deadlock.circle {
            line.push(Span::from(format!("{}/{}", wait.from, wait.handler)).bold());
            line.push(Span::from(format!(" on {node} → ")));
        }
        if let Some((_, first)) = deadlock.circle.first() {
            line.push(Span::from(first.from.as_str()).bold());
        }
        line.push(Span::from(format!("  for {}", text::duration_ms(deadlock.for_ms))));
        if deadlock.held_up > 0 {
            line.push(Span::from(format!(", {} more calls blocked", deadlock.held_up)));
        }
        Line::from(line).style(tone(Tone::Bad))
    });
    frame.render_widget(Paragraph::new(lines.collect::<Vec<_>>()), area);
}

fn draw_tables(frame: &mut Frame<'_>, area: Rect, view: &ViewState, snapshot: &MeshRates) {
    if area.height < ALL_TABLES_HEIGHT_MIN {
        return draw_pane(frame, area, view, snapshot, view.pane, true);
    }
    let unfolded = snapshot.services.len() - view.folded(snapshot).len();
    let wanted = u16::try_from(unfolded).unwrap_or(u16::MAX).saturating_add(4);
    let top = wanted.clamp(8, area.height / 2);
    let [services, below] = Layout::vertical([Constraint::Length(top), Constraint::Min(8)]).areas(area);
    draw_pane(frame, services, view, snapshot, Pane::Services, false);
    let [nodes, edges] = if area.width >= SIDE_BY_SIDE_WIDTH_MIN {
        Layout::horizontal([Constraint::Percentage(38), Constraint::Percentage(62)]).areas(below)
    } else {
        let wanted = u16::try_from(snapshot.nodes.len()).unwrap_or(u16::MAX).saturating_add(3);
        let nodes = wanted.clamp(5, below.height / 2);
        Layout::vertical([Constraint::Length(nodes), Constraint::Min(5)]).areas(below)
    };
    draw_pane(frame, nodes, view, snapshot, Pane::Nodes, false);
    draw_pane(frame, edges, view, snapshot, Pane::Edges, false);
}

fn draw_pane(
    frame: &mut Frame<'_>,
    area: Rect,
    view: &ViewState,
    snapshot: &MeshRates,
    pane: Pane,
    is_only_table: bool,
) {
    let focus = if pane == view.pane { Focus::Here } else { Focus::Elsewhere };
    let title = |name: &str, number: u8, shown: usize, all: usize| {
        let of = if shown == all { all.to_string() } else { format!("{shown} of {all}") };
        let others = if is_only_table { "  (Tab: the other tables)" } else { "" };
        format!(" [{number}] {name} ({of}){others} ")
    };
    let table = view.table(pane);
    match pane {
        Pane::Services => {
            let rows = view.service_rows(snapshot);
            let folded = view.folded(snapshot).len();
            let title =
                title("services", 1, rows.len(), snapshot.services.len() - folded) + &folded_note(folded);
            let trend = |row: &ServiceRow| view.history.get(&row.service).map(trend);
            let shown = TableContents { title: &title, rows: &rows, table, focus, trend: Some(&trend) };
            draw_table(frame, area, &shown);
        }
        Pane::Nodes => {
            let rows = view.rows(pane, &snapshot.nodes);
            let title = title("nodes", 2, rows.len(), snapshot.nodes.len());
            draw_table(frame, area, &TableContents { title: &title, rows: &rows, table, focus, trend: None });
        }
        Pane::Edges => {
            let rows = view.rows(pane, &snapshot.edges);
            let title = title("who calls whom", 3, rows.len(), snapshot.edges.len());
            draw_table(frame, area, &TableContents { title: &title, rows: &rows, table, focus, trend: None });
        }
    }
}

/// The end of a title that counts the folded services, and names the key that shows them.
fn folded_note(count: usize) -> String {
    if count == 0 { String::new() } else { format!("+ {count} internal (i) ") }
}

/// Whether a table has the keyboard focus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Focus {
    Here,
    Elsewhere,
    /// No table has the focus.
    Nowhere,
}

/// Returns the sparkline of a row, if the row has one.
type Trend<'a, R> = &'a dyn Fn(&R) -> Option<String>;

/// The contents of a table.
struct TableContents<'a, R> {
    title: &'a str,
    rows: &'a [&'a R],
    /// The sort order and the selected row.
    table: &'a Table,
    focus: Focus,
    trend: Option<Trend<'a, R>>,
}

fn draw_table<R: TableRow>(frame: &mut Frame<'_>, area: Rect, shown: &TableContents<'_, R>) {
    let TableContents { title, rows, table, focus, trend } = *shown;
    let has_focus = focus == Focus::Here;
    let border = if has_focus { Style::new().cyan() } else { Style::new().dim() };
    let title =
        Span::from(title.to_owned()).style(if has_focus { Style::new().bold() } else { Style::new() });
    let block = Block::bordered().border_type(BorderType::Rounded).border_style(border).title(title);
    let available = block.inner(area).width;
    let columns = fitting_columns::<R>(available);
    let used: u16 = columns.iter().map(|shown| shown.column.width + 1).sum();
    let trend = trend.filter(|_| available.saturating_sub(used) >= TREND_WIDTH + 16);
    let mut widths: Vec<_> = columns.iter().map(|shown| width(shown.column)).collect();
    let mut header: Vec<_> = columns
        .iter()
        .map(|ShownColumn { index, column }| {
            let arrow = if *index != table.sort || focus == Focus::Nowhere {
                ""
            } else if table.is_reversed {
                "▲"
            } else {
                "▼"
            };
            let name = Line::from(format!("{}{arrow}", column.title));
            Cell::from(if column.is_number { name.alignment(Alignment::Right) } else { name })
        })
        .collect();
    if trend.is_some() {
        widths.push(Constraint::Length(TREND_WIDTH));
        header.push(Cell::from("TREND"));
    }
    let lines = rows.iter().map(|row| {
        let mut cells: Vec<_> = columns.iter().map(|shown| cell(shown.column, row)).collect();
        if let Some(trend) = trend {
            cells.push(Cell::from(trend(row).unwrap_or_default()).style(Style::new().cyan()));
        }
        Row::new(cells)
    });
    let selected = rows.iter().position(|row| row.key() == table.selected).unwrap_or(0);
    let mut state = TableState::new();
    if has_focus && !rows.is_empty() {
        state.select(Some(selected));
    }
    let widget = Widget::new(lines, widths)
        .header(Row::new(header).style(Style::new().dim()))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED))
        .block(block);
    frame.render_stateful_widget(widget, area, &mut state);
}

/// Returns the columns that fit, dropping the least important first.
fn fitting_columns<R: TableRow>(available: u16) -> Vec<ShownColumn<R>> {
    let mut shown: Vec<_> =
        R::COLUMNS.iter().enumerate().map(|(index, column)| ShownColumn { index, column }).collect();
    while shown.iter().map(|shown| shown.column.width + 1).sum::<u16>() > available + 1 {
        let least_important = shown
            .iter()
            .enumerate()
            .max_by_key(|(index, ShownColumn { column, .. })| (column.drop_priority, *index));
        match least_important {
            Some((index, ShownColumn { column, .. })) if column.drop_priority > 0 => {
                shown.remove(index);
            }
            _ => break,
        }
    }
    shown
}

const fn width<R>(column: &Column<R>) -> Constraint {
    if column.is_number { Constraint::Length(column.width) } else { Constraint::Min(column.width) }
}

fn cell<R>(column: &Column<R>, row: &R) -> Cell<'static> {
    let line = Line::from((column.text)(row));
    let line = if column.is_number { line.alignment(Alignment::Right) } else { line };
    Cell::from(line).style(tone((column.tone)(row)))
}

const fn tone(tone: Tone) -> Style {
    match tone {
        Tone::Plain => Style::new(),
        Tone::Good => Style::new().fg(Color::Green),
        Tone::Warning => Style::new().fg(Color::Yellow),
        Tone::Bad => Style::new().fg(Color::Red),
        Tone::Faint => Style::new().add_modifier(Modifier::DIM),
    }
}

/// Draws rates as a sparkline, newest on the right, scaled to the maximum.
fn trend<'a>(rates: impl IntoIterator<Item = &'a f64>) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let rates: Vec<_> = rates.into_iter().copied().collect();
    let rates = &rates[rates.len().saturating_sub(usize::from(TREND_WIDTH).min(HISTORY_MAX))..];
    let highest = rates.iter().copied().fold(0.0, f64::max);
    let bar = |rate: &f64| {
        let eighth =
            (1..8_u8).rev().find(|eighth| *rate >= highest * f64::from(*eighth) / 8.0 && highest > 0.0);
        BARS[usize::from(eighth.unwrap_or(0))]
    };
    rates.iter().map(bar).collect()
}

/// Draws the detail view of a service.
fn draw_service(frame: &mut Frame<'_>, area: Rect, name: &str, snapshot: &MeshRates) {
    let Some(row) = snapshot.services.iter().find(|row| row.service == name) else {
        return draw_message(frame, area, &format!("{name} has no instances and no callers"));
    };
    let lines =
        |count: usize| u16::try_from(count).unwrap_or(u16::MAX).saturating_add(3).min(area.height / 3);
    let [endpoints, methods, callers] = Layout::vertical([
        Constraint::Length(lines(row.endpoints.len())),
        Constraint::Length(lines(row.methods.len())),
        Constraint::Min(4),
    ])
    .areas(area);
    draw_list(frame, endpoints, &format!(" {name}: where it is served "), &row.endpoints, 0);
    draw_list(frame, methods, " methods ", &row.methods, 1);
    draw_list(frame, callers, " callers ", &row.callers, 2);
}

/// Draws the detail view of a node.
fn draw_node(frame: &mut Frame<'_>, area: Rect, name: &str, snapshot: &MeshRates, folded: &[&str]) {
    let Some(row) = snapshot.nodes.iter().find(|row| row.node == name) else {
        return draw_message(frame, area, &format!("node {name} is no longer in the mesh"));
    };
    let NodeRow { silent, sessions, .. } = row;
    // `silent` holds the reason if the node did not respond.
    if let Some(why) = silent {
        return draw_message(frame, area, &format!("{name} sent no report: {why}"));
    }
    let served = snapshot.services.iter().flat_map(|service| &service.endpoints);
    let served = served.filter(|endpoint| endpoint.node == name).cloned();
    let (internal, served): (Vec<EndpointRow>, Vec<_>) =
        served.partition(|endpoint| folded.contains(&endpoint.load.service.as_str()));
    let lines = u16::try_from(served.len()).unwrap_or(u16::MAX).saturating_add(3).min(area.height / 2);
    let [services, below] = Layout::vertical([Constraint::Length(lines), Constraint::Min(4)]).areas(area);
    draw_list(
        frame,
        services,
        &format!(" {name}: what it serves {}", folded_note(internal.len())),
        &served,
        1,
    );
    draw_list(frame, below, " sessions ", sessions, 0);
}

fn draw_list<R: TableRow>(frame: &mut Frame<'_>, area: Rect, title: &str, rows: &[R], sort: usize) {
    let table = Table { sort, ..Table::default() };
    let mut rows: Vec<_> = rows.iter().collect();
    view_state::sort(&mut rows, &table);
    let shown = TableContents { title, rows: &rows, table: &table, focus: Focus::Nowhere, trend: None };
    draw_table(frame, area, &shown);
}

fn draw_message(frame: &mut Frame<'_>, area: Rect, why: &str) {
    let block = Block::bordered().border_type(BorderType::Rounded).border_style(Style::new().dim());
    frame.render_widget(Paragraph::new(why.to_owned()).style(tone(Tone::Warning)).block(block), area);
}

fn draw_footer(frame: &mut Frame<'_>, area: Rect, view: &ViewState) {
    let key = |key: &'static str, what: &'static str| [Span::from(key).bold().cyan(), Span::from(what).dim()];
    let line = if view.is_typing {
        vec![Span::from(" /").bold(), Span::from(view.filter.as_str()), Span::from("▏").bold()]
    } else if view.detail.is_some() {
        [key(" esc", " back  "), key("space", " pause  "), key("?", " help  "), key("q", " quit")].concat()
    } else {
        let mut line = [
            key(" ↑↓", " select  "),
            key("enter", " details  "),
            key("tab", " next table  "),
            key("s", " sort  "),
            key("/", " filter  "),
            key("?", " help  "),
            key("q", " quit"),
        ]
        .concat();
        if !view.filter.is_empty() {
            line.insert(0, Span::from(format!(" /{} ", view.filter)).style(tone(Tone::Warning)).bold());
        }
        line
    };
    frame.render_widget(Line::from(line), area);
}

const HELP: [(&str, &str); 22] = [
    ("1 2 3, tab", "services, nodes, who calls whom"),
    ("↑ ↓, j k", "select a row"),
    ("enter", "methods and callers of a service, sessions of a node"),
    ("esc", "back; clear the filter"),
    ("s, r", "sort by the next column; reverse the order"),
    ("/", "filter the rows"),
    ("d", "the findings of qmesh doctor, with advice"),
    ("i", "show or fold the healthy internal services"),
    ("space", "pause"),
    ("q", "quit"),
    ("", ""),
    ("CALLS/S", "calls per second, over the last five seconds"),
    ("FAILED", "% of calls with a mesh failure or a service error"),
    ("P50, P99", "the median and the 99th percentile of call latency"),
    ("OPEN", "calls that are queued or running"),
    ("OLDEST", "the age of the oldest queued call"),
    ("RTT", "the slowest round trip to another node"),
    ("SERVES/S", "calls per second that the node answers"),
    ("MAKES/S", "calls per second that the node makes"),
    ("WHY", "how calls of the method failed, and how often"),
    ("AT", "the method that the service runs, and for how long"),
    ("(program)", "a call from outside of all services, as from main()"),
];

fn draw_help(frame: &mut Frame<'_>) {
    let screen = frame.area();
    let lines = u16::try_from(HELP.len()).unwrap_or(u16::MAX).saturating_add(2);
    let (width, height) = (70.min(screen.width), lines.min(screen.height));
    let area = Rect { x: (screen.width - width) / 2, y: (screen.height - height) / 2, width, height };
    let lines = HELP.map(|(key, what)| {
        Line::from(vec![Span::from(format!(" {key:<12}")).bold().cyan(), Span::from(what)])
    });
    let block = Block::bordered().border_type(BorderType::Rounded).title(" keys and columns ".bold());
    frame.render_widget(Clear, area);
    frame.render_widget(Paragraph::new(lines.to_vec()).block(block), area);
}

#[cfg(test)]
mod tests;
