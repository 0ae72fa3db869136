//! A run as a durable entity: it starts the function in a task, and stores what that stages.
//!
//! The limits and schedules of a workflow are entities of the same service, so that they share its store and backups.

mod handlers;
mod jobs;
mod limits;
mod messages;
mod rejections;
mod repairs;
mod resumptions;
mod schedules;
mod starts;

use std::{
    borrow::Cow,
    fmt,
    mem::take,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use qmesh::{
    durable::Catalog,
    outside::RateLimit,
    prelude::*,
    schemars::{JsonSchema, Schema, SchemaGenerator},
};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    clock::Watched,
    contract::{RunStatus, RunsClient},
    driver::{Driver, Program},
    execution::{End, Execution},
    head::{Head, History, INPUT_ROW},
    ids, instances,
    journal::{self, Journal},
    limiter::Limiter,
    metrics::Counters,
    schedule::ScheduleState,
    settings::Settings,
    tickets::Exchanges,
    value,
    watchers::Watchers,
};

/// The only reminder of a run.
pub(crate) const REMINDER: &str = "resume";
/// A working run keeps its reminder up to this far ahead, so that it resumes after a crash.
const LEASE: Duration = Duration::from_secs(8);
/// It renews the lease when less is left. Instances activate an entity 2 s before its reminder.
const LEASE_LEFT_MIN: Duration = Duration::from_secs(5);
/// How often a working run takes a turn, which keeps it active.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// The pause after a turn that the entity has not accepted.
const TURN_RETRY: Duration = Duration::from_millis(100);
/// A blocked run is replayed after a quarter of the time for which it has been blocked, but at least this.
const RECHECK_MIN: Duration = Duration::from_secs(5);
/// See `RECHECK_MIN`.
const RECHECK_MAX: Duration = Duration::from_mins(5);
/// How soon a run that needs a newer program is due again, by which time a newer instance should have its key.
const YIELD_RECHECK: Duration = Duration::from_secs(1);

/// The dependency of a workflow's server.
pub(crate) struct Shared {
    pub(crate) program: Program,
    pub(crate) settings: Arc<Settings>,
    pub(crate) catalog: Arc<Catalog<RunState>>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) log: RateLimit,
}

/// The state of a run's entity. It only appears in the type of a workflow's server.
#[derive(Default, Serialize, Deserialize)]
pub struct RunState {
    /// `None` until the run starts.
    pub(crate) run: Option<Head>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limiter: Option<Limiter>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) schedule: Option<ScheduleState>,
    /// `None` if the run has ended, or its rows are damaged.
    #[serde(skip)]
    execution: Option<Arc<Execution>>,
    #[serde(skip)]
    task: Option<DropGuard>,
    /// The end of the lease, in Unix milliseconds.
    #[serde(skip)]
    lease: u64,
    /// Whether the run is on its way to a newer instance. Its function does not run, and its status stays.
    #[serde(skip)]
    is_yielded: bool,
    /// Whether this activation has put tickets into its outbox.
    #[serde(skip)]
    has_sent_tickets: bool,
}

