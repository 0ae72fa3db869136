//! The columns of each table: their contents, sort order, and priority on narrow terminals.

use qmesh::rates::{
    CallerRow, Calls, EdgeRow, EndpointRow, HumanRate, HumanShare, MethodRow, NodeRow, ServiceRow, failures,
};

use crate::text;

/// A row type of a table.
pub(super) trait Listed: Sized + 'static {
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
    pub(super) order: fn(&R) -> Order,
    pub(super) tone: fn(&R) -> Tone,
}

/// A sort key. Numbers sort in descending order, and names in ascending order.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub(super) enum Order {
    Number(f64),
    Name(String),
}

/// The style of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    Good,
    Odd,
    Bad,
    Faint,
}

/// Queue ages at which a cell is highlighted, first as a warning and then as an error.
const OLD_MS: u64 = 100;
const TOO_OLD_MS: u64 = 1000;

/// The title and width of a column.
#[derive(Clone, Copy)]
struct Head {
    title: &'static str,
    width: u16,
    drop_priority: u8,
}

const fn head(title: &'static str, width: u16) -> Head {
    Head { title, width, drop_priority: 0 }
}

const fn name<R>(head: Head, text: fn(&R) -> String, order: fn(&R) -> Order) -> Column<R> {
    let Head { title, width, drop_priority } = head;
    Column { title, width, is_number: false, drop_priority, text, order, tone: |_| Tone::Plain }
}

const fn number<R>(
    head: Head,
    text: fn(&R) -> String,
    order: fn(&R) -> Order,
    tone: fn(&R) -> Tone,
) -> Column<R> {
    Column { is_number: true, tone, ..name(head, text, order) }
}

/// Generates the call statistics columns for a row type.
macro_rules! call_column {
    (rate of $calls:ident) => {
        number(
            head("CALLS/S", 8),
            |row| rate(row.$calls.rate),
            |row| Order::Number(row.$calls.rate),
            |row| idle(&row.$calls),
        )
    };
    (errors of $calls:ident) => {
        number(
            head("ERRORS", 7),
            |row| error_percentage(&row.$calls),
            // Scaled to thousandths, because sorting compares whole numbers.
            |row| Order::Number(row.$calls.errors * 1000.0),
            |row| failing(&row.$calls),
        )
    };
    (p50 of $calls:ident) => {
        number(
            head("P50", 7).drop_priority(1),
            |row| time(row.$calls.p50_us),
            |row| order(row.$calls.p50_us),
            |_| Tone::Plain,
        )
    };
    (p99 of $calls:ident) => {
        number(head("P99", 7), |row| time(row.$calls.p99_us), |row| order(row.$calls.p99_us), |_| Tone::Plain)
    };
    (in_flight of $calls:ident) => {
        number(
            head("OPEN", 5).drop_priority(2),
            |row| count(row.$calls.in_flight),
            |row| Order::Number(row.$calls.in_flight as f64),
            |_| Tone::Plain,
        )
    };
}

impl Head {
    const fn drop_priority(self, drop_priority: u8) -> Self {
        Self { drop_priority, ..self }
    }
}

impl Listed for ServiceRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("SERVICE", 14), |row| row.service.clone(), |row| Order::Name(row.service.clone())),
        call_column!(rate of called),
        call_column!(errors of called),
        call_column!(p50 of called),
        call_column!(p99 of called),
        number(
            head("OPEN", 5).drop_priority(2),
            |row| count(row.depth),
            |row| Order::Number(row.depth as f64),
            |_| Tone::Plain,
        ),
        number(
            head("OLDEST", 7).drop_priority(1),
            |row| if row.depth == 0 { String::new() } else { text::duration_ms(row.oldest_ms) },
            |row| Order::Number(row.oldest_ms as f64),
            |row| age(row.oldest_ms),
        ),
        number(
            head("RESTARTS", 8).drop_priority(4),
            |row| count(row.restarts),
            |row| Order::Number(row.restarts as f64),
            |_| Tone::Odd,
        ),
        name(
            head("NODES", 10).drop_priority(3),
            |row| match row.endpoints.len() {
                0 => "nowhere".to_owned(),
                1 => row.endpoints[0].node.clone(),
                many => format!("{many} nodes"),
            },
            |row| Order::Number(row.endpoints.len() as f64),
        ),
    ];

    fn key(&self) -> String {
        self.service.clone()
    }
}

impl Listed for NodeRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("NODE", 10), |row| row.node.clone(), |row| Order::Name(row.node.clone())),
        Column {
            title: "STATE",
            width: 8,
            is_number: false,
            drop_priority: 1,
            text: |row| if row.silent.is_some() { "silent".to_owned() } else { row.state.clone() },
            order: |row| Order::Name(row.state.clone()),
            tone: |row| match row.state.as_str() {
                _ if row.silent.is_some() => Tone::Bad,
                "ready" => Tone::Good,
                _ => Tone::Odd,
            },
        },
        number(head("SERVES/S", 8), |row| rate(row.serves), |row| Order::Number(row.serves), |_| Tone::Plain),
        number(head("MAKES/S", 8), |row| rate(row.makes), |row| Order::Number(row.makes), |_| Tone::Plain),
        number(
            head("SERVICES", 8).drop_priority(4),
            |row| count(row.services),
            |row| Order::Number(row.services as f64),
            |_| Tone::Plain,
        ),
        number(
            head("SESSIONS", 8).drop_priority(3),
            |row| count(row.sessions.len() as u64),
            |row| Order::Number(row.sessions.len() as f64),
            |_| Tone::Plain,
        ),
        number(
            head("RTT", 7).drop_priority(2),
            |row| time(row.round_trip_us),
            |row| order(row.round_trip_us),
            |_| Tone::Plain,
        ),
    ];

    fn key(&self) -> String {
        self.node.clone()
    }
}

