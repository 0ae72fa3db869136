//! Findings about expiring certificates, and whether the mesh can issue new ones.

use std::{collections::BTreeMap, time::Duration};

use super::{Finding, MeshReports, duration_ms, list, warning};
use crate::report::expiry::{AUTHORITY, CERTIFICATE, ISSUER, Thresholds, UNRENEWED};

pub(super) const DAY: u64 = 24 * 60 * 60;

pub(super) fn certificates(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut authorities = BTreeMap::new();
    for (node, about) in &mesh_reports.by_node {
        let now = about.unix_ms / 1000;
        let subject = format!("the certificate of {node}");
        let advice = if about.renewed_externally {
            "check the tool that renews the node's certificate files, and the node's log for \
             `certificate_not_renewed`"
        } else {
            "issue a new one with `qmesh ca issue`, and replace the node's files"
        };
        let end = about.certificate_expires;
        let thresholds = CERTIFICATE.scaled_to(lifetime(about.certificate_begins, end));
        let expiry = Expiry { about: node, now, end, thresholds };
        found.extend(expiry.finding("certificate", &subject, advice));
        authorities.insert(about.authority_expires, (now, about));
    }
    for (expires, (now, about)) in authorities {
        let (mesh, thresholds) =
            (&about.mesh, AUTHORITY.scaled_to(lifetime(about.authority_begins, expires)));
        let subject = format!("the authority of mesh {mesh}");
        let advice = if about.renewed_externally {
            "create a new authority, and issue new certificates while all nodes trust both authorities"
        } else {
            "replace it on the host with the root authority: qmesh ca rotate"
        };
        let expiry = Expiry { about: mesh, now, end: expires, thresholds };
        found.extend(expiry.finding("authority", &subject, advice));
    }
    found
}

/// The length of a validity period.
const fn lifetime(begins: u64, expires: u64) -> Duration {
    Duration::from_secs(expires.saturating_sub(begins))
}

/// The expiry of a node's or a CA's certificate. `about` is the subject of the finding, and the times are
/// Unix times in seconds.
struct Expiry<'a> {
    about: &'a str,
    now: u64,
    end: u64,
    thresholds: Thresholds,
}

impl Expiry<'_> {
    /// Returns a finding if the expiry is near.
    fn finding(&self, kind: &'static str, subject: &str, advice: &str) -> Option<Finding> {
        let secs_left = self.end.saturating_sub(self.now);
        if secs_left >= self.thresholds.warning.as_secs().max(1) {
            return None;
        }
        let what = match secs_left {
            0 => format!("{subject} has expired"),
            _ => format!("{subject} expires in {}", duration_ms(secs_left.saturating_mul(1000))),
        };
        let finding = warning(kind, self.about, what, advice);
        Some(if secs_left < self.thresholds.error.as_secs().max(1) { finding.error() } else { finding })
    }
}

/// Finds a replacement of the root CA that has begun, but not finished.
pub(super) fn rotation(mesh_reports: &MeshReports) -> Vec<Finding> {
    let nodes: Vec<_> = mesh_reports.by_node.iter().filter(|(_, about)| about.trusts_replaced_root).collect();
    let Some((_, first)) = nodes.first() else { return Vec::new() };
    let what = format!(
        "the replacement of the authority is unfinished: the old authority is still trusted by {}",
        list(nodes.iter().map(|(node, _)| node.as_str()))
    );
    let advice = "on the host with the root authority, run `qmesh ca rotate --finish`, which names the \
                  members that are not ready";
    vec![warning("rotation", &first.mesh, what, advice)]
}

/// Finds intermediate CAs that expire soon, and certificates that no node can renew.
pub(super) fn issuers(mesh_reports: &MeshReports) -> Vec<Finding> {
    let (mut found, mut expiring, mut has_no_issuer) = (Vec::new(), Vec::new(), true);
    for (node, about) in &mesh_reports.by_node {
        let now = about.unix_ms / 1000;
        has_no_issuer &= about.issues_until <= now;
        let unrenewed = UNRENEWED.scaled_to(lifetime(about.certificate_begins, about.certificate_expires));
        if !about.renewed_externally && about.certificate_expires < now + unrenewed.warning.as_secs() {
            expiring.push(node.as_str());
        }
        let end = about.issues_until;
        if end > 0 && end < about.authority_expires {
            let subject = format!("the authority with which {node} issues certificates");
            let advice = format!(
                "certificates that this authority issues expire with it: to extend it, run a node with the \
                 mesh's root authority for an hour or two, or create a new one on that node's host: \
                 qmesh ca delegate {node}"
            );
            let expiry = Expiry { about: node, now, end, thresholds: ISSUER };
            found.extend(expiry.finding("issuer", &subject, &advice));
        }
    }
    if has_no_issuer && !expiring.is_empty() {
        let what = format!(
            "no node of the mesh can issue certificates, and the certificates of {} expire within {} days",
            expiring.join(", "),
            UNRENEWED.warning.as_secs() / DAY
        );
        let advice = "start a node whose data directory holds the authority, or give a host an authority of its own: \
                      qmesh ca delegate NAME; or renew each by hand: qmesh ca issue NAME --renew";
        found.push(warning("no_issuer", "certificates", what, advice));
    }
    found
}
