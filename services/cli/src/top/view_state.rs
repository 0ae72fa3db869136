//! The view state of `qmesh top`: the active table, sort order, filter and detail view, and the recent data
//! that the screen shows.

use std::collections::{HashMap, VecDeque};

use qmesh::diagnostics::{
    Finding, foldable_services,
    rates::{EdgeRow, MeshRates, NodeRow, ServiceRow},
};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::top::columns::{SortKey, TableRow};

/// The view state of one table.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    /// The index of the sort column.
    pub(super) sort: usize,
    pub(super) is_reversed: bool,
    /// The key of the selected row, so that the selection survives reordering.
    pub(super) selected: String,
    /// A moving average of the sort column by row key, which keeps similar rows from swapping places.
    pub(super) averages: HashMap<String, f64>,
}

/// Identifies one of the three tables. An edge is a pair of a caller and the service that it calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Pane {
    #[default]
    Services = 0,
    Nodes = 1,
    Edges = 2,
}

/// A view that replaces the tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    Service(String),
    Node(String),
    Findings,
}

/// The view state.
#[derive(Clone, Debug)]
pub(crate) struct ViewState {
    /// The table that has the keyboard focus.
    pub(super) pane: Pane,
    pub(super) tables: [Table; 3],
    pub(super) filter: String,
    /// Whether the user is typing the filter.
    pub(super) is_typing: bool,
    pub(super) detail: Option<Detail>,
    pub(super) shows_help: bool,
    pub(super) shows_internal: bool,
    pub(super) is_paused: bool,
    /// The last error, cleared by the next success.
    pub(super) last_error: Option<String>,
    /// The latest findings, or the reason why they are unavailable.
    pub(super) findings: Result<Vec<Finding>, String>,
    /// The recent call rates of each service.
    pub(super) history: HashMap<String, VecDeque<f64>>,
}

/// The action that a key press requests from the main loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyAction {
    Continue,
    Quit,
}

/// Number of rates kept per service, which is the maximum length of the trend.
pub(super) const HISTORY_MAX: usize = 24;

/// Weight of the newest sample in the moving average.
const SMOOTHING: f64 = 0.1;

const PANES: [Pane; 3] = [Pane::Services, Pane::Nodes, Pane::Edges];

