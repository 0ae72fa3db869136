//! What a node knows of the traffic policy, and how it decides which policy and verdicts are newer. Pure.

use std::sync::Arc;

use qmesh_transport::{CLOCK_SKEW, PolicySignatureError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    events,
    policy::{
        ChangeError,
        canary::{Verdict, Verdicts},
        edit::MeshView,
        entry::Entries,
        signed::{Text, Texts},
    },
    time::duration::millis,
};

/// Maximum size of all signed texts of a policy, so that they fit into one response. Beyond it, only the root CA can
/// make a change, which replaces them all.
const TEXTS_BYTES_MAX: usize = 1280 * 1024;

pub(crate) const ORPHANED: &str = "the policy was signed by an authority or operator that is no longer trusted: apply it again, or run `qmesh policy renew`";

/// Summarizes what a node knows. The fields match the message `PolicyStamp`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) number: u64,
    pub(crate) digest: u64,
    pub(crate) verdicts: u64,
    pub(crate) texts: u64,
}

#[derive(Debug, Default)]
pub(super) struct Known {
    /// What this node passes on.
    pub(super) texts: Texts,
    /// The texts whose signer is no longer trusted. They are not passed on and override nothing, but hold until
    /// another file or checkpoint arrives, since the node would otherwise fail open.
    pub(super) orphans: Texts,
    /// The texts in force, which are the above unless those are unreadable.
    pub(super) obeyed: Vec<Arc<Text>>,
    /// The latest [`stamp`](Self::stamp).
    pub(super) announced: Stamp,
    pub(super) unreadable: Option<String>,
    pub(super) unstored: Option<String>,
    pub(super) verdicts: Verdicts,
}

/// What a node passes on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    /// The number and the digest of the root CA's newest text. Only 0.1.4 needs them; remove them with 0.1.6.
    #[serde(default)]
    pub(crate) number: u64,
    #[serde(default)]
    pub(crate) digest: u64,
    /// The root CA's newest text, unless there is none or the recipient has the same set.
    pub(crate) policy: Option<String>,
    /// The other texts, unless the recipient has the same set.
    pub(crate) others: Vec<String>,
    /// Identifies the set of texts.
    pub(crate) texts: u64,
    /// Only for the author of a change.
    pub(crate) mesh: MeshView,
    pub(crate) verdicts: Vec<Verdict>,
    /// Whether the node obeys a policy that it does not pass on, because its signer is no longer trusted.
    pub(crate) is_orphaned: bool,
    /// The same for any part of it.
    pub(crate) has_orphans: bool,
}

/// The reason why a node does not accept a policy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(transparent)]
    Signature(#[from] PolicySignatureError),
    #[error(transparent)]
    Content(#[from] ChangeError),
    #[error("the clocks of the operator and the node differ by more than 5 minutes: correct them")]
    Clock,
    #[error("the changes of operators have become too large: run `qmesh policy renew` with the root key")]
    Full,
    #[error("policy {offered} is not newer than policy {known}, which the node has")]
    NotNewer { offered: u64, known: u64 },
    #[error("the policy was changed by somebody else in the meantime")]
    Conflict,
}

impl Known {
    /// What this node announces.
    pub(super) fn stamp(&self) -> Stamp {
        let (number, digest) = self.texts.root().map_or((0, 0), |it| (it.signed.number(), it.digest));
        let verdicts = serde_json::json!(self.verdicts.values().collect::<Vec<_>>()).to_string();
        let verdicts = if self.verdicts.is_empty() { 0 } else { xxh3_64(verdicts.as_bytes()) };
        Stamp { number, digest, verdicts, texts: self.texts.id() }
    }

    pub(super) fn entries(&self) -> Entries {
        self.texts.entries.or(&self.orphans.entries, self.orphans.root().is_some())
    }

    /// Checks a text that a client submits. A peer's text need be neither new nor recent.
    pub(super) fn check_submitted(&self, text: &Arc<Text>, now_ms: u64) -> Result<(), Rejection> {
        let (offered, known) = (text.signed.number(), self.texts.number());
        let after = self.texts.with([Arc::clone(text)]);
        let Some(grant) = text.signed.grant() else {
            let is_newer =
                self.texts.root().is_none_or(|it| (it.signed.number(), it.digest) < (offered, text.digest));
            return is_newer.then_some(()).ok_or(Rejection::NotNewer { offered, known });
        };
        let next = known.max(self.texts.entries.latest()).saturating_add(1);
        if grant.has_expired(now_ms) {
            Err(PolicySignatureError::Expired.into())
        } else if offered < next {
            Err(Rejection::NotNewer { offered, known })
        } else if offered.abs_diff(now_ms.max(next)) > millis(CLOCK_SKEW) {
            Err(Rejection::Clock)
        } else if after.iter().map(|it| it.signed.text().len()).sum::<usize>() > TEXTS_BYTES_MAX {
            Err(Rejection::Full)
        } else {
            Ok(())
        }
    }

    pub(super) fn add(&mut self, texts: impl IntoIterator<Item = Arc<Text>>) {
        let texts = self.texts.with(texts);
        let has_new_file = texts.entries.since(&self.texts.entries).any(|it| it.file().is_some());
        let has_file = |texts: &Texts| texts.entries.files().next().is_some();
        let is_renewed = texts.root().map(|it| it.digest) != self.texts.root().map(|it| it.digest)
            && (has_file(&texts) || !has_file(&self.orphans));
        self.texts = texts;
        if has_new_file || is_renewed || self.entries().iter().count() == self.texts.entries.iter().count() {
            self.orphans = Texts::default();
        }
    }

    pub(super) fn merge(&mut self, verdicts: impl IntoIterator<Item = Verdict>) {
        for verdict in verdicts {
            let verdict =
                Verdict { judge: events::why(&verdict.judge), why: events::why(&verdict.why), ..verdict };
            let rollout = (verdict.service.clone(), verdict.rollout);
            if self.verdicts.get(&rollout).is_none_or(|own| *own < verdict) {
                self.verdicts.insert(rollout, verdict);
            }
        }
    }
}
