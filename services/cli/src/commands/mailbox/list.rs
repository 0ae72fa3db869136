//! `qmesh mailbox list`: the mailboxes of all nodes.

use std::collections::BTreeSet;

use qmesh_services::mailbox::NodeReport;
use qmesh_terminal::output::{self, OutputFormat, Shade, Table, TableCell};

pub(super) fn print(reports: &[NodeReport], output: OutputFormat) -> anyhow::Result<()> {
    if output == OutputFormat::Json {
        return Ok(output::json(&reports)?);
    }
    let mut table =
        Table::new(["MAILBOX", "NODE", "MESSAGES", "DELAYED", "OLDEST", "LEASED", "IN/S", "ACKED/S", "DEAD"]);
    let mut rows: Vec<_> =
        reports.iter().flat_map(|report| report.mailboxes.iter().map(move |row| (row, report))).collect();
    rows.sort_by_key(|(row, _)| &row.name);
    for (row, report) in rows {
        let number = |number: u64| TableCell::new(number.to_string(), Shade::Plain);
        // `stuck` counts undeliverable messages that wait for space in the full dead-letter queue.
        let dead = match (row.dead, row.stuck, row.damaged) {
            (dead, 0, 0) => dead.to_string(),
            (dead, 0, damaged) => format!("{dead} ({damaged} damaged)"),
            (dead, ..) => format!("{dead} (full)"),
        };
        table.row([
            TableCell::new(row.name.clone(), Shade::Name),
            TableCell::new(report.node.clone(), Shade::Plain),
            if row.full.is_some() {
                TableCell::new(format!("{} (full)", row.messages), Shade::Warning)
            } else {
                number(row.messages)
            },
            number(row.delayed),
            TableCell::new(row.oldest_text.clone(), Shade::Plain),
            number(row.leased),
            number(row.sent_per_second),
            number(row.acked_per_second),
            TableCell::new(dead, if row.dead > 0 { Shade::Warning } else { Shade::Plain }),
        ]);
    }
    table.print()?;
    let is_lost = |node: &str| reports.iter().any(|report| report.node == node && report.has_lost_store);
    let mut remarks = BTreeSet::new();
    // `silent` is the error of a node that returned no report. `away` names the unavailable nodes that hold
    // mailboxes.
    for NodeReport { node, silent, unlisted, full, away, has_lost_store, .. } in reports {
        remarks.extend(silent.as_ref().map(|why| format!("{node} gave no report: {why}")));
        remarks.extend((*unlisted > 0).then(|| format!("{node} has {unlisted} more mailboxes")));
        remarks.extend(full.clone());
        remarks.extend(
            has_lost_store.then(|| format!("{node} has lost its store; `qmesh doctor` says what to do")),
        );
        remarks.extend(
            away.iter()
                .filter(|away| !is_lost(away))
                .map(|away| format!("{away} has more mailboxes, but is unavailable")),
        );
    }
    remarks.iter().for_each(|remark| output::notice(remark, output));
    Ok(())
}