impl RunState {
    /// Replays the function within this turn, and continues it in a task. A remote function also replays in the task.
    fn launch(&mut self, cx: &Context, history: History) {
        let (Shared { program, settings, .. }, Some(head)) = (cx.dependency(), self.run.clone()) else {
            return;
        };
        let execution =
            Execution::new(Arc::clone(settings), cx.node_ref(), cx.service(), cx.key(), head, history);
        let execution = Arc::new(Execution { activation: Some(cx.activation()), ..execution });
        self.is_yielded = execution.missing_version().is_some_and(|version| instances::yield_to(cx, version));
        if self.is_yielded {
            (self.execution, self.task) = (Some(execution), None);
            return self.write(cx);
        }
        let (mut driver, task) = (Driver::replay(&execution, program), CancellationToken::new());
        let is_replaying = driver.is_deciding();
        if !is_replaying {
            driver.resume();
        }
        (self.execution, self.task) = (Some(Arc::clone(&execution)), Some(task.clone().drop_guard()));
        // A run that waits or is blocked has its reminder, unless that is what runs now.
        let is_idle = matches!(execution.head.info.status, RunStatus::Waiting | RunStatus::Blocked);
        if !is_replaying || !is_idle || cx.reminder().is_some() {
            self.write(cx);
        }
        let activation = cx.activation();
        cx.spawn_vital_named("runs", async move {
            let running = async {
                if is_replaying {
                    driver.finish_replay().await;
                    driver.resume();
                    execution.caught_up.cancel();
                    execution.staged.notify_one();
                }
                driver.run().await;
            };
            let saving = async {
                loop {
                    let is_staged = timeout(HEARTBEAT, execution.staged.notified()).await.is_ok();
                    if is_staged || execution.inner.lock().is_working() {
                        while activation.turn(Self::save).await.is_err() {
                            sleep(TURN_RETRY).await;
                        }
                    }
                }
            };
            // A failed commit ends the activation, and the next one resumes the run.
            let confirming = async {
                loop {
                    execution.written.notified().await;
                    let revision = execution.inner.lock().written_revision;
                    let Ok(()) = activation.stored().await else { return };
                    execution.inner.lock().stored_revision = revision;
                    execution.stored.notify_waiters();
                    if execution.inner.lock().staged.end.is_some() {
                        execution.staged.notify_one();
                    }
                }
            };
            tokio::select! {
                biased;
                () = task.cancelled() => {}
                () = confirming => {}
                _ = futures_util::future::join(running, saving) => {}
            }
        });
    }

    /// Replays a function that has stopped, with a change to its journal.
    fn relaunch(&mut self, cx: &Context, change: impl FnOnce(&mut Journal)) {
        if let Some(execution) = self.execution.as_ref().filter(|it| it.settings.is_remote) {
            // Its task may end the replay at any moment.
            execution.inner.lock().is_replaced = true;
            self.write(cx);
        }
        if let Some(execution) = self.execution.take() {
            let mut history = take(&mut execution.inner.lock().history);
            change(&mut history.journal);
            self.launch(cx, history);
        }
    }

    /// Stores what the function has staged, and restarts it if it has asked for that.
    fn save(&mut self, cx: &Context) {
        self.write(cx);
        let (Some(head), Some(execution)) = (&mut self.run, &self.execution) else { return };
        let mut inner = execution.inner.lock();
        if inner.is_stopping {
            // Its passivation was abandoned. The reminder activates the run again.
            return cx.discard_entity();
        }
        // The function may have staged more since.
        let is_written = inner.written_revision == inner.staged.summary.revision;
        let input = match inner.staged.end.take_if(|end| is_written && needs_launch(end, head)) {
            None => return,
            Some(End::Restarted(input)) if !head.is_cancelled => input,
            Some(_) => {
                drop(inner);
                return self.relaunch(cx, |_| ());
            }
        };
        let inbox = take(&mut inner.history.inbox);
        drop(inner);
        (0..take(&mut head.entries)).for_each(|number| cx.delete_row(&journal::row(number)));
        cx.put_row(INPUT_ROW, &value::encode_own(&input));
        (head.info.version, head.info.restarts) =
            (execution.settings.version, head.info.restarts.wrapping_add(1));
        head.ignored = (cx.dependency::<Shared>().program.read_input)(&input).ok().map(|it| it.loss.count);
        head.revision += 1;
        (head.skipped, head.rejected_keys) = Default::default();
        head.convert_to_format_2();
        self.launch(cx, History { input, inbox, journal: Journal::default() });
    }

