//! The columns of each table: their contents, sort order, and priority on narrow terminals.

use qmesh::diagnostics::rates::{
    CallerRow, Calls, EdgeRow, EndpointRow, HumanRate, HumanShare, MethodRow, NodeRow, ServiceRow, failures,
};
use qmesh_terminal::text;

/// A row type of a table.
pub(super) trait TableRow: Sized + 'static {
    const COLUMNS: &'static [Column<Self>];

    /// Identifies the row. Filters match against this key.
    fn key(&self) -> String;
}

/// A column of a table.
pub(super) struct Column<R> {
    pub(super) title: &'static str,
    /// The minimum width.
    pub(super) width: u16,
    /// Numbers are right-aligned.
    pub(super) is_number: bool,
    /// Columns with higher values are hidden first on a narrow terminal. 0 is never hidden.
    pub(super) drop_priority: u8,
    pub(super) text: fn(&R) -> String,
    pub(super) sort_key: fn(&R) -> SortKey,
    pub(super) tone: fn(&R) -> Tone,
}

/// A sort key. Numbers sort in descending order, and names in ascending order.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub(super) enum SortKey {
    Number(f64),
    Name(String),
}

/// The style of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    Good,
    Warning,
    Bad,
    Faint,
}

/// Queue ages at which a cell is highlighted, first as a warning and then as an error.
const AGE_WARNING_MS: u64 = 100;
const AGE_ERROR_MS: u64 = 1000;

/// The title and width of a column.
#[derive(Clone, Copy)]
struct Header {
    title: &'static str,
    width: u16,
    drop_priority: u8,
}

const fn header(title: &'static str, width: u16) -> Header {
    Header { title, width, drop_priority: 0 }
}

/// Creates a left-aligned text column.
const fn name<R>(header: Header, text: fn(&R) -> String, sort_key: fn(&R) -> SortKey) -> Column<R> {
    let Header { title, width, drop_priority } = header;
    Column { title, width, is_number: false, drop_priority, text, sort_key, tone: |_| Tone::Plain }
}

/// Creates a right-aligned numeric column.
const fn number<R>(
    header: Header,
    text: fn(&R) -> String,
    sort_key: fn(&R) -> SortKey,
    tone: fn(&R) -> Tone,
) -> Column<R> {
    Column { is_number: true, tone, ..name(header, text, sort_key) }
}

/// Generates one column of call statistics. For example, `call_column!(p99 of calls)` shows the p99 latency
/// from the row's field `calls`.
macro_rules! call_column {
    (rate of $calls:ident) => {
        number(
            header("CALLS/S", 8),
            |row| rate(row.$calls.rate),
            |row| SortKey::Number(row.$calls.rate),
            |row| rate_tone(&row.$calls),
        )
    };
    (errors of $calls:ident) => {
        number(
            header("FAILED", 7),
            |row| error_percentage(&row.$calls),
            // Scale the error fraction to thousandths, because sorting compares whole numbers.
            |row| SortKey::Number(row.$calls.errors * 1000.0),
            |row| error_tone(&row.$calls),
        )
    };
    (p50 of $calls:ident) => {
        number(
            header("P50", 7).drop_priority(1),
            |row| time(row.$calls.p50_us),
            |row| sort_key(row.$calls.p50_us),
            |_| Tone::Plain,
        )
    };
    (p99 of $calls:ident) => {
        number(
            header("P99", 7),
            |row| time(row.$calls.p99_us),
            |row| sort_key(row.$calls.p99_us),
            |_| Tone::Plain,
        )
    };
    (in_flight of $calls:ident) => {
        number(
            header("OPEN", 5).drop_priority(2),
            |row| count(row.$calls.in_flight),
            |row| SortKey::Number(row.$calls.in_flight as f64),
            |_| Tone::Plain,
        )
    };
}

impl Header {
    const fn drop_priority(self, drop_priority: u8) -> Self {
        Self { drop_priority, ..self }
    }
}

impl TableRow for ServiceRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("SERVICE", 14), |row| row.service.clone(), |row| SortKey::Name(row.service.clone())),
        // `called` holds the statistics of the calls as their callers see them.
        call_column!(rate of called),
        call_column!(errors of called),
        call_column!(p50 of called),
        call_column!(p99 of called),
        number(
            header("OPEN", 5).drop_priority(2),
            // `depth` counts the queued and running calls.
            |row| count(row.depth),
            |row| SortKey::Number(row.depth as f64),
            |_| Tone::Plain,
        ),
        number(
            header("OLDEST", 7).drop_priority(1),
            |row| if row.depth == 0 { String::new() } else { text::duration_ms(row.oldest_ms) },
            |row| SortKey::Number(row.oldest_ms as f64),
            |row| age_tone(row.oldest_ms),
        ),
        number(
            header("RESTARTS", 8).drop_priority(4),
            |row| count(row.restarts),
            |row| SortKey::Number(row.restarts as f64),
            |_| Tone::Warning,
        ),
        name(
            header("NODES", 10).drop_priority(3),
            |row| match row.endpoints.len() {
                0 => "nowhere".to_owned(),
                1 => row.endpoints[0].node.clone(),
                many => format!("{many} nodes"),
            },
            |row| SortKey::Number(row.endpoints.len() as f64),
        ),
    ];

    fn key(&self) -> String {
        self.service.clone()
    }
}

