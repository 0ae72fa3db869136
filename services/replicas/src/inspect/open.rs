//! The view of the owners and replicas that are in memory.

use std::time::Duration;

use qmesh::{
    Context, Failure, ServiceClient as _,
    calls::FromNode,
    inspect::{Cell, Request, Row, Table, Tone, View},
};

use super::operator::Operator;
use crate::{
    census::{self, Kind, NodeReport, REPORTED_NAMES_MAX},
    error::Error,
    front::MapsClient,
};

/// Timeout for a node's report. It leaves a view the time to call an owner.
const CENSUS_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) async fn view(operator: &Operator<'_>, request: &Request) -> Result<View, Error> {
    operator.admit("replica.Maps", "overview")?;
    let note =
        format!("The maps, presence and documents that are open, up to {REPORTED_NAMES_MAX} on each node.");
    let mut view = View::new("Replicas").note(Cell::from(note).tone(Tone::Muted));
    let (reports, mut all) = (reports(operator.cx).await, Vec::new());
    for FromNode { node, answer } in &reports {
        match answer {
            Ok(report) => all.extend(report.rows.iter().map(|row| (node.as_str(), row))),
            Err(why) => {
                let note = format!("{node} did not answer, so these numbers omit it: {why}");
                view = view.note(Cell::from(note).tone(Tone::Warn));
            }
        }
    }
    all.sort_by_key(|&(node, it)| (it.stale.is_none(), &it.name, it.kind, node));
    let (owners, replicas): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, it)| it.is_owner);
    let table = |title, readers, last| {
        Table::new(title, &["Name", "Kind", "Node", "Revision", "Entries or updates", readers, last])
    };
    let owner_rows = owners.iter().map(|(node, it)| row(node, it).cell(it.bytes.div_ceil(1024)));
    let replica_rows = replicas.iter().map(|(node, it)| {
        row(node, it).cell(match &it.stale {
            Some(why) => Cell::from(format!("stale: {why}")).tone(Tone::Warn),
            None => Cell::from("current").tone(Tone::Muted),
        })
    });
    Ok(view
        .field("open names", owners.len())
        .field("replicas", replicas.len())
        .field("watches", replicas.iter().map(|(_, it)| it.readers).sum::<usize>())
        .field(
            "stale",
            Cell::from(replicas.iter().filter(|(_, it)| it.stale.is_some()).count()).tone(Tone::Warn),
        )
        .field("maps", Cell::from("Stored maps").link(&["map"]))
        .field("documents", Cell::from("Stored documents").link(&["document"]))
        .lookup("Open a map", &["map"])
        .lookup("Open a presence", &["presence"])
        .table(table("Owners", "Replicas", "Memory (KiB)").rows(request, owner_rows))
        .table(table("Replicas", "Watches", "State").rows(request, replica_rows)))
}

/// Whether the reports prove that a name is not open.
pub(super) async fn is_closed(cx: &Context, kind: Kind, name: &str) -> bool {
    let lacks = |report: &NodeReport| {
        report.rows.len() < REPORTED_NAMES_MAX
            && !report.rows.iter().any(|it| it.kind == kind && *it.name == *name)
    };
    reports(cx).await.iter().all(|it| it.answer.as_ref().is_ok_and(lacks))
}

async fn reports(cx: &Context) -> Vec<FromNode<Result<NodeReport, Failure>>> {
    cx.client::<MapsClient>().each(|one| async move { one.report().timeout(CENSUS_TIMEOUT).await }).await
}

fn row(node: &str, open: &census::Row) -> Row {
    let kind = open.kind.to_string();
    Row::new(Cell::from(&*open.name).link(&[&kind, &open.name]))
        .cell(Cell::from(kind).tone(Tone::Muted))
        .cell(Cell::from(node).tone(Tone::Muted))
        .cell(open.revision)
        .cell(open.entries)
        .cell(open.readers)
}
