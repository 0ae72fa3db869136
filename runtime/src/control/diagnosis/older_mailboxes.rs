//! Reads the `overview` of mailbox nodes that have no `findings` method, or whose rules only allow `overview`.
//! Its fields and findings match the released versions, and do not change.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;

use crate::{
    codec::Json,
    collections::CollectByInsert,
    control::query::Query,
    report::findings::{Finding, MeshReports, count, warning},
    time::duration::HumanDuration,
};

pub(super) const SERVICE: &str = "mailbox.Mailbox";
/// Duration of a store operation after which the store is reported as stalled.
const STALLED_MS: u64 = 3000;

/// The fields of a mailbox node's `overview` reply that findings need.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct MailboxReport {
    node: String,
    mailboxes: Vec<MailboxRow>,
    /// The reason, if the instance is full and rejects all sends.
    full: Option<String>,
    /// Whether the instance is full of deduplication ids rather than messages.
    is_full_of_ids: bool,
    /// Whether all instances share this node's store. `None` if the node did not report this.
    is_shared: Option<bool>,
    /// The identity of the node's store, if the store has one.
    store: Option<String>,
    /// Whether the node's store is not the one that it had before, or is an older copy.
    has_lost_store: bool,
    /// How long the current store operation has been running.
    store_wait_ms: u64,
    /// The nodes that hold mailboxes and are unavailable.
    away: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MailboxRow {
    name: String,
    /// The number of undeliverable messages that wait for space in the dead-letter queue.
    stuck: u64,
    /// The number of dead letters that represent corrupt rows of the store.
    damaged: u64,
    /// Whether the mailbox's stored settings are corrupt.
    has_lost_settings: bool,
    /// The reason, if the mailbox has rejected a message because it is full.
    full: Option<String>,
}

/// Returns the call to make, unless the service is absent or has reported its own findings.
pub(super) fn query(mesh_reports: &MeshReports, timeout_ms: u64) -> Option<Query> {
    let mut queues = mesh_reports.by_node.values().flat_map(|about| &about.queues);
    let is_served = queues.any(|queue| queue.service == SERVICE && queue.ready);
    (is_served && !mesh_reports.of_services.contains_key(SERVICE)).then(|| {
        let (service, method) = (SERVICE.to_owned(), "overview".to_owned());
        Query::Call {
            service,
            method,
            arguments: Json::empty(),
            timeout_ms,
            head: Vec::new(),
            poll: None,
            key: None,
        }
    })
}

pub(super) fn find(reports: &[MailboxReport]) -> Vec<Finding> {
    let mut found = Vec::new();
    for report in reports {
        found.extend(report.mailboxes.iter().flat_map(mailbox_findings));
        found.extend(instance_findings(report));
    }
    found.extend(store_mismatch(reports));
    let has_lost_store =
        |node: &str| reports.iter().any(|report| report.node == node && report.has_lost_store);
    let away: BTreeSet<_> = reports.iter().flat_map(|report| &report.away).collect_by_insert();
    found.extend(away.into_iter().filter(|node| !has_lost_store(node)).map(|node| {
        let advice = format!("start it again; if it is lost for good: `qmesh mailbox forget {node}`");
        warning("mailboxes_away", node, format!("{node} has mailboxes, and is unavailable"), advice)
    }));
    found.into_iter().map(Finding::error).collect()
}

fn mailbox_findings(
    MailboxRow { name, stuck, damaged, has_lost_settings, full }: &MailboxRow,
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
        found.push(warning("dead_letters_full", name, what, advice));
    }
    if *has_lost_settings {
        let what = format!("the stored settings of {name} are damaged, so only its owner may use it");
        let advice =
            format!("import a backup, or set them again with `qmesh mailbox set {name} --as {owner}`");
        found.push(warning("mailbox_damaged", name, what, advice));
    } else if *damaged > 0 {
        let what = format!("the store has {} of {name}", count(*damaged, "damaged row"));
        let advice = format!(
            "check the disk, and import a backup; or `qmesh mailbox dead {name} --as {owner}` shows what is left, and \
             `qmesh mailbox purge {name}.dead --as {owner}` deletes it with the other dead letters"
        );
        found.push(warning("mailbox_damaged", name, what, advice));
    }
    if let Some(why) = full {
        let what = format!("{name} refuses messages, and publishers to its topics wait: {why}");
        let advice = "receive or purge its messages, or raise --messages-max or --mib-max";
        found.push(warning("mailbox_full", name, what, advice));
    }
    found
}

fn instance_findings(report: &MailboxReport) -> Vec<Finding> {
    let node = &report.node;
    let mut found = Vec::new();
    if let Some(why) = &report.full {
        let advice = if report.is_full_of_ids {
            "most rows are ids of finished messages, which expire by themselves; to keep this rate, raise \
             --rows-max or shorten --deduplication"
        } else {
            "receive or purge messages, or free disk space; if the file is deleted or replaced, export now"
        };
        let what = format!("the mailboxes of {node} refuse all messages ({why})");
        found.push(warning("mailboxes_full", node, what, advice));
    }
    if report.has_lost_store {
        let what =
            format!("{node} has a different store than before, or an older copy, and serves no mailbox");
        let advice = format!(
            "start it with its own store; or accept the loss of its messages and settings with \
             `qmesh mailbox forget {node}`, and import a backup"
        );
        found.push(warning("mailbox_store_lost", node, what, advice));
    }
    if report.store_wait_ms >= STALLED_MS {
        let wait = HumanDuration(Duration::from_millis(report.store_wait_ms));
        let what = format!("the mailboxes of {node} have waited {wait} for their store");
        found.push(warning("mailbox_store_stalled", node, what, "check the database or the disk"));
    }
    found
}

fn store_mismatch(reports: &[MailboxReport]) -> Option<Finding> {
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
    Some(warning(
        "mailbox_stores_differ",
        node,
        format!("{what}, so a mailbox may have messages in both"),
        advice,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn each_mailbox_problem_is_reported_once() {
        let find = |reports| super::find(&serde_json::from_value::<Vec<_>>(reports).unwrap());
        let shared =
            |node, store| json!({"node": node, "is_shared": true, "store": store, "store_wait_ms": 9});
        assert_eq!(find(json!([shared("a", "1"), shared("b", "1")])), []);
        let ids = json!([{"node": "b", "full": "many ids", "is_full_of_ids": true}]);
        assert!(find(ids.clone())[0].advice.contains("--rows-max"));
        for (kind, reports) in [
            ("mailbox_stores_differ", json!([shared("a", "1"), shared("b", "2")])),
            ("mailbox_store_lost", json!([{"away": ["b"]}, {"node": "b", "has_lost_store": true}])),
            ("mailbox_store_stalled", json!([{"node": "b", "store_wait_ms": 5000}])),
            ("mailbox_damaged", json!([{"mailboxes": [{"name": "b", "damaged": 1}]}])),
            ("mailbox_full", json!([{"mailboxes": [{"name": "b", "full": "20 messages"}]}])),
            ("mailboxes_full", ids),
        ] {
            let found = Vec::from_iter(find(reports).into_iter().map(|it| (it.kind, it.severity, it.about)));
            assert_eq!(found, [(kind, crate::Severity::Error, "b".to_owned())]);
        }
    }
}
