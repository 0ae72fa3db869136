//! Findings about expiring certificates, and whether the mesh can issue new ones.

use std::collections::BTreeMap;

use super::{Finding, MeshReports, duration_ms, warning};

pub(super) const DAY: u64 = 24 * 60 * 60;
/// Days before expiry at which a certificate is reported. A CA is reported earlier, because replacing a CA
/// requires a new certificate for every node.
const CERTIFICATE_DAYS: Thresholds = Thresholds { warning: 14, error: 3 };
const AUTHORITY_DAYS: Thresholds = Thresholds { warning: 30, error: 7 };
/// Days before expiry at which an intermediate CA is reported. In the CA's last 90 days, newly issued
/// certificates get shorter lifetimes, because they cannot outlive the CA.
const ISSUER_DAYS: Thresholds = Thresholds { warning: 90, error: 14 };
/// Days before expiry at which certificates are reported if no node can renew them. They should have been
/// renewed by then.
const RENEWED_DAYS: u64 = 30;

/// How many days before expiry a finding is reported as a warning, and how many days before expiry as an
/// error.
#[derive(Clone, Copy, Debug)]
struct Thresholds {
    warning: u64,
    error: u64,
}

pub(super) fn certificates(mesh_reports: &MeshReports) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut authorities = BTreeMap::new();
    for (node, about) in &mesh_reports.by_node {
        let now = about.unix_ms / 1000;
        let subject = format!("the certificate of {node}");
        let advice = "issue a new one with `qmesh ca issue`; a running node loads it within an hour";
        let expiry = Expiry { about: node, now, end: about.certificate_expires, days: CERTIFICATE_DAYS };
        found.extend(expiry.finding("certificate", &subject, advice));
        authorities.insert(about.authority_expires, (now, &about.mesh));
    }
    for (expires, (now, mesh)) in authorities {
        let subject = format!("the authority of mesh {mesh}");
        let advice =
            "create a new authority, and issue new certificates while all nodes trust both authorities";
        let expiry = Expiry { about: mesh, now, end: expires, days: AUTHORITY_DAYS };
        found.extend(expiry.finding("authority", &subject, advice));
    }
    found
}

/// The expiry of a node's or a CA's certificate. `about` is the subject of the finding, and the times are
/// Unix times in seconds.
struct Expiry<'a> {
    about: &'a str,
    now: u64,
    end: u64,
    days: Thresholds,
}

impl Expiry<'_> {
    /// Returns a finding if the expiry is near.
    fn finding(&self, kind: &'static str, subject: &str, advice: &str) -> Option<Finding> {
        let secs_left = self.end.saturating_sub(self.now);
        if secs_left >= self.days.warning * DAY {
            return None;
        }
        let what = match secs_left {
            0 => format!("{subject} has expired"),
            _ => format!("{subject} expires in {}", duration_ms(secs_left.saturating_mul(1000))),
        };
        let finding = warning(kind, self.about, what, advice);
        Some(if secs_left < self.days.error * DAY { finding.error() } else { finding })
    }
}

/// Finds intermediate CAs that expire soon, and certificates that no node can renew.
pub(super) fn issuers(mesh_reports: &MeshReports) -> Vec<Finding> {
    let (mut found, mut expiring, mut has_no_issuer) = (Vec::new(), Vec::new(), true);
    for (node, about) in &mesh_reports.by_node {
        let now = about.unix_ms / 1000;
        // Older versions do not report whether they can issue certificates.
        has_no_issuer &= about.issues_until.is_some_and(|end| end <= now);
        if about.certificate_expires < now + RENEWED_DAYS * DAY {
            expiring.push(node.as_str());
        }
        if let Some(end) = about.issues_until.filter(|end| *end > 0 && *end < about.authority_expires) {
            let subject = format!("the authority with which {node} issues certificates");
            let advice = format!(
                "certificates that this authority issues expire with it: to extend it, run a node with the \
                 mesh's root authority for an hour or two, or create a new one on that node's host: \
                 qmesh ca delegate {node}"
            );
            let expiry = Expiry { about: node, now, end, days: ISSUER_DAYS };
            found.extend(expiry.finding("issuer", &subject, &advice));
        }
    }
    if has_no_issuer && !expiring.is_empty() {
        let what = format!(
            "no node of the mesh can issue certificates, and the certificates of {} expire within {RENEWED_DAYS} days",
            expiring.join(", ")
        );
        let advice = "start a node whose data directory holds the authority, or give a host an authority of its own: \
                      qmesh ca delegate NAME; or renew each by hand: qmesh ca issue NAME --renew";
        found.push(warning("no_issuer", "certificates", what, advice));
    }
    found
}
