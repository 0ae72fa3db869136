//! The view of all mailboxes, merged from the lists of the instances. Pure.

use std::{cmp::Reverse, time::Duration};

use qmesh::inspect::{Cell, Finding, PAGE_ROWS, Request, Row, Table, Tone, View, count};
use serde::{Deserialize, Serialize};

use super::findings;
use crate::{
    inspection::{muted, silence, warning},
    mailbox::{MailboxRow, NodeReport},
};

const TITLE: &str = "Mailboxes";
const COLUMNS: [&str; 10] = [
    "Mailbox",
    "Node",
    "Messages",
    "Bytes",
    "Oldest",
    "Sent/s",
    "Acknowledged/s",
    "Receivers",
    "Leased",
    "Dead letters",
];
/// The number of fullest mailboxes that are shown apart when the list has several pages.
const FULLEST_ROWS: usize = 10;
/// Maximum problems that the view describes. The rest are counted.
const PROBLEMS_MAX: usize = 5;

/// The totals of one instance, and its candidates for a page.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::mailbox) struct Listing {
    node: String,
    mailboxes: u64,
    messages: u64,
    oldest_ms: Option<u64>,
    sent_per_second: u64,
    acked_per_second: u64,
    dead: u64,
    page: Vec<MailboxRow>,
    /// Why mailboxes are missing.
    pub(super) omission: Option<String>,
}

impl Listing {
    pub(super) fn of(node: &str, rows: &[MailboxRow], request: &Request) -> Self {
        // A moving mailbox is on two nodes, so a cursor has both names.
        let after = request.after.get(TITLE).and_then(|it| it.split_once(' ')).unwrap_or_default();
        let mut following = Vec::from_iter(rows.iter().filter(|row| (&*row.name, node) > after));
        following.sort_unstable_by_key(|&row| &row.name);
        let search = request.search.to_lowercase();
        let found = following
            .into_iter()
            .filter(|row| node.contains(&search) || row.name.to_lowercase().contains(&search));
        let sum = |of: fn(&MailboxRow) -> u64| rows.iter().map(of).sum();
        Self {
            node: node.to_owned(),
            mailboxes: rows.len() as u64,
            messages: sum(|row| row.messages),
            oldest_ms: rows.iter().filter_map(oldest_ms).max(),
            sent_per_second: sum(|row| row.sent_per_second),
            acked_per_second: sum(|row| row.acked_per_second),
            dead: sum(|row| row.dead),
            page: found.take(PAGE_ROWS + 1).cloned().collect(),
            omission: None,
        }
    }
}

pub(super) fn view(reports: &[NodeReport], listings: &[Listing]) -> View {
    let sum = |of: fn(&Listing) -> u64| listings.iter().map(of).sum::<u64>();
    let nodes = count(reports.iter().filter(|report| report.silent.is_none()).count(), "node");
    let mut view = View::new(TITLE).note(muted(match sum(|it| it.mailboxes) {
        0 => "No mailbox has messages or receivers. Try: qmesh mailbox send billing 'invoice 7'".to_owned(),
        1 => format!("1 mailbox on {nodes}"),
        mailboxes => format!("{mailboxes} mailboxes on {nodes}"),
    }));
    view.notes.extend(reports.iter().filter_map(|it| Some(silence(&it.node, it.silent.as_ref()?))));
    view.notes.extend(listings.iter().filter_map(|it| it.omission.as_ref()).map(warning));
    view.notes.extend(problems(&findings::find(reports)));

    let mut page = Vec::from_iter(listings.iter().flat_map(|it| it.page.iter().map(|row| (&it.node, row))));
    page.sort_unstable_by_key(|&(node, row)| (&row.name, node));
    let rows =
        page.into_iter().map(|(node, mailbox)| (format!("{} {node}", mailbox.name), row(node, mailbox)));
    view = view.table(Table::new(TITLE, &COLUMNS).page(rows).searchable());
    view.tables.extend((sum(|it| it.mailboxes) > PAGE_ROWS as u64).then(|| fullest(reports)));
    view.field("messages", sum(|it| it.messages))
        .field("oldest", age(listings.iter().filter_map(|it| it.oldest_ms).max()))
        .field("sent per second", sum(|it| it.sent_per_second))
        .field("acknowledged per second", sum(|it| it.acked_per_second))
        .field("dead letters", Cell::from(sum(|it| it.dead)).tone(Tone::Bad))
}

/// The notes that describe findings.
pub(super) fn problems(findings: &[Finding]) -> impl Iterator<Item = Cell> {
    let more = findings.len().saturating_sub(PROBLEMS_MAX) as u64;
    let more = (more > 0).then(|| format!("`qmesh doctor` lists {}.", count(more, "more problem")));
    let first = findings.iter().take(PROBLEMS_MAX).map(|it| format!("{}; {}", it.what, it.advice));
    first.chain(more).map(|text| Cell::from(text).tone(Tone::Bad))
}

fn fullest(reports: &[NodeReport]) -> Table {
    let mut all =
        Vec::from_iter(reports.iter().flat_map(|it| it.mailboxes.iter().map(|row| (&it.node, row))));
    all.sort_by_key(|(_, row)| Reverse(row.messages + row.dead));
    let mut table = Table::new("Fullest", &COLUMNS);
    table.rows.extend(all.into_iter().take(FULLEST_ROWS).map(|(node, mailbox)| row(node, mailbox)));
    table
}

fn row(node: &str, mailbox: &MailboxRow) -> Row {
    Row::new(Cell::from(&mailbox.name).link(&[&mailbox.name]))
        .cell(muted(node))
        .cell(mailbox.messages)
        .cell(mailbox.bytes)
        .cell(age(oldest_ms(mailbox)))
        .cell(mailbox.sent_per_second)
        .cell(mailbox.acked_per_second)
        .cell(mailbox.receivers)
        .cell(mailbox.leased)
        .cell(Cell::from(mailbox.dead).tone(Tone::Bad))
}

/// `None` if no message is due.
pub(super) fn oldest_ms(row: &MailboxRow) -> Option<u64> {
    (row.messages > row.delayed).then_some(row.oldest_ms)
}

pub(super) fn age(ms: Option<u64>) -> Cell {
    ms.map(Duration::from_millis).into()
}