impl ViewState {
    /// Creates the initial state, with services and edges sorted by rate, and nodes by name.
    pub(crate) fn new() -> Self {
        let by = |sort| Table { sort, ..Table::default() };
        Self {
            pane: Pane::Services,
            // The argument of `by` is the index of the sort column.
            tables: [by(1), by(0), by(4)],
            filter: String::new(),
            is_typing: false,
            detail: None,
            shows_help: false,
            shows_internal: false,
            is_paused: false,
            last_error: None,
            findings: Err("querying the nodes".to_owned()),
            history: HashMap::new(),
        }
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Records a new snapshot.
    pub(crate) fn record_snapshot(&mut self, snapshot: &MeshRates) {
        self.last_error = None;
        let [services, nodes, edges] = &mut self.tables;
        services.update_averages(&snapshot.services);
        nodes.update_averages(&snapshot.nodes);
        edges.update_averages(&snapshot.edges);
        self.history.retain(|service, _| snapshot.services.iter().any(|row| row.service == *service));
        for row in &snapshot.services {
            let rates = self.history.entry(row.service.clone()).or_default();
            rates.push_back(row.called.rate);
            if rates.len() > HISTORY_MAX {
                rates.pop_front();
            }
        }
    }

    /// Records a failure to fetch a snapshot.
    pub(crate) fn record_error(&mut self, why: String) {
        self.last_error = Some(why);
    }

    /// Records the result of a diagnosis.
    pub(crate) fn record_findings(&mut self, findings: Result<Vec<Finding>, String>) {
        self.findings = findings;
    }

    /// Handles a key press.
    pub(crate) fn press(&mut self, key: KeyEvent, snapshot: &MeshRates) -> KeyAction {
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            return KeyAction::Quit;
        }
        if self.is_typing {
            self.type_filter(key.code);
            return KeyAction::Continue;
        }
        if std::mem::take(&mut self.shows_help) {
            return KeyAction::Continue;
        }
        match key.code {
            KeyCode::Char('q') => return KeyAction::Quit,
            KeyCode::Char('?' | 'h') => self.shows_help = true,
            KeyCode::Char('d') => self.detail = Some(Detail::Findings),
            KeyCode::Char('i') => self.shows_internal = !self.shows_internal,
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Char(' ' | 'p') => self.is_paused = !self.is_paused,
            KeyCode::Esc | KeyCode::Backspace if self.detail.is_some() => self.detail = None,
            KeyCode::Esc => self.filter.clear(),
            _ if self.detail.is_some() => {}
            KeyCode::Enter => self.detail = self.selected_detail(snapshot),
            KeyCode::Tab | KeyCode::Right | KeyCode::Char('l') => self.switch_pane(1),
            KeyCode::BackTab | KeyCode::Left => self.switch_pane(PANES.len() - 1),
            KeyCode::Char('1') => self.pane = Pane::Services,
            KeyCode::Char('2') => self.pane = Pane::Nodes,
            KeyCode::Char('3') => self.pane = Pane::Edges,
            KeyCode::Char('s') => self.sort_by_next(),
            KeyCode::Char('r') => {
                let table = self.table_mut();
                table.is_reversed = !table.is_reversed;
            }
            KeyCode::Down | KeyCode::Char('j') => self.select(snapshot, 1),
            KeyCode::Up | KeyCode::Char('k') => self.select(snapshot, -1),
            KeyCode::PageDown => self.select(snapshot, 10),
            KeyCode::PageUp => self.select(snapshot, -10),
            KeyCode::Home | KeyCode::Char('g') => self.select(snapshot, isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.select(snapshot, isize::MAX),
            _ => {}
        }
        KeyAction::Continue
    }

    fn type_filter(&mut self, key: KeyCode) {
        match key {
            KeyCode::Enter => self.is_typing = false,
            KeyCode::Esc => {
                self.is_typing = false;
                self.filter.clear();
            }
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Char(letter) => self.filter.push(letter),
            _ => {}
        }
    }

    fn switch_pane(&mut self, by: usize) {
        self.pane = PANES[(self.pane as usize + by) % PANES.len()];
    }

    pub(super) const fn table(&self, pane: Pane) -> &Table {
        &self.tables[pane as usize]
    }

    const fn table_mut(&mut self) -> &mut Table {
        &mut self.tables[self.pane as usize]
    }

    fn sort_by_next(&mut self) {
        let columns = match self.pane {
            Pane::Services => ServiceRow::COLUMNS.len(),
            Pane::Nodes => NodeRow::COLUMNS.len(),
            Pane::Edges => EdgeRow::COLUMNS.len(),
        };
        let table = self.table_mut();
        table.sort = (table.sort + 1) % columns;
        table.averages.clear();
        table.is_reversed = false;
    }

    /// Returns the filtered and sorted rows of a table.
    pub(super) fn rows<'a, R: TableRow>(&self, pane: Pane, rows: &'a [R]) -> Vec<&'a R> {
        let filter = self.filter.to_lowercase();
        let passes = |row: &&R| row.key().to_lowercase().contains(&filter);
        let mut rows: Vec<_> = rows.iter().filter(passes).collect();
        sort(&mut rows, self.table(pane));
        rows
    }

    /// Returns the names of the internal services that are left out. A filter searches them too.
    pub(super) fn folded<'a>(&self, snapshot: &'a MeshRates) -> Vec<&'a str> {
        if self.shows_internal || !self.filter.is_empty() {
            return Vec::new();
        }
        foldable_services(snapshot, self.findings.as_deref().unwrap_or_default())
    }

    /// Returns the [rows](Self::rows) of the services that are not folded.
    pub(super) fn service_rows<'a>(&self, snapshot: &'a MeshRates) -> Vec<&'a ServiceRow> {
        let folded = self.folded(snapshot);
        let mut rows = self.rows(Pane::Services, &snapshot.services);
        rows.retain(|row| !folded.contains(&row.service.as_str()));
        rows
    }

    fn keys(&self, snapshot: &MeshRates) -> Vec<String> {
        fn keys<R: TableRow>(rows: &[&R]) -> Vec<String> {
            rows.iter().map(|row| row.key()).collect()
        }
        match self.pane {
            Pane::Services => keys(&self.service_rows(snapshot)),
            Pane::Nodes => keys(&self.rows(self.pane, &snapshot.nodes)),
            Pane::Edges => keys(&self.rows(self.pane, &snapshot.edges)),
        }
    }

    fn select(&mut self, snapshot: &MeshRates, by: isize) {
        let keys = self.keys(snapshot);
        let at = keys.iter().position(|key| *key == self.table(self.pane).selected).unwrap_or(0);
        let to = at.saturating_add_signed(by).min(keys.len().saturating_sub(1));
        if let Some(key) = keys.into_iter().nth(to) {
            self.table_mut().selected = key;
        }
    }

    /// Returns the detail view of the selected row. For an edge, this is the called service.
    fn selected_detail(&self, snapshot: &MeshRates) -> Option<Detail> {
        let keys = self.keys(snapshot);
        let selected = &self.table(self.pane).selected;
        let key = keys.iter().find(|key| *key == selected).or_else(|| keys.first())?;
        match self.pane {
            Pane::Services => Some(Detail::Service(key.clone())),
            Pane::Nodes => Some(Detail::Node(key.clone())),
            Pane::Edges => {
                let edge = snapshot.edges.iter().find(|edge| edge.key() == *key)?;
                Some(Detail::Service(edge.service.clone()))
            }
        }
    }
}

