//! Finds runs by what their heads say. An index narrows the search, and the rest is a scan.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use qmesh::{Reason, Status, prelude::*};
use serde_json::Value;

use super::stored::{Stored, unavailable};
use crate::contract::{RunInfo, RunStatus};

pub(crate) const STATUS_INDEX: &str = "status";
/// Its values are `NAME=VALUE`.
pub(crate) const ATTRIBUTE_INDEX: &str = "attribute";
/// The heads that a search reads at once.
const READ_AT_ONCE: usize = 50;
/// Maximum heads that one request reads, so that it ends in time.
const SCANNED_MAX: usize = 2000;

/// A run matches if it meets all conditions. Times are Unix milliseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Filter {
    /// Any of these, or any at all if there is none.
    pub(super) statuses: Vec<RunStatus>,
    pub(super) attributes: BTreeMap<String, String>,
    pub(super) version: Option<u32>,
    pub(super) started_from_ms: Option<u64>,
    pub(super) started_before_ms: Option<u64>,
    pub(super) has_untaken_signals: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(super) id: String,
    pub(super) run: RunInfo,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Found {
    /// Without their progress and output.
    pub(super) runs: Vec<Listed>,
    /// The id after which the search continues. `None` at the end.
    pub(super) next: Option<String>,
}

impl Filter {
    pub(super) fn of_status(status: Option<RunStatus>) -> Self {
        Self { statuses: Vec::from_iter(status), ..Self::default() }
    }

    fn matches(&self, run: &RunInfo) -> bool {
        (self.statuses.is_empty() || self.statuses.contains(&run.status))
            && self.attributes.iter().all(|(name, value)| run.attributes.get(name) == Some(value))
            && self.version.is_none_or(|version| run.version == version)
            && self.started_from_ms.is_none_or(|from| run.started_ms >= from)
            && self.started_before_ms.is_none_or(|before| run.started_ms < before)
            && !(self.has_untaken_signals && run.untaken_signals.is_empty())
    }
}

pub(crate) fn attribute_value(name: &str, value: &str) -> String {
    format!("{name}={value}")
}

impl Stored {
    /// The first ids after `after` that may match.
    pub(super) async fn ids(
        &self,
        filter: &Filter,
        after: &str,
        limit: usize,
    ) -> Result<Vec<String>, Status> {
        if let Some((name, value)) = filter.attributes.first_key_value() {
            return self.catalog.find(ATTRIBUTE_INDEX, &attribute_value(name, value), after, limit).await;
        }
        if filter.statuses.is_empty() {
            return self.catalog.keys(after, limit).await.map_err(unavailable);
        }
        let mut ids = std::collections::BTreeSet::new();
        for status in &filter.statuses {
            ids.extend(self.catalog.find(STATUS_INDEX, &status.to_string(), after, limit).await?);
        }
        Ok(ids.into_iter().take(limit).collect())
    }

    /// Returns up to `limit` matches, and fewer if it has scanned many other runs.
    pub(super) async fn scan(
        &self,
        filter: &Filter,
        mut after: String,
        limit: usize,
    ) -> Result<Found, Status> {
        let (mut runs, mut scanned) = (Vec::new(), 0);
        while runs.len() < limit && scanned < SCANNED_MAX {
            let ids = self.ids(filter, &after, READ_AT_ONCE).await?;
            if ids.is_empty() {
                return Ok(Found { runs, next: None });
            }
            scanned += ids.len();
            let infos = try_join_all(ids.iter().map(|id| self.summary(id))).await?;
            for (id, run) in ids.into_iter().zip(infos) {
                if runs.len() < limit {
                    after.clone_from(&id);
                    runs.extend(run.filter(|run| filter.matches(run)).map(|run| Listed { id, run }));
                }
            }
        }
        Ok(Found { runs, next: Some(after) })
    }

    /// Like [`scan`](Self::scan), but returns fewer than `limit` runs only at the end.
    pub(super) async fn runs(
        &self,
        filter: &Filter,
        after: String,
        limit: usize,
    ) -> Result<Vec<Listed>, Status> {
        let (mut runs, mut next) = (Vec::new(), Some(after));
        while let Some(after) = next.filter(|_| runs.len() < limit) {
            let found = self.scan(filter, after, limit - runs.len()).await?;
            runs.extend(found.runs);
            next = found.next;
        }
        Ok(runs)
    }

    /// `None` if the entity is gone, or is no run.
    async fn summary(&self, id: &str) -> Result<Option<RunInfo>, Status> {
        match self.catalog.state(id).await {
            Ok(state) => {
                let run = state.and_then(|state| state.run).map(|head| head.info);
                Ok(run.map(|run| RunInfo { progress: Value::Null, output: Value::Null, ..run }))
            }
            Err(failure) if failure.reason() == Reason::Incompatible => {
                let detail = format!("its state is unreadable: {}", failure.detail());
                Ok(Some(RunInfo { status: RunStatus::Blocked, detail, ..RunInfo::default() }))
            }
            Err(failure) => Err(unavailable(failure)),
        }
    }
}