impl Listed for EdgeRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("FROM", 12), |row| caller(&row.from), |row| Order::Name(row.from.clone())),
        name(
            head("FROM NODE", 9).drop_priority(2),
            |row| row.from_node.clone(),
            |row| Order::Name(row.from_node.clone()),
        ),
        name(head("TO", 13), |row| format!("→ {}", row.service), |row| Order::Name(row.service.clone())),
        name(
            head("TO NODE", 7).drop_priority(1),
            |row| node_or_nowhere(&row.node),
            |row| Order::Name(row.node.clone()),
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

impl Listed for MethodRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("METHOD", 14), |row| row.method.clone(), |row| Order::Name(row.method.clone())),
        call_column!(rate of called),
        call_column!(errors of called),
        call_column!(p50 of called),
        call_column!(p99 of called),
        call_column!(in_flight of called),
        name(
            head("WHY", 10).drop_priority(3),
            |row| failures(&row.called.failed),
            |row| Order::Name(failures(&row.called.failed)),
        ),
    ];

    fn key(&self) -> String {
        self.method.clone()
    }
}

impl Listed for CallerRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("CALLER", 14), |row| caller(&row.from), |row| Order::Name(row.from.clone())),
        name(head("ON", 8), |row| row.node.clone(), |row| Order::Name(row.node.clone())),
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

impl Listed for EndpointRow {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("NODE", 10), |row| row.node.clone(), |row| Order::Name(row.node.clone())),
        name(
            head("SERVICE", 12).drop_priority(1),
            |row| row.load.service.clone(),
            |row| Order::Name(row.load.service.clone()),
        ),
        number(
            head("QUEUE", 10),
            |row| format!("{}/{}", row.load.depth, row.load.capacity),
            |row| Order::Number(row.load.depth as f64),
            |row| if row.load.depth >= row.load.capacity { Tone::Bad } else { Tone::Plain },
        ),
        number(
            head("OLDEST", 7),
            |row| if row.load.depth == 0 { String::new() } else { text::duration_ms(row.load.oldest_ms) },
            |row| Order::Number(row.load.oldest_ms as f64),
            |row| age(row.load.oldest_ms),
        ),
        number(
            head("RESTARTS", 8).drop_priority(2),
            |row| count(row.load.restarts),
            |row| Order::Number(row.load.restarts as f64),
            |_| Tone::Odd,
        ),
        Column {
            title: "AT",
            width: 12,
            is_number: false,
            drop_priority: 0,
            text: |row| activity(row),
            order: |row| Order::Name(activity(row)),
            tone: |row| {
                if row.load.ready && row.ejected_by.is_empty() { age(row.load.running_ms) } else { Tone::Odd }
            },
        },
    ];

    fn key(&self) -> String {
        format!("{} {}", self.node, self.load.service)
    }
}

impl Listed for qmesh::SessionLoad {
    const COLUMNS: &'static [Column<Self>] = &[
        name(head("SESSION WITH", 12), |row| row.peer.clone(), |row| Order::Name(row.peer.clone())),
        name(head("OVER", 7).drop_priority(1), |row| row.path.clone(), |row| Order::Name(row.path.clone())),
        number(
            head("RTT", 7),
            |row| time(row.round_trip_us),
            |row| order(row.round_trip_us),
            |_| Tone::Plain,
        ),
        number(
            head("CHANNELS", 8),
            |row| count(row.channels),
            |row| Order::Number(row.channels as f64),
            |_| Tone::Plain,
        ),
        number(
            head("UP", 8).drop_priority(1),
            |row| text::duration_ms(row.up_ms),
            |row| Order::Number(row.up_ms as f64),
            |_| Tone::Plain,
        ),
        name(
            head("OPENED BY", 10).drop_priority(2),
            |row| if row.dialled { "this node" } else { "the peer" }.to_owned(),
            |row| Order::Number(f64::from(u8::from(row.dialled))),
        ),
    ];

    fn key(&self) -> String {
        self.peer.clone()
    }
}

/// Describes the current activity of a service.
fn activity(row: &EndpointRow) -> String {
    match (&row.load.running, &row.load.held_up) {
        _ if !row.load.ready => "not ready".to_owned(),
        _ if !row.ejected_by.is_empty() => format!("ejected by {}", row.ejected_by.join(", ")),
        (Some(method), _) => format!("{method} for {}", text::duration_ms(row.load.running_ms)),
        (_, Some(method)) => format!("{method} waits for others"),
        _ => String::new(),
    }
}

/// Returns the display name of a caller.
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

fn order(us: Option<u64>) -> Order {
    Order::Number(us.unwrap_or(0) as f64)
}

fn count(count: u64) -> String {
    if count == 0 { String::new() } else { count.to_string() }
}

fn idle(calls: &Calls) -> Tone {
    if calls.rate == 0.0 { Tone::Faint } else { Tone::Plain }
}

fn failing(calls: &Calls) -> Tone {
    if calls.errors >= 0.05 { Tone::Bad } else { Tone::Odd }
}

const fn age(ms: u64) -> Tone {
    match ms {
        0..OLD_MS => Tone::Plain,
        OLD_MS..TOO_OLD_MS => Tone::Odd,
        _ => Tone::Bad,
    }
}