impl TableRow for NodeRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("NODE", 10), |row| row.node.clone(), |row| SortKey::Name(row.node.clone())),
        Column {
            title: "STATE",
            width: 8,
            is_number: false,
            drop_priority: 1,
            // `silent` is set if the node did not respond.
            text: |row| if row.silent.is_some() { "silent".to_owned() } else { row.state.clone() },
            sort_key: |row| SortKey::Name(row.state.clone()),
            tone: |row| match row.state.as_str() {
                _ if row.silent.is_some() => Tone::Bad,
                "ready" => Tone::Good,
                _ => Tone::Warning,
            },
        },
        number(
            header("SERVES/S", 8),
            // `serves` is the rate of incoming calls, and `makes` is the rate of outgoing calls.
            |row| rate(row.serves),
            |row| SortKey::Number(row.serves),
            |_| Tone::Plain,
        ),
        number(
            header("MAKES/S", 8),
            |row| rate(row.makes),
            |row| SortKey::Number(row.makes),
            |_| Tone::Plain,
        ),
        number(
            header("SERVICES", 8).drop_priority(4),
            |row| count(row.services),
            |row| SortKey::Number(row.services as f64),
            |_| Tone::Plain,
        ),
        number(
            header("SESSIONS", 8).drop_priority(3),
            |row| count(row.sessions.len() as u64),
            |row| SortKey::Number(row.sessions.len() as f64),
            |_| Tone::Plain,
        ),
        number(
            header("RTT", 7).drop_priority(2),
            |row| time(row.round_trip_us),
            |row| sort_key(row.round_trip_us),
            |_| Tone::Plain,
        ),
    ];

    fn key(&self) -> String {
        self.node.clone()
    }
}

// An edge is a pair of a caller and the service that it calls.
impl TableRow for EdgeRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("FROM", 12), |row| caller(&row.from), |row| SortKey::Name(row.from.clone())),
        name(
            header("FROM NODE", 9).drop_priority(2),
            |row| row.from_node.clone(),
            |row| SortKey::Name(row.from_node.clone()),
        ),
        name(header("TO", 13), |row| format!("→ {}", row.service), |row| SortKey::Name(row.service.clone())),
        name(
            header("TO NODE", 7).drop_priority(1),
            |row| node_or_nowhere(&row.node),
            |row| SortKey::Name(row.node.clone()),
        ),
        call_column!(rate of calls),
        call_column!(errors of calls),
        call_column!(p50 of calls),
        call_column!(p99 of calls),
        call_column!(in_flight of calls),
    ];

    fn key(&self) -> String {
        format!("{} {} {} {}", caller(&self.from), self.from_node, self.service, self.node)
    }
}

impl TableRow for MethodRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("METHOD", 14), |row| row.method.clone(), |row| SortKey::Name(row.method.clone())),
        call_column!(rate of called),
        call_column!(errors of called),
        call_column!(p50 of called),
        call_column!(p99 of called),
        call_column!(in_flight of called),
        name(
            header("WHY", 10).drop_priority(3),
            |row| failures(&row.called.failed),
            |row| SortKey::Name(failures(&row.called.failed)),
        ),
    ];

    fn key(&self) -> String {
        self.method.clone()
    }
}

impl TableRow for CallerRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("CALLER", 14), |row| caller(&row.from), |row| SortKey::Name(row.from.clone())),
        name(header("ON", 8), |row| row.node.clone(), |row| SortKey::Name(row.node.clone())),
        call_column!(rate of calls),
        call_column!(errors of calls),
        call_column!(p50 of calls),
        call_column!(p99 of calls),
        call_column!(in_flight of calls),
    ];

    fn key(&self) -> String {
        format!("{} {}", caller(&self.from), self.node)
    }
}

