//! A policy file with its history, and the document in which the root CA signs it. Pure.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::{
    policy::model::{Fault, Policy, Scope},
    report::policy::Drained,
};

/// Maximum number of earlier policies that `qmesh policy undo` can restore.
const HISTORY_MAX: usize = 8;
/// Maximum size of a policy with its history, as JSON. The oldest policies are dropped to stay below it, except
/// for the previous one.
const HISTORY_BYTES_MAX: usize = 256 * 1024;
/// Number of its predecessors that a policy file lists. It replaces all files that are older than these.
const ANCESTORS_MAX: usize = 128;

/// The first line of what the root CA signs. A stored text of 0.1.2 has no other line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Document {
    pub(crate) revisions: Vec<Box<RawValue>>,
    pub(crate) drained: BTreeSet<Drained>,
}

/// A policy, and when it was applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Revision {
    pub(crate) unix_ms: u64,
    pub(crate) policy: Policy,
}

/// The number of the change that made a file, and a hash that tells simultaneous changes apart.
pub(crate) type FileId = (u64, u64);

/// A policy file, and the earlier ones that `undo` restores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct File {
    pub(crate) id: FileId,
    /// Each is a [`Revision`], newest first. They stay encoded, so that an unreadable one can be undone.
    pub(crate) revisions: Vec<Box<RawValue>>,
    /// For each revision, the durations of its faults as written. The revision has the time that was left.
    written: Vec<Vec<Duration>>,
    /// The files that this one replaces.
    ancestors: BTreeSet<FileId>,
    /// It also replaces all files with a number below this one.
    pub(crate) floor: u64,
}

impl File {
    /// The file of a bare [`Document`]. It has no known ancestors, so the last writer wins.
    pub(crate) fn of_document(id: FileId, revisions: Vec<Box<RawValue>>) -> Self {
        Self { id, revisions, floor: id.0, ..Self::default() }
    }

    pub(crate) fn current(&self) -> serde_json::Result<Revision> {
        self.revisions.first().map_or_else(|| Ok(Revision::default()), |it| serde_json::from_str(it.get()))
    }

    /// The number of times that the policy can be undone.
    pub(crate) const fn undo_steps(&self) -> usize {
        self.revisions.len().saturating_sub(1)
    }

    /// The rollouts of all policies that are or may again be in force, with their services.
    pub(crate) fn rollouts(&self) -> impl Iterator<Item = (String, u64)> {
        let revisions =
            self.revisions.iter().filter_map(|it| serde_json::from_str::<Revision>(it.get()).ok());
        revisions.flat_map(|Revision { policy, .. }| -> Vec<_> {
            policy.canaries().map(|(service, canary)| (service.clone(), canary.rollout)).collect()
        })
    }

    /// Whether this file was made in knowledge of `other`. If neither of two files was, they conflict.
    pub(crate) fn replaces(&self, other: &Self) -> bool {
        // Each drain renumbers the file of a bare document, so its id says nothing.
        let follows_document = other.floor == other.id.0 && !self.ancestors.is_empty();
        other.id < self.id
            && (other.id.0 < self.floor || self.ancestors.contains(&other.id) || follows_document)
    }

    /// Records that this file replaces `parent`.
    pub(crate) fn descend_from(&mut self, parent: &Self) {
        self.ancestors.extend(parent.ancestors.iter().chain([&parent.id]));
        self.floor = self.floor.max(parent.floor);
        while self.ancestors.len() > ANCESTORS_MAX
            && let Some((number, _)) = self.ancestors.pop_first()
        {
            self.floor = self.floor.max(number.saturating_add(1));
        }
    }

    /// This file with the policies of another one, and their times.
    pub(crate) fn with_revisions_of(self, other: &Self) -> Self {
        Self { revisions: other.revisions.clone(), written: other.written.clone(), ..self }
    }

    /// Restores the previous policy.
    pub(crate) fn pop(&mut self) {
        self.revisions.remove(0);
        self.written.drain(..self.written.len().min(1));
    }

    /// Makes `policy` the current one. Its unchanged faults keep their expiry.
    pub(crate) fn push(&mut self, mut policy: Policy, unix_ms: u64) -> serde_json::Result<()> {
        let written = policy.faults.iter().map(|fault| fault.lasts).collect();
        // An unreadable policy can be replaced.
        let before = self.current().unwrap_or_default();
        let age = Duration::from_millis(unix_ms.saturating_sub(before.unix_ms));
        for fault in &mut policy.faults {
            let same = before.policy.faults.iter().enumerate().find(|(index, earlier)| {
                let lasts = self.written.first().and_then(|all| all.get(*index)).unwrap_or(&earlier.lasts);
                let scope = Scope { line: fault.scope.line, ..earlier.scope.clone() };
                Fault { scope, lasts: *lasts, ..**earlier } == *fault
            });
            fault.lasts = same.map_or(fault.lasts, |(_, earlier)| earlier.lasts.saturating_sub(age));
        }
        if self.revisions.is_empty() {
            self.revisions.push(to_raw_value(&Revision::default())?);
        }
        self.revisions.insert(0, to_raw_value(&Revision { unix_ms, policy })?);
        self.revisions.truncate(HISTORY_MAX + 1);
        while self.undo_steps() > 1
            && self.revisions.iter().map(|it| it.get().len()).sum::<usize>() > HISTORY_BYTES_MAX
        {
            self.revisions.pop();
        }
        self.written.insert(0, written);
        self.written.truncate(self.revisions.len());
        Ok(())
    }
}