impl Table {
    /// Updates the moving averages.
    fn update_averages<R: TableRow>(&mut self, rows: &[R]) {
        let Some(column) = R::COLUMNS.get(self.sort) else { return };
        let average = |row: &R| {
            let (key, SortKey::Number(now)) = (row.key(), (column.sort_key)(row)) else { return None };
            let average = self.averages.get(&key).map_or(now, |before| before + (now - before) * SMOOTHING);
            Some((key, average))
        };
        self.averages = rows.iter().filter_map(average).collect();
    }
}

/// Sorts numbers in descending order and names in ascending order. Nearly equal numbers are ordered by key.
pub(super) fn sort<R: TableRow>(rows: &mut [&R], table: &Table) {
    let Some(column) = R::COLUMNS.get(table.sort) else { return };
    let number = |row: &R, now| round_for_sorting(table.averages.get(&row.key()).copied().unwrap_or(now));
    rows.sort_by(|one, other| {
        let ordering = match ((column.sort_key)(one), (column.sort_key)(other)) {
            (SortKey::Number(left), SortKey::Number(right)) => {
                number(other, right).total_cmp(&number(one, left))
            }
            (SortKey::Name(one), SortKey::Name(other)) => one.cmp(&other),
            (SortKey::Number(_), SortKey::Name(_)) | (SortKey::Name(_), SortKey::Number(_)) => {
                std::cmp::Ordering::Equal
            }
        };
        let ordering = if table.is_reversed { ordering.reverse() } else { ordering };
        ordering.then_with(|| one.key().cmp(&other.key()))
    });
}

/// Reduces a number to a whole number with two significant digits. Small positive values stay above zero.
fn round_for_sorting(number: f64) -> f64 {
    let step = 10_f64.powf(number.max(10.0).log10().floor() - 1.0);
    let rounded = (number / step).round() * step;
    if rounded == 0.0 && number > 0.05 { 0.5 } else { rounded }
}

#[cfg(test)]
pub(super) mod tests;
