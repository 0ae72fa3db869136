//! What operators do to a run: cancel, terminate, retry and skip.

use std::{sync::Arc, time::Duration};

use qmesh::{Code, Context, Status};

use super::{RunState, cancel_children, rejections::ended, send_exchanges};
use crate::{
    contract::{RunInfo, RunStatus},
    execution::Execution,
    head::Head,
    tickets, value,
};

/// While a run is cancelled or compensating, `skip` gives up an attempt that has been in progress for this long.
const SKIPPABLE_AFTER: Duration = Duration::from_secs(10);

impl RunState {
    pub(super) fn cancel_run(&mut self, cx: &Context) -> Result<(), Status> {
        if self.head(cx)?.is_cancelled {
            return Ok(());
        }
        let execution = self.unfinished(cx)?;
        execution.cancelled.cancel();
        self.run.iter_mut().for_each(|head| head.is_cancelled = true);
        execution.notify();
        self.save(cx);
        if self.head(cx)?.info.status == RunStatus::Blocked {
            self.relaunch(cx, |_| ());
        }
        Ok(())
    }

    pub(super) fn terminate_run(&mut self, cx: &Context) -> Result<(), Status> {
        self.save(cx);
        match self.head(cx)?.info.status {
            RunStatus::Terminated => {}
            status if status.has_ended() => return Err(ended(cx, status)),
            _ => self.terminate_now(cx, "terminated without compensation"),
        }
        Ok(())
    }

    /// Ends a run without compensation. Its children are cancelled.
    pub(super) fn terminate_now(&mut self, cx: &Context, why: &str) {
        if let Some(execution) = &self.execution {
            let inner = &mut *execution.inner.lock();
            cancel_children(cx, execution, &inner.history.journal, inner.history.journal.open());
            inner.return_all_tickets();
            let mut exchanges = std::mem::take(&mut inner.staged.exchanges);
            tickets::merge(&mut exchanges, std::mem::take(&mut inner.exchanges));
            self.has_sent_tickets |= send_exchanges(cx, exchanges);
        }
        self.set_status(cx, RunStatus::Terminated, why.to_owned(), None);
    }

    pub(super) fn retry_run(&mut self, cx: &Context) -> Result<(), Status> {
        let execution = self.unfinished(cx)?;
        if self.is_yielded {
            return Err(Status::new(Code::Unavailable, "the run is moving to a newer instance; try again"));
        }
        if self.head(cx)?.info.status == RunStatus::Blocked {
            self.relaunch(cx, |journal| journal.unblock(execution.now()));
        } else {
            execution.inner.lock().repeat_requests();
            execution.end_backoffs();
            self.save(cx);
        }
        Ok(())
    }

    pub(super) fn skip_stuck(&mut self, cx: &Context) -> Result<(), Status> {
        let execution = self.unfinished(cx)?;
        let Head { info: RunInfo { status, .. }, is_cancelled, entries, .. } = *self.head(cx)?;
        let is_ending = is_cancelled || status == RunStatus::Compensating;
        let hung_since = is_ending.then(|| value::unix_ms(cx.node_ref().now() - SKIPPABLE_AFTER));
        let (mut inner, by) = (execution.inner.lock(), cx.original_caller().to_string());
        let mut stuck =
            inner.unreachable_undo.map_or_else(|| inner.history.journal.stuck(hung_since), |it| vec![it]);
        // After a crash, the number of an entry that is not stored may belong to another operation.
        stuck.retain(|number| *number < entries);
        inner.skip(&stuck, &by);
        drop(inner);
        if stuck.is_empty() {
            // A cancellation that waits for a confirmation.
            return if is_cancelled && status == RunStatus::Blocked {
                self.retry_run(cx)
            } else {
                Err(nothing_to_skip(status))
            };
        }
        if let Some(head) = &mut self.run {
            head.skipped.extend(stuck);
            (head.skipped_by, head.revision) = (by, head.revision + 1);
        }
        if status == RunStatus::Blocked {
            self.relaunch(cx, |_| ());
        } else {
            execution.notify();
            self.save(cx);
        }
        Ok(())
    }

    /// The execution of a run that has not ended.
    pub(super) fn unfinished(&mut self, cx: &Context) -> Result<Arc<Execution>, Status> {
        self.save(cx);
        let RunInfo { status, detail, .. } = &self.head(cx)?.info;
        let damaged = || Status::new(Code::DataLoss, format!("the run is damaged: {detail}"));
        self.execution.clone().ok_or_else(|| if status.has_ended() { ended(cx, *status) } else { damaged() })
    }
}

fn nothing_to_skip(status: RunStatus) -> Status {
    let advice = match status {
        RunStatus::Blocked => "it is blocked by its code, so restore that or cancel the run",
        _ => {
            "skip gives up operations that keep failing, or that hang for 10 s after a cancellation or a failure"
        }
    };
    Status::new(Code::FailedPrecondition, format!("the run has nothing to skip: {advice}"))
}
