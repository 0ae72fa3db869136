//! The entity of a [schedule](crate::WorkflowServer::schedule).

use std::time::Duration;

use qmesh::{CallError, Code, Context, ServiceClient as _, Status};

use super::{REMINDER, RunState, Shared};
use crate::{
    contract::RunsClient,
    instances,
    schedule::{self, Overlap, Schedule, ScheduleState},
    value,
};

/// How often a schedule looks again whether it can start a run. The end of the previous run also tells it.
const SCHEDULE_RECHECK: Duration = Duration::from_mins(1);

impl RunState {
    /// Starts the entity of a schedule that is new or has changed.
    pub(super) fn load_schedule(&self, cx: &Context) {
        let stored = self.schedule.as_ref().map(|state| &state.times);
        if defined(cx).is_some_and(|(_, schedule)| stored != Some(&schedule.times.name())) {
            cx.remind(REMINDER, Duration::ZERO);
        }
    }

    pub(super) fn wake_schedule(&self, cx: &Context) {
        if self.schedule.as_ref().is_some_and(|state| state.due.is_some()) {
            cx.remind(REMINDER, Duration::ZERO);
        }
    }

    /// After an error, the runtime repeats the reminder, and `doctor` reports it.
    pub(super) async fn remind_schedule(&mut self, cx: &Context) -> Result<(), String> {
        let Some((name, schedule)) = defined(cx) else {
            if instances::any_is_newer(cx, cx.dependency::<Shared>().settings.version) {
                cx.remind(REMINDER, SCHEDULE_RECHECK);
            } else {
                cx.delete_entity();
            }
            return Ok(());
        };
        let (state, now) = (self.schedule.get_or_insert_default(), value::unix_ms(cx.node_ref().now()));
        state.advance(schedule, now);
        start_due(cx, name, schedule, state).await?;
        let recheck = state.due.map(|_| value::later(now, SCHEDULE_RECHECK));
        if let Some(due) = state.next.into_iter().chain(recheck).min() {
            cx.remind_at(REMINDER, value::system_time(due));
        }
        Ok(())
    }
}

/// The schedule whose entity this is, with its name.
fn defined(cx: &Context) -> Option<(&String, &Schedule)> {
    cx.dependency::<Shared>().settings.schedules.get_key_value(cx.key().strip_prefix(schedule::KEY_PREFIX)?)
}

async fn start_due(
    cx: &Context,
    name: &str,
    schedule: &Schedule,
    state: &mut ScheduleState,
) -> Result<(), String> {
    let Some(due) = state.due else { return Ok(()) };
    let run = |time| cx.client_named::<RunsClient>(cx.service()).by_key(&schedule::run_id(name, time));
    let parent = |time| schedule::parent(cx.service(), name, time);
    if let Some(last) = state.last.filter(|_| schedule.overlap != Overlap::Allow)
        && is_unfinished(cx, &schedule::run_id(name, last)).await?
    {
        match schedule.overlap {
            Overlap::Skip => (state.due, state.skipped) = (None, state.skipped + 1),
            Overlap::Cancel => {
                run(last).cancel_child(parent(last).operation).await.map_err(|why| why.to_string())?
            }
            Overlap::Wait | Overlap::Allow => {}
        }
        return Ok(());
    }
    let input =
        (schedule.input)(value::system_time(due)).map_err(|why| format!("the input is invalid: {why}"))?;
    match run(due).start_child(input, parent(due)).await {
        // Someone has started the run for this time by hand, or an earlier try has, with another input.
        Ok(()) | Err(CallError::Service(Status { code: Code::AlreadyExists, .. })) => {}
        Err(why) => return Err(why.to_string()),
    }
    (state.due, state.last) = (None, Some(due));
    Ok(())
}

async fn is_unfinished(cx: &Context, id: &str) -> Result<bool, String> {
    let state = cx.dependency::<Shared>().catalog.state(id).await.map_err(|failure| failure.to_string())?;
    Ok(state.and_then(|state| state.run).is_some_and(|head| !head.info.status.has_ended()))
}
