//! The settings of a workflow that a worker offers, and schedules. Pure.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use data_encoding::BASE64;
use qmesh_schema::Format;
use qmesh_services::Cron;
use qmesh_workflows::{
    Overlap,
    remote::{RETENTION_MIN, SCHEDULE_NAME_BYTES_MAX},
};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{pack::Number, types::WorkflowType};

/// The default limit of a journal. It is lower than Rust's, because a replay takes a round trip for each operation.
const OPERATIONS_MAX: usize = 2000;
/// How many steps of one name run at once on a node by default.
const STEP_CONCURRENCY: usize = 1024;

#[derive(Debug)]
pub(crate) struct Workflow {
    pub(crate) version: u32,
    pub(crate) input: Arc<WorkflowType>,
    pub(crate) output: WorkflowType,
    pub(crate) retention: Option<Duration>,
    pub(crate) operations_max: usize,
    pub(crate) step_concurrency: usize,
    /// Each with its name, and the input of its runs.
    pub(crate) schedules: Vec<(String, Cron, Overlap, Value)>,
    pub(crate) skips_time: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OfferedWorkflow {
    version: u32,
    input: Value,
    output: Value,
    retention_ms: Option<Number>,
    operations_max: Option<usize>,
    concurrency: Option<usize>,
    schedules: Option<Vec<OfferedSchedule>>,
    skips_time: Option<bool>,
}

/// That of an entity has no overlap and no input.
#[derive(Deserialize)]
pub(super) struct OfferedSchedule {
    name: String,
    cron: String,
    zone: String,
    overlap: Option<String>,
    input: Option<String>,
}

impl OfferedWorkflow {
    pub(super) fn resolve(
        self,
        definitions: &Map<String, Value>,
        format: Format,
    ) -> Result<Workflow, String> {
        let Self { version, input, output, retention_ms, operations_max, concurrency, schedules, skips_time } =
            self;
        let retention = retention_ms.map(Number::millis);
        if retention.is_some_and(|time| time < RETENTION_MIN) {
            return Err("keep runs for at least a minute, so that callers get their results".to_owned());
        }
        if operations_max == Some(0) || concurrency == Some(0) {
            return Err("the limits on operations and on concurrency are at least 1".to_owned());
        }
        let input = Arc::new(WorkflowType::new(input, definitions.clone(), format)?);
        let offered = schedules.unwrap_or_default();
        let schedules = crons(&offered)?.into_iter().zip(&offered).map(|((name, cron), schedule)| {
            let invalid = |why| format!("the schedule {name:?} is invalid: {why}");
            let (overlap, input) =
                (schedule.overlap().map_err(invalid)?, schedule.input(&input).map_err(invalid)?);
            Ok((name, cron, overlap, input))
        });
        Ok(Workflow {
            version,
            schedules: schedules.collect::<Result<_, String>>()?,
            input,
            output: WorkflowType::new(output, definitions.clone(), format)?,
            retention,
            operations_max: operations_max.unwrap_or(OPERATIONS_MAX),
            step_concurrency: concurrency.unwrap_or(STEP_CONCURRENCY),
            skips_time: skips_time == Some(true),
        })
    }
}

impl OfferedSchedule {
    fn overlap(&self) -> Result<Overlap, String> {
        match self.overlap.as_deref() {
            Some("skip") | None => Ok(Overlap::Skip),
            Some("wait") => Ok(Overlap::Wait),
            Some("cancel") => Ok(Overlap::Cancel),
            Some("allow") => Ok(Overlap::Allow),
            Some(other) => Err(format!("its overlap is skip, wait, cancel or allow, and not {other:?}")),
        }
    }

    fn input(&self, input_type: &WorkflowType) -> Result<Value, String> {
        let encoded = BASE64.decode(self.input.as_deref().ok_or("it has no input")?.as_bytes());
        input_type
            .to_json(encoded.map_err(|why| why.to_string())?.into())
            .map_err(|why| format!("its input: {why}"))
    }
}

/// The names and times of schedules.
pub(super) fn crons(schedules: &[OfferedSchedule]) -> Result<Vec<(String, Cron)>, String> {
    let mut names = BTreeSet::new();
    let parse = |OfferedSchedule { name, cron, zone, .. }: &OfferedSchedule| {
        let is_valid = (1..=SCHEDULE_NAME_BYTES_MAX).contains(&name.len())
            && !name.contains(|it: char| it.is_control() || it.is_whitespace());
        if !is_valid || !names.insert(name.clone()) {
            return Err(format!(
                "the schedule {name:?} needs a name of its own, with 1 to {SCHEDULE_NAME_BYTES_MAX} bytes and no spaces"
            ));
        }
        let cron = Cron::new(cron, zone).map_err(|why| format!("the schedule {name:?} is invalid: {why}"))?;
        Ok((name.clone(), cron))
    };
    schedules.iter().map(parse).collect()
}
