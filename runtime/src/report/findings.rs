//! Derives findings (detected problems) from the reports of all nodes. Sans-I/O.

mod budgets;
mod calls;
mod certificates;
mod lasting;
mod members;
mod paths;
mod policy;
mod reloads;
mod revocations;
mod services;
mod stores;
mod unusable_stores;
mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    events::Severity,
    report::{About, Warning},
    time::duration::HumanDuration,
};

/// The result of diagnosing a mesh, as `qmesh doctor` reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The findings, errors first. Empty if nothing is wrong.
    pub findings: Vec<Finding>,
    /// The reports of the nodes that responded, by name.
    pub nodes: BTreeMap<String, About>,
    /// The services whose own findings could not be fetched, with the reasons.
    pub unchecked: BTreeMap<String, String>,
}

/// The reports of all nodes.
#[derive(Debug, Default)]
pub(crate) struct MeshReports {
    pub(crate) by_node: BTreeMap<String, About>,
    /// The nodes that did not respond, with the reasons.
    pub(crate) silent: BTreeMap<String, String>,
    /// The time taken to collect the reports. Clocks may appear to differ by this much.
    pub(crate) took_ms: u64,
    /// The findings that services report themselves, by service.
    pub(crate) of_services: BTreeMap<String, Vec<Finding>>,
    pub(crate) unchecked: BTreeMap<String, String>,
}

impl MeshReports {
    /// Whether a node is draining, in which case its closed sessions are not a fault.
    fn is_draining(&self, name: &str) -> bool {
        self.by_node.values().flat_map(|about| &about.draining).any(|other| other == name)
    }

    /// Reduces each node's counts of rejected gossip records to the increase since the `earlier` reports.
    pub(crate) fn since(mut self, earlier: &Self) -> Self {
        for (node, about) in &mut self.by_node {
            let Some(before) = earlier.by_node.get(node) else { continue };
            about.rejected.retain(|reason, count| {
                *count = count.saturating_sub(before.rejected.get(reason).copied().unwrap_or(0));
                *count > 0
            });
        }
        self
    }
}

/// A problem found in a mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// A warning, or an error.
    pub severity: Severity,
    /// The machine-readable kind: `failing_calls`, `ejected`, `no_path`, `gone` and others.
    #[serde(deserialize_with = "intern")]
    pub kind: Kind,
    /// The affected node, service or address.
    pub about: String,
    /// A description of the problem.
    pub what: String,
    /// The suggested fix.
    pub advice: String,
}

/// Under this name, serde does not borrow the string from its input.
type Kind = &'static str;

/// Maximum distinct kinds that a process decodes, and their length. Others become `other`.
const KINDS_MAX: (usize, usize) = (1024, 64);
/// Maximum names listed in a finding or an error. The rest are counted.
const NAMED_MAX: usize = 8;

/// Returns all findings, errors first.
pub(crate) fn find(mesh_reports: &MeshReports) -> Vec<Finding> {
    let checks: &[fn(&MeshReports) -> Vec<Finding>] = &[
        calls::failing,
        calls::ejected,
        members::silent,
        members::alone,
        members::gone,
        lasting::find,
        members::shut_out,
        members::refused,
        members::clocks,
        paths::unresponsive,
        paths::unreachable,
        paths::one_way,
        paths::blocked_paths,
        members::directories,
        members::duplicate_names,
        certificates::certificates,
        certificates::issuers,
        certificates::rotation,
        reloads::find,
        revocations::find,
        policy::find,
        members::versions,
        unusable_stores::find,
        services::restart_loops,
        services::stalls,
        services::hung,
        services::instances,
        services::unsaved,
        services::schemas,
        stores::find,
        budgets::find,
        warnings::find,
        |reports| reports.of_services.values().flatten().cloned().collect(),
        services::unserved,
        members::rejections,
    ];
    let mut found: Vec<_> = checks.iter().flat_map(|check| check(mesh_reports)).collect();
    found.sort_by_key(|finding| finding.severity != Severity::Error);
    found
}

/// Returns the findings of the second round of reports that were also present in the first.
pub(crate) fn confirmed(first: &[Finding], second: Vec<Finding>) -> Vec<Finding> {
    // Treat the following kinds as the same finding, because the finding for a node that was just killed or
    // partitioned may change from one of these kinds to another between the rounds.
    let is_unreachable =
        |finding: &Finding| matches!(finding.kind, "no_answer" | "no_path" | "unreachable" | "gone");
    let same = |one: &Finding, other: &Finding| {
        one.about == other.about && (one.kind == other.kind || (is_unreachable(one) && is_unreachable(other)))
    };
    // Findings of the following kinds count past failures, so they need not appear in both rounds.
    let needs_no_confirmation =
        |finding: &Finding| matches!(finding.kind, "failing_calls" | "restart_loop" | "panicked");
    let is_confirmed =
        |later: &Finding| needs_no_confirmation(later) || first.iter().any(|earlier| same(earlier, later));
    second.into_iter().filter(is_confirmed).collect()
}

pub(crate) fn warning(
    kind: &'static str,
    about: impl Into<String>,
    what: impl Into<String>,
    advice: impl Into<String>,
) -> Finding {
    let severity = Severity::Warning;
    // A failure message may quote a request, and must not inject terminal control characters.
    let [what, advice] = [what.into(), advice.into()].map(|text| text.replace(char::is_control, " "));
    Finding { severity, kind, about: about.into(), what, advice }
}

fn intern<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Kind, D::Error> {
    static KINDS: Mutex<BTreeSet<Kind>> = Mutex::new(BTreeSet::new());
    let (kind, mut kinds) = (String::deserialize(deserializer)?, KINDS.lock());
    if !kinds.contains(&*kind) && kinds.len() < KINDS_MAX.0 && kind.len() <= KINDS_MAX.1 {
        kinds.insert(kind.clone().leak());
    }
    Ok(kinds.get(&*kind).copied().unwrap_or("other"))
}

/// Joins names with commas. A long list is truncated, and ends with a count.
pub(crate) fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: &mut dyn Iterator<Item = &str> = &mut names.into_iter();
    let first = names.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Formats a count with its `noun`, which is given in the singular: `1 call`, `2 calls`.
pub fn count<N: fmt::Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", if count == N::from(1) { "" } else { "s" })
}

const fn duration_ms(ms: u64) -> HumanDuration {
    HumanDuration(Duration::from_millis(ms))
}

// === impl Finding ===

impl Finding {
    /// Creates a finding, for a tool that adds its own checks to a [`Diagnosis`].
    #[must_use]
    pub fn new(severity: Severity, kind: &'static str, Warning { about, what, advice }: Warning) -> Self {
        Self { severity, ..warning(kind, about, what, advice) }
    }

    /// Creates a warning. `doctor` reports it if a finding of this `kind` and `about` is there two seconds later.
    #[must_use]
    pub fn warning(
        kind: &'static str,
        about: impl Into<String>,
        what: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        warning(kind, about, what, advice)
    }

    /// Turns it into an error.
    #[must_use]
    pub const fn error(mut self) -> Self {
        self.severity = Severity::Error;
        self
    }
}

#[cfg(test)]
mod tests;