    fn write(&mut self, cx: &Context) {
        let (Some(head), Some(execution)) = (&mut self.run, self.execution.clone()) else { return };
        if self.is_yielded {
            return cx.remind_by(REMINDER, cx.node_ref().now() + YIELD_RECHECK);
        }
        if execution.is_replaying() {
            watch_clock(cx, &execution, true, None);
            return cx.remind_by(REMINDER, cx.node_ref().now() + LEASE);
        }
        // The lease was at most `LEASE` ahead at the last write, so the clock has been set back since.
        if self.lease > value::later(execution.now(), 2 * LEASE) {
            execution.end_backoffs();
        }
        let mut guard = execution.inner.lock();
        let (is_working, inner, now) = (guard.is_working(), &mut *guard, execution.now());
        let staged = &mut inner.staged;
        head.revision += u64::from(!staged.rows.is_empty());
        (head.entries, head.stop) = (staged.summary.entries, staged.summary.stop.clone());
        take(&mut staged.rows).iter().for_each(|(id, row)| cx.put_row(id, row));
        head.is_queued = staged.summary.is_queued;
        head.info.attributes.clone_from(&staged.summary.attributes);
        staged.untaken_signals.drain(..).for_each(|name| head.info.add_untaken(&name));
        write_messages(cx, head, take(&mut staged.messages));
        self.has_sent_tickets |= send_exchanges(cx, take(&mut staged.exchanges));
        cancel_children(cx, &execution, &inner.history.journal, take(&mut staged.cancelled_children));
        inner.written_revision = staged.summary.revision;
        execution.written.notify_one();
        let (status, detail) = match staged.end.take_if(|end| !needs_launch(end, head)) {
            Some(End::Completed(output)) => {
                head.info.output = output;
                (RunStatus::Completed, String::new())
            }
            Some(End::Stopped(stop)) if stop.is_cancelled() => {
                (RunStatus::Cancelled, stop.message().to_owned())
            }
            Some(End::Stopped(stop)) => (RunStatus::Failed, stop.message().to_owned()),
            Some(End::Restarted(_) | End::Interrupted) | None => {
                (staged.summary.status, staged.summary.detail.clone())
            }
        };
        if !(value::later(now, LEASE_LEFT_MIN)..=value::later(now, LEASE)).contains(&self.lease) {
            self.lease = value::later(now, LEASE);
        }
        let lease = is_working.then_some(if inner.is_stopping { now } else { self.lease });
        // No timer is polled during a decision, so one that is due would fire again and again.
        let next_at = staged.summary.next_at.filter(|_| !inner.is_deciding);
        let due = lease.into_iter().chain(next_at).min();
        let progress = staged.progress.take();
        let may_resume_early = is_working || !inner.failing.is_empty();
        drop(guard);
        watch_clock(cx, &execution, is_working, next_at);
        match due.map(|due| due.saturating_sub(execution.settings.skipped_ms())) {
            Some(due) if may_resume_early => cx.remind_by(REMINDER, value::system_time(due)),
            Some(due) => cx.remind_at(REMINDER, value::system_time(due)),
            None => cx.cancel_reminder(REMINDER),
        }
        self.set_status(cx, status, detail, progress);
    }

    fn set_status(&mut self, cx: &Context, status: RunStatus, detail: String, progress: Option<Value>) {
        let (Shared { settings, watchers, log, .. }, Some(head)) = (cx.dependency(), &mut self.run) else {
            return;
        };
        let (now, is_new) = (value::unix_ms(cx.node_ref().now()), head.info.status != status);
        let progress = progress.filter(|progress| *progress != head.info.progress);
        let has_progress = progress.map(|progress| head.info.progress = progress).is_some();
        (head.info.status, head.info.detail) = (status, detail);
        if is_new {
            head.info.since_ms = now;
        }
        if status == RunStatus::Blocked || status.has_ended() {
            head.is_queued = false;
            settings.permits.withdraw_run(cx.key());
            if let Some(clock) = &settings.clock {
                clock.watch(cx.service(), cx.key(), None);
                let parent = head.parent.as_ref().filter(|_| status.has_ended());
                parent.inspect(|parent| clock.expect_turn(&parent.workflow, &parent.id));
            }
        }
        if let Some(execution) = self.execution.as_ref().filter(|_| status.has_ended()) {
            execution.inner.lock().history.inbox.signals().for_each(|name| head.info.add_untaken(name));
            if !head.info.untaken_signals.is_empty() && log.pass(Instant::now()).is_some() {
                let (workflow, id, signals) = (cx.service(), cx.key(), &head.info.untaken_signals);
                tracing::warn!(target: "qmesh::workflow", workflow, id, ?signals, "a run has left signals untaken");
            }
        }
        if is_new || has_progress {
            head.revision += 1;
            watchers.publish::<Self>(cx, head, self.has_sent_tickets || head.parent.is_some());
        }
        if status == RunStatus::Blocked {
            let age = Duration::from_millis(now.saturating_sub(head.info.since_ms));
            cx.remind_by(REMINDER, cx.node_ref().now() + (age / 4).clamp(RECHECK_MIN, RECHECK_MAX));
            self.task = None;
            if is_new && log.pass(Instant::now()).is_some() {
                let (workflow, id, why) = (cx.service(), cx.key(), &*head.info.detail);
                tracing::warn!(target: "qmesh::workflow", workflow, id, why, "a run is blocked");
            }
        } else if status.has_ended() {
            cx.remind(REMINDER, settings.retention);
            (self.execution, self.task) = (None, None);
            Counters::of(&cx.node_ref(), cx.service()).ended[status as usize].fetch_add(1, Relaxed);
            report_to_parent(cx, head);
        }
    }
}

