//! Findings about mailboxes: stuck or corrupt messages, exceeded limits, and stores that are offline, lost,
//! stalled or mismatched.

use std::{collections::BTreeSet, time::Duration};

use qmesh::{
    HumanDuration,
    inspect::{Finding, count},
};

use crate::mailbox::{MailboxRow, NodeReport};

/// Duration of a store operation after which the store is reported as stalled.
const STALLED_MS: u64 = 3000;

pub(super) fn find(reports: &[NodeReport]) -> Vec<Finding> {
    let mut found = Vec::new();
    for report in reports {
        found.extend(report.mailboxes.iter().flat_map(mailbox_findings));
        found.extend(instance_findings(report));
    }
    found.extend(store_mismatch(reports));
    let has_lost_store =
        |node: &str| reports.iter().any(|report| report.node == node && report.has_lost_store);
    let away: BTreeSet<_> = reports.iter().flat_map(|report| &report.away).collect();
    found.extend(away.into_iter().filter(|node| !has_lost_store(node)).map(|node| {
        let advice = format!("start it again; if it is lost for good: `qmesh mailbox forget {node}`");
        Finding::warning("mailboxes_away", node, format!("{node} has mailboxes, and is unavailable"), advice)
    }));
    found.into_iter().map(Finding::error).collect()
}

pub(super) fn mailbox_findings(
    MailboxRow { name, stuck, damaged, has_lost_settings, full, .. }: &MailboxRow,
) -> Vec<Finding> {
    let owner = name.split('/').next().unwrap_or(name);
    let mut found = Vec::new();
    if *stuck > 0 {
        let stuck = count(*stuck, "message");
        let what = format!("{name}.dead is full, so {name} holds {stuck} that will not be delivered");
        let advice = format!(
            "see why with `qmesh mailbox dead {name} --as {owner}`; then `qmesh mailbox retry {name} --as {owner}` \
             or `qmesh mailbox purge {name}.dead --as {owner}`"
        );
        found.push(Finding::warning("dead_letters_full", name, what, advice));
    }
    if *has_lost_settings {
        let what = format!("the stored settings of {name} are damaged, so only its owner may use it");
        let advice =
            format!("import a backup, or set them again with `qmesh mailbox set {name} --as {owner}`");
        found.push(Finding::warning("mailbox_damaged", name, what, advice));
    } else if *damaged > 0 {
        let what = format!("the store has {} of {name}", count(*damaged, "damaged row"));
        let advice = format!(
            "check the disk, and import a backup; or `qmesh mailbox dead {name} --as {owner}` shows what is left, and \
             `qmesh mailbox purge {name}.dead --as {owner}` deletes it with the other dead letters"
        );
        found.push(Finding::warning("mailbox_damaged", name, what, advice));
    }
    if let Some(why) = full {
        let what = format!("{name} refuses messages, and publishers to its topics wait: {why}");
        let advice = "receive or purge its messages, or raise --messages-max or --mib-max";
        found.push(Finding::warning("mailbox_full", name, what, advice));
    }
    found
}

fn instance_findings(report: &NodeReport) -> Vec<Finding> {
    let node = &report.node;
    let mut found = Vec::new();
    if let Some(why) = &report.full {
        let advice = if report.is_full_of_ids {
            "most rows are ids of finished messages, which expire by themselves; to keep this rate, raise \
             --rows-max or shorten --deduplication"
        } else {
            "receive or purge messages, raise --rows-max, or free disk space; if the file is deleted or replaced, \
             export now"
        };
        let what = format!("the mailboxes of {node} refuse all messages ({why})");
        found.push(Finding::warning("mailboxes_full", node, what, advice));
    }
    if report.has_lost_store {
        let what =
            format!("{node} has a different store than before, or an older copy, and serves no mailbox");
        let advice = format!(
            "start it with its own store; or accept the loss of its messages and settings with \
             `qmesh mailbox forget {node}`, and import a backup"
        );
        found.push(Finding::warning("mailbox_store_lost", node, what, advice));
    }
    if report.store_wait_ms >= STALLED_MS {
        let wait = HumanDuration(Duration::from_millis(report.store_wait_ms));
        let what = format!("the mailboxes of {node} have waited {wait} for their store");
        found.push(Finding::warning("mailbox_store_stalled", node, what, "check the database or the disk"));
    }
    found
}

fn store_mismatch(reports: &[NodeReport]) -> Option<Finding> {
    let mut sharing = reports.iter().filter(|report| report.is_shared == Some(true));
    let (node, what) = if let Some(with_file) = reports.iter().find(|report| report.is_shared == Some(false))
    {
        (
            &with_file.node,
            format!(
                "{} keeps mailboxes in a file and {} in a database",
                with_file.node,
                sharing.next()?.node
            ),
        )
    } else {
        let first = sharing.find(|report| report.store.is_some())?;
        let other = sharing.find(|report| report.store.is_some() && report.store != first.store)?;
        (&other.node, format!("{} and {} keep mailboxes in different databases", first.node, other.node))
    };
    let advice = "stop one of the two nodes; the nodes that serve mailboxes must all use files, \
                  or all use the same database";
    Some(Finding::warning(
        "mailbox_stores_differ",
        node,
        format!("{what}, so a mailbox may have messages in both"),
        advice,
    ))
}
