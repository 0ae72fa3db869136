//! `qmesh mailbox list`: the mailboxes of all nodes.

use std::collections::BTreeSet;

use qmesh_services::mailbox::NodeReport;

use crate::output::{self, OutputFormat, Shade, Table, TableCell};

pub(super) fn print(reports: &[NodeReport], output: OutputFormat) -> anyhow::Result<()> {
    if output == OutputFormat::Json {
        return Ok(output::json(&reports)?);
    }
    let mut table =
        Table::new(["MAILBOX", "NODE", "MESSAGES", "OLDEST", "LEASED", "IN/S", "ACKED/S", "DEAD"]);
    let mut rows: Vec<_> =
        reports.iter().flat_map(|report| report.mailboxes.iter().map(move |row| (row, report))).collect();
    rows.sort_by_key(|(row, _)| &row.name);
    for (row, report) in rows {
        let number = |number: u64| TableCell::new(number.to_string(), Shade::Plain);
        let dead = if row.stuck > 0 { format!("{} (full)", row.dead) } else { row.dead.to_string() };
        table.row([
            TableCell::new(row.name.clone(), Shade::Name),
            TableCell::new(report.node.clone(), Shade::Plain),
            number(row.messages),
            TableCell::new(row.oldest_text.clone(), Shade::Plain),
            number(row.leased),
            number(row.sent_per_second),
            number(row.acked_per_second),
            TableCell::new(dead, if row.dead > 0 { Shade::Odd } else { Shade::Plain }),
        ]);
    }
    table.print()?;
    let mut remarks = BTreeSet::new();
    for NodeReport { node, silent, unlisted, full, away, .. } in reports {
        remarks.extend(silent.as_ref().map(|why| format!("{node} gave no report: {why}")));
        remarks.extend((*unlisted > 0).then(|| format!("{node} has {unlisted} more mailboxes")));
        remarks.extend(full.clone());
        remarks.extend(away.iter().map(|away| format!("{away} has further mailboxes, and is away")));
    }
    remarks.iter().for_each(|remark| output::notice(remark, output));
    Ok(())
}
