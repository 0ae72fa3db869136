//! The flags that select runs, and the search for their matches.

use std::collections::BTreeMap;

use jiff::Timestamp;
use qmesh_terminal::exit::Problem;
use serde_json::{Value, json};

use super::{
    STATUSES,
    connection::{Connection, Run},
};
use crate::parse::{moments, pairs};

// A run matches if it meets all conditions. A doc comment would become the help of the commands.
#[derive(Debug, clap::Args)]
#[group(id = "filter", multiple = true)]
pub(super) struct Filter {
    /// Only runs with one of these statuses, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = STATUSES)]
    pub(super) status: Vec<String>,
    /// Only runs with this attribute. Repeat it to require several.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pairs::parse_pair)]
    attribute: Vec<(String, String)>,
    /// Only runs with this version of the workflow.
    #[arg(long = "version", value_name = "NUMBER")]
    run_version: Option<u32>,
    /// Only runs started after this time: a duration such as 10m, a time such as 14:30, or a date and time.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN")]
    since: Option<Timestamp>,
    /// Only runs started before this time.
    #[arg(long, value_parser = moments::parse_moment, value_name = "WHEN")]
    until: Option<Timestamp>,
    /// Only runs that have left a signal untaken at their end, or in the loser of a race.
    #[arg(long)]
    untaken_signals: bool,
}

impl Filter {
    pub(super) const fn is_empty(&self) -> bool {
        self.status.is_empty() && !self.needs_search()
    }

    /// Whether it has a condition besides the status. Otherwise `list` is enough, so the access rules need not
    /// allow `search`.
    pub(super) const fn needs_search(&self) -> bool {
        !self.attribute.is_empty()
            || self.run_version.is_some()
            || self.since.is_some()
            || self.until.is_some()
            || self.untaken_signals
    }

    /// The matches whose ids follow `after`, by id. It returns more than `limit` if there are more.
    pub(super) async fn find(
        &self,
        node: &mut Connection,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Run>, Problem> {
        if self.needs_search() {
            return self.search(node, after, limit).await;
        }
        let mut runs = Vec::<Run>::new();
        for status in self.status.iter().map(|status| Some(&**status)).chain(self.is_empty().then_some(None))
        {
            let first = runs.len();
            while runs.len() - first <= limit {
                let page = node.list(status, runs[first..].last().map(|run| &*run.id).or(after)).await?;
                if page.is_empty() {
                    break;
                }
                runs.extend(page);
            }
        }
        runs.sort_by(|one, other| one.id.cmp(&other.id));
        runs.dedup_by(|one, other| one.id == other.id);
        Ok(runs)
    }

    async fn search(
        &self,
        node: &mut Connection,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Run>, Problem> {
        let filter = self.to_json()?;
        let mut after = after.map(str::to_owned);
        let mut runs = Vec::new();
        loop {
            let (page, next) = node.search(&filter, after.as_deref()).await?;
            runs.extend(page);
            if next.is_none() || runs.len() > limit {
                return Ok(runs);
            }
            after = next;
        }
    }

    fn to_json(&self) -> Result<Value, Problem> {
        let mut attributes = BTreeMap::new();
        for (name, value) in &self.attribute {
            if attributes.insert(name, value).is_some_and(|earlier| earlier != value) {
                let problem = Problem::usage(format!("--attribute has two values for {name:?}"));
                return Err(problem.hint("a run must match all, so repeat the command for each value"));
            }
        }
        let unix_ms = |time: Timestamp| time.as_millisecond().max(0);
        Ok(json!({
            "statuses": self.status,
            "attributes": attributes,
            "version": self.run_version,
            "started_from_ms": self.since.map(unix_ms),
            "started_before_ms": self.until.map(unix_ms),
            "has_untaken_signals": self.untaken_signals,
        }))
    }
}
