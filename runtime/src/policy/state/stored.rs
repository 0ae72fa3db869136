//! The file from which a node restores its policy, before it serves its first call.

use qmesh_transport::{Credentials, PolicySignatureError};
use serde::{Deserialize, Serialize};

use super::known::Known;
use crate::policy::{
    canary::Verdict,
    document::{Document, File},
    signed::Text,
};

pub(super) const FILE: &str = "policy.json";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    format: u32,
    /// The root CA's text in force, and then the newest one if that is another.
    pub(super) policies: Vec<String>,
    /// The other texts in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) others: Vec<String>,
    pub(super) verdicts: Vec<Verdict>,
}

impl Stored {
    pub(super) fn of(known: &Known) -> Self {
        let text = |text: &Text| text.signed.text().to_owned();
        let mut obeyed = known.obeyed.iter().map(|it| &**it).peekable();
        let root = obeyed.next_if(|it| it.signed.grant().is_none());
        let mut policies: Vec<_> = root.into_iter().chain(known.texts.root()).map(text).collect();
        policies.dedup();
        let verdicts = known.verdicts.values().cloned().collect();
        Self { format: FORMAT, policies, others: obeyed.map(text).collect(), verdicts }
    }

    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        match serde_json::from_slice(json).map_err(crate::events::why)? {
            stored @ Self { format: FORMAT, .. } => Ok(stored),
            Self { format, .. } => Err(format!("its format {format} needs a newer version of qmesh")),
        }
    }

    /// Whether it has only a text of a former root, which the node can do without.
    pub(super) fn is_obsolete(&self, credentials: &Credentials) -> bool {
        let ([only], []) = (&self.policies[..], &self.others[..]) else { return false };
        credentials.read_policy(only) == Err(PolicySignatureError::UnknownAuthority)
            && !restricts_access(only)
    }
}

/// Whether the text of a former root may have access rules. Losing any other is no reason for a lockout.
fn restricts_access(text: &str) -> bool {
    let document = text.lines().find_map(|line| serde_json::from_str::<Document>(line).ok());
    let revision = document.and_then(|it| File::of_document((0, 0), it.revisions).current().ok());
    revision.is_none_or(|it| !it.policy.allow.is_empty() || !it.policy.deny.is_empty())
}
