//! Collects the certificates of a mesh from the records of the local CA and of the running issuers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use qmesh::{
    __cli::{RETURN_LIFETIME, local_time},
    Authority,
    diagnostics::{CertificateReport, ControlClient, IssuedInfo, IssuerReport},
};

/// How long a missing record matters: a certificate's lifetime, and the 30 days in which it can be renewed.
const UNRECORDED_RELEVANCE: Duration = Duration::from_hours(24 * 120);

/// The certificates that are known, and the gaps in that knowledge.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// The best certificate for each name, role and key.
    issued: BTreeMap<(String, String, String), IssuedInfo>,
    /// The report of each running node, or why there is none.
    pub(super) nodes: BTreeMap<String, Result<CertificateReport, String>>,
    /// Human-readable reasons why certificates may be missing.
    pub(super) gaps: BTreeSet<String>,
}

/// The state of an issued certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Valid,
    /// From the root that is being replaced, and valid or still renewable.
    Outdated,
    /// From a root that is no longer trusted.
    Untrusted,
    Expired,
    Revoked,
}

impl Inventory {
    /// Reads the records of `authority`, and queries the mesh if there is a connection.
    ///
    /// # Errors
    /// The local records cannot be read.
    pub(super) async fn collect(
        authority: &Authority,
        node: Option<&mut ControlClient>,
    ) -> anyhow::Result<Self> {
        let mut inventory = Self::default();
        let reports = match node {
            Some(node) => reports(node).await,
            None => {
                inventory
                    .gaps
                    .insert("no node answers, so only this authority's records are known".to_owned());
                BTreeMap::new()
            }
        };
        // Read after the reports, so that the records have every certificate that a node has reported.
        let (local, root) = (IssuerReport::of(authority)?, authority.root_id().to_string());
        let mut signers = BTreeSet::from([local.signer.clone()]);
        inventory.add(local, "this authority", &root);
        for (name, report) in reports {
            match &report {
                Ok(CertificateReport { issuer: Some(issuer), .. }) => {
                    let is_new = signers.insert(issuer.signer.clone());
                    let mut issuer = issuer.clone();
                    issuer.since = issuer.since.filter(|_| is_new);
                    inventory.add(issuer, &format!("the authority on {name}"), &root);
                }
                Ok(_) => {}
                Err(failure) => drop(inventory.gaps.insert(format!("{name} gave no report: {failure}"))),
            }
            inventory.nodes.insert(name, report);
        }
        let is_silent = |info: &&IssuedInfo| {
            info.role == "authority" && !signers.contains(&info.id) && State::of(info, &root).is_usable()
        };
        let gap = |info: &IssuedInfo| {
            format!("the authority on {} is not running, so what it has issued is unknown", info.name)
        };
        inventory.gaps.extend(inventory.issued.values().filter(is_silent).map(gap));
        Ok(inventory)
    }

    /// The certificates, sorted by name.
    pub(super) fn issued(&self) -> impl Iterator<Item = &IssuedInfo> {
        self.issued.values()
    }

    fn add(&mut self, issuer: IssuerReport, described: &str, root: &str) {
        let matters = |since: &u64| since.saturating_add(UNRECORDED_RELEVANCE.as_secs()) > now_secs();
        if let Some(since) = issuer.since.filter(matters) {
            let since = local_time::second(since.saturating_mul(1000));
            self.gaps.insert(format!(
                "{described} has no records from before {since}: older certificates appear when renewed"
            ));
        }
        // Several issuers may have renewed one key.
        let rank = |info: &IssuedInfo| (info.revoked, info.authority.as_deref() == Some(root), info.expires);
        for info in issuer.issued {
            let key = (info.name.clone(), info.role.clone(), info.id.clone());
            if self.issued.get(&key).is_none_or(|known| rank(known) < rank(&info)) {
                self.issued.insert(key, info);
            }
        }
    }
}

/// Returns each node's report, or why there is none.
async fn reports(node: &mut ControlClient) -> BTreeMap<String, Result<CertificateReport, String>> {
    match node.certificates().await {
        Ok(reports) => reports
            .into_iter()
            .map(|(name, report)| (name, report.map_err(|why| why.detail().to_owned())))
            .collect(),
        Err(error) => BTreeMap::from([(node.node().to_owned(), Err(error.to_string()))]),
    }
}

// === impl State ===

impl State {
    /// `root` is the id of the mesh's current root CA.
    pub(super) fn of(info: &IssuedInfo, root: &str) -> Self {
        let is_renewable = info.expires.saturating_add(RETURN_LIFETIME.as_secs()) >= now_secs();
        match info.authority.as_deref() {
            _ if info.revoked => Self::Revoked,
            Some(authority) if authority != root && is_renewable => Self::Outdated,
            _ if info.expires < now_secs() => Self::Expired,
            None => Self::Untrusted,
            Some(_current) => Self::Valid,
        }
    }

    pub(super) const fn is_usable(self) -> bool {
        matches!(self, Self::Valid | Self::Outdated)
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Outdated => "outdated",
            Self::Untrusted => "untrusted",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
        }
    }
}

fn now_secs() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
