//! The jobs of a run's entity: activation, its reminder, passivation and deletion.

use std::time::Duration;

use qmesh::{Context, Failure, Reason};
use tokio::time::{Instant, sleep, timeout};

use super::{REMINDER, RunState, Shared, report_to_parent};
use crate::{contract::RunStatus, execution::Inner, head::History, value};

/// How long a move or a shutdown waits for running attempts. Calls for the run wait too.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// How often it looks whether they have ended.
const STOP_POLL: Duration = Duration::from_millis(10);
/// How long it then waits for the function's last changes.
const STAGING_WAIT_MAX: Duration = Duration::from_millis(200);
/// How long a request waits for the replay of a remote function.
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(1);

impl RunState {
    pub(crate) async fn load(&mut self, cx: &Context) -> Result<(), Failure> {
        let Some(head) = &self.run else {
            self.load_schedule(cx);
            return self.load_limiter(cx).await;
        };
        if head.info.status.has_ended() {
            return Ok(());
        }
        let history = match cx.rows().await {
            Ok(rows) => History::read(head, &rows).map_err(|why| format!("{why}; import a backup")),
            Err(damage) if damage.reason() == Reason::Incompatible => Err(damage.detail().to_owned()),
            Err(failure) => return Err(failure),
        };
        match history {
            Ok(history) => self.launch(cx, history),
            Err(why) => self.set_status(cx, RunStatus::Blocked, why, None),
        }
        Ok(())
    }

    pub(crate) async fn remind(&mut self, cx: &Context) -> Result<(), String> {
        if self.execution.as_ref().is_some_and(|it| it.settings.is_remote) {
            // A replay may have got past the cause of a block.
            self.write(cx);
        }
        match (&self.run, &self.execution) {
            (None, _) if self.limiter.is_some() => self.remind_limiter(cx),
            (None, _) => self.remind_schedule(cx).await?,
            (Some(head), _) if head.info.status.has_ended() => {
                // The retention may have been raised since.
                let expiry = value::later(head.info.since_ms, cx.dependency::<Shared>().settings.retention);
                if expiry <= value::unix_ms(cx.node_ref().now()) {
                    cx.delete_entity();
                } else {
                    cx.remind_at(REMINDER, value::system_time(expiry));
                }
            }
            (_, Some(execution)) if execution.is_replaying() && !self.is_yielded => self.save(cx),
            (Some(head), Some(_)) if head.info.status == RunStatus::Blocked || self.is_yielded => {
                self.relaunch(cx, |_| ())
            }
            (_, Some(execution)) => {
                execution.notify();
                self.save(cx);
            }
            (_, None) => self.load(cx).await.map_err(|failure| failure.to_string())?,
        }
        Ok(())
    }

    /// Gives a remote function some time for its replay, after which the run knows what it waits for.
    pub(super) async fn await_replay(&mut self) {
        if let Some(execution) = self.execution.as_ref().filter(|it| it.is_replaying() && !self.is_yielded) {
            let _late = timeout(REPLAY_WAIT_MAX, execution.caught_up.cancelled()).await;
        }
    }

    /// Lets running attempts finish, so that the next owner need not repeat them.
    pub(crate) async fn stop(&mut self, cx: &Context) {
        let Some(execution) = self.execution.as_ref().filter(|_| self.task.is_some()) else { return };
        let deadline = Instant::now() + STOP_GRACE.min(cx.node_ref().time_to_stop() / 2);
        execution.inner.lock().is_stopping = true;
        let is_running = || {
            let inner = execution.inner.lock();
            inner.running_attempts + inner.staged.running_attempts > 0
        };
        while is_running() && Instant::now() < deadline {
            sleep(STOP_POLL).await;
        }
        if hand_over_attempts(&mut execution.inner.lock()) {
            execution.driver.wake();
            let is_staged = |inner: &Inner| inner.staged.summary.revision == inner.history.journal.revision;
            let deadline = Instant::now() + STAGING_WAIT_MAX;
            while !is_staged(&execution.inner.lock()) && Instant::now() < deadline {
                sleep(STOP_POLL).await;
            }
        }
        self.write(cx);
    }

    /// Runs for `qmesh state delete`, which has emptied the outbox. The parent must not wait forever.
    pub(crate) async fn delete(&mut self, cx: &Context) -> Result<(), Failure> {
        match &self.run {
            Some(head) if head.info.status.has_ended() => report_to_parent(cx, head),
            None => return self.delete_limiter(cx).await,
            Some(_) => {
                // Its journal has the children to cancel and the tickets to return.
                self.load(cx).await?;
                self.terminate_now(cx, "an operator has deleted the run");
            }
        }
        cx.delete_entity();
        Ok(())
    }
}

/// Records that no crash has interrupted the open attempts. Returns whether there are any.
fn hand_over_attempts(Inner { history, open, unsent, .. }: &mut Inner) -> bool {
    let mut has_any = !unsent.is_empty();
    for &number in open.keys() {
        if history.journal[number].process.is_some() {
            history.journal.update(number, |entry| entry.process = None);
            has_any = true;
        }
    }
    has_any
}