impl TableRow for EndpointRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("NODE", 10), |row| row.node.clone(), |row| SortKey::Name(row.node.clone())),
        name(
            header("SERVICE", 12).drop_priority(1),
            |row| row.load.service.clone(),
            |row| SortKey::Name(row.load.service.clone()),
        ),
        number(
            header("QUEUE", 10),
            |row| format!("{}/{}", row.load.depth, row.load.capacity),
            |row| SortKey::Number(row.load.depth as f64),
            |row| if row.load.depth >= row.load.capacity { Tone::Bad } else { Tone::Plain },
        ),
        number(
            header("OLDEST", 7),
            |row| if row.load.depth == 0 { String::new() } else { text::duration_ms(row.load.oldest_ms) },
            |row| SortKey::Number(row.load.oldest_ms as f64),
            |row| age_tone(row.load.oldest_ms),
        ),
        number(
            header("RESTARTS", 8).drop_priority(2),
            |row| count(row.load.restarts),
            |row| SortKey::Number(row.load.restarts as f64),
            |_| Tone::Warning,
        ),
        Column {
            title: "AT",
            width: 12,
            is_number: false,
            drop_priority: 0,
            text: |row| activity(row),
            sort_key: |row| SortKey::Name(activity(row)),
            tone: |row| {
                if row.load.ready && row.ejected_by.is_empty() {
                    age_tone(row.load.running_ms)
                } else {
                    Tone::Warning
                }
            },
        },
    ];

    fn key(&self) -> String {
        format!("{} {}", self.node, self.load.service)
    }
}

impl TableRow for qmesh::diagnostics::SessionLoad {
    const COLUMNS: &'static [Column<Self>] = &[
        name(header("SESSION WITH", 12), |row| row.peer.clone(), |row| SortKey::Name(row.peer.clone())),
        name(
            header("OVER", 7).drop_priority(1),
            |row| row.path.clone(),
            |row| SortKey::Name(row.path.clone()),
        ),
        number(
            header("RTT", 7),
            |row| time(row.round_trip_us),
            |row| sort_key(row.round_trip_us),
            |_| Tone::Plain,
        ),
        number(
            header("CHANNELS", 8),
            |row| count(row.channels),
            |row| SortKey::Number(row.channels as f64),
            |_| Tone::Plain,
        ),
        number(
            header("UP", 8).drop_priority(1),
            |row| text::duration_ms(row.up_ms),
            |row| SortKey::Number(row.up_ms as f64),
            |_| Tone::Plain,
        ),
        name(
            header("OPENED BY", 10).drop_priority(2),
            |row| if row.dialled { "this node" } else { "the peer" }.to_owned(),
            |row| SortKey::Number(f64::from(u8::from(row.dialled))),
        ),
    ];

    fn key(&self) -> String {
        self.peer.clone()
    }
}

/// Describes the current activity of a service. `held_up` names a `&mut self` method that is blocked until
/// the running `&self` methods finish.
fn activity(row: &EndpointRow) -> String {
    match (&row.load.running, &row.load.held_up) {
        _ if !row.load.ready => "not ready".to_owned(),
        _ if !row.ejected_by.is_empty() => format!("ejected by {}", row.ejected_by.join(", ")),
        (Some(method), _) => format!("{method} for {}", text::duration_ms(row.load.running_ms)),
        (_, Some(method)) => format!("{method} waits for others"),
        _ => String::new(),
    }
}

/// Returns the display name of a caller. `from` is empty for a call that no service made.
pub(super) fn caller(from: &str) -> String {
    if from.is_empty() { "(program)".to_owned() } else { from.to_owned() }
}

fn node_or_nowhere(node: &str) -> String {
    if node.is_empty() { "nowhere".to_owned() } else { node.to_owned() }
}

fn rate(rate: f64) -> String {
    HumanRate(rate).to_string()
}

fn error_percentage(calls: &Calls) -> String {
    if calls.rate == 0.0 || calls.errors == 0.0 {
        String::new()
    } else {
        HumanShare(calls.errors).to_string()
    }
}

fn time(us: Option<u64>) -> String {
    us.map(text::duration_us).unwrap_or_default()
}

fn sort_key(us: Option<u64>) -> SortKey {
    SortKey::Number(us.unwrap_or(0) as f64)
}

fn count(count: u64) -> String {
    if count == 0 { String::new() } else { count.to_string() }
}

fn rate_tone(calls: &Calls) -> Tone {
    if calls.rate == 0.0 { Tone::Faint } else { Tone::Plain }
}

fn error_tone(calls: &Calls) -> Tone {
    if calls.errors >= 0.05 { Tone::Bad } else { Tone::Warning }
}

const fn age_tone(ms: u64) -> Tone {
    match ms {
        0..AGE_WARNING_MS => Tone::Plain,
        AGE_WARNING_MS..AGE_ERROR_MS => Tone::Warning,
        _ => Tone::Bad,
    }
}