/// Tells the clock of a test what the run waits for.
fn watch_clock(cx: &Context, execution: &Arc<Execution>, is_working: bool, next_at: Option<u64>) {
    let Some(clock) = &execution.settings.clock else { return };
    let catalog = Arc::downgrade(&cx.dependency::<Shared>().catalog);
    let (active, id) = (Arc::downgrade(execution), execution.id.clone());
    let wake = move || {
        active.upgrade().inspect(|execution| execution.notify());
        catalog.upgrade().map(|catalog| catalog.wake(&id));
    };
    clock.watch(cx.service(), cx.key(), Some(Watched { is_working, next_at, wake: Arc::new(wake) }));
}

/// Whether the function runs again: it has restarted or lost its process, or has completed just as the run accepted a
/// cancellation.
const fn needs_launch(end: &End, head: &Head) -> bool {
    matches!(end, End::Restarted(_) | End::Interrupted)
        || (head.is_cancelled && matches!(end, End::Completed(_)))
}

/// Writes and deletes the rows of messages.
fn write_messages(cx: &Context, head: &mut Head, changes: Vec<(String, Option<Bytes>)>) {
    for (id, row) in changes {
        if let Some(row) = row {
            head.messages += 1;
            cx.put_row(&id, &row);
        } else {
            head.messages -= 1;
            cx.delete_row(&id);
        }
    }
}

/// Sends a run's tickets to their limiters with this commit. Returns whether there were any.
fn send_exchanges(cx: &Context, exchanges: Exchanges) -> bool {
    let has_any = !exchanges.is_empty();
    for (limiter, exchange) in exchanges {
        let limiter = cx.client_named::<RunsClient>(cx.service()).by_key(&limiter);
        limiter.exchange_tickets(cx.key(), exchange).after_commit(cx);
    }
    has_any
}

fn cancel_children(cx: &Context, execution: &Execution, journal: &Journal, numbers: Vec<usize>) {
    for number in numbers {
        let entry = &journal[number];
        if let Some(child) =
            entry.child.as_ref().filter(|_| entry.call.is_none() || entry.unknown_since.is_some())
        {
            let child = cx.client_named::<RunsClient>(&child.workflow).by_key(&child.id);
            child
                .cancel_child(ids::of_operation(&execution.head, number, entry))
                .traceparent(execution.trace.clone())
                .after_commit(cx);
        }
    }
}

fn report_to_parent(cx: &Context, head: &Head) {
    if let Some(parent) = &head.parent {
        let run = cx.client_named::<RunsClient>(&parent.workflow).by_key(&parent.id);
        run.child_ended(&parent.operation, head.info.clone()).traceparent(head.trace()).after_commit(cx);
    }
}

/// The shape of format 1. A program's `contracts.lock` has it, and must not change with qmesh's own formats, which
/// every later version reads.
impl JsonSchema for RunState {
    fn schema_name() -> Cow<'static, str> {
        "RunState".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        serde_json::from_str(include_str!("entity/shape.json")).expect("the file has a schema")
    }
}

impl fmt::Debug for RunState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunState").finish_non_exhaustive()
    }
}
