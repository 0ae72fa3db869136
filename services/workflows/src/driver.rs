//! Polls a run's function, checks it after each poll, and stages its changes.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::future::BoxFuture;
use qmesh::server::panic_message;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    execution::{End, Execution, mismatch},
    fingerprint,
    flow::{Flow, branches::Function, interpreter},
    reading::{self, Reading},
    session::RemoteFunction,
    stop::Stop,
    value::{self, Fits},
};

/// Maximum polls of a function before its changes are staged, and other tasks run.
const POLLS_MAX: usize = 64;
/// A remote function blocks its run once this many processes have ended during one replay.
const LOST_DECISIONS_MAX: u32 = 3;

/// A workflow's function, without its types.
pub(crate) struct Program {
    run: Run,
    pub(crate) read_input: ReadInput,
}

type Run = Arc<dyn Fn(Flow, Value) -> BoxFuture<'static, End> + Send + Sync>;
type ReadInput = Box<dyn Fn(&Value) -> Result<Reading, String> + Send + Sync>;

pub(crate) struct Driver {
    execution: Arc<Execution>,
    run: Run,
    /// `None` once it has ended or is blocked.
    work: Option<BoxFuture<'static, End>>,
    wakeup: Arc<Wakeup>,
}

/// Records that the function wants another poll, so that the run is not stored as waiting meanwhile.
struct Wakeup(AtomicBool, Weak<Execution>);

// === impl Program ===

impl Program {
    pub(crate) fn new<I, O>(function: impl for<'f> Function<'f, I, O> + Clone + Sync + 'static) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + DeserializeOwned + 'static,
    {
        let run = Arc::new(move |mut flow: Flow, input: Value| -> BoxFuture<'static, End> {
            let function = function.clone();
            Box::pin(async move {
                let at_first = flow.execution.head.ignored.unwrap_or(usize::MAX);
                let read = reading::read(&input);
                // The first input belongs to the run's identity anyway.
                if let Ok((_, Reading { hash, .. })) = &read
                    && flow.execution.head.info.restarts > 0
                {
                    flow.state.lineage.add(*hash);
                }
                let input = match read.and_then(|(input, it)| it.loss.check(at_first).map(|()| input)) {
                    Ok(input) => input,
                    Err(why) => {
                        flow.execution.block(format!("the stored input does not fit its type: {why}")).await
                    }
                };
                let state = Arc::clone(&flow.state);
                let result = state
                    .unless_abandoned(pin!(function.run(&mut flow, input)))
                    .await
                    .map(|output| value::to_json(&output));
                flow.leave().await;
                conclude(&flow.execution, result, Fits::of::<I>()).await
            })
        });
        Self { run, read_input: Box::new(|json| reading::read::<I>(json).map(|(_, reading)| reading)) }
    }

    pub(crate) fn remote(function: Arc<dyn RemoteFunction>) -> Self {
        let input = function.input();
        let read_input = move |json: &Value| {
            input.read(json).map(|it| Reading { hash: fingerprint::of_remote(&it), ..Reading::default() })
        };
        let run = Arc::new(move |flow: Flow, input: Value| -> BoxFuture<'static, End> {
            let function = Arc::clone(&function);
            Box::pin(async move {
                let result = interpreter::run(&flow, &*function, &input).await;
                let result = result.map(|output| value::to_json(&output));
                conclude(&flow.execution, result, Fits::Remote(function.input())).await
            })
        });
        Self { run, read_input: Box::new(read_input) }
    }
}

/// Decides the end of a run whose function has returned.
///
/// The inner error means that the output could not be encoded.
async fn conclude(
    execution: &Execution,
    result: Result<Result<Value, String>, Stop>,
    fits_input: Fits,
) -> End {
    execution.replayed.cancelled().await;
    let end = match result {
        _ if execution.cancelled.is_cancelled() => Ok(End::Stopped(Stop::cancelled())),
        Ok(output) => output.map(End::Completed).map_err(|why| format!("the output cannot be stored: {why}")),
        Err(Stop { restart: Some(input), .. }) => fits_input
            .check(&input)
            .map(|()| End::Restarted(*input))
            .map_err(|why| format!("the input of the restart does not fit the workflow: {why}")),
        Err(stop) => Ok(End::Stopped(stop)),
    };
    match end {
        Ok(End::Stopped(stop)) => Box::pin(execution.compensate(stop)).await,
        Ok(end) => end,
        Err(why) => execution.block(why).await,
    }
}

// === impl Driver ===

impl Driver {
    /// Runs the function to the end of its journal, which has no effects. It blocks the run unless all matches.
    ///
    /// A remote function only begins here, and [`finish_replay`](Self::finish_replay) awaits it.
    pub(crate) fn replay(execution: &Arc<Execution>, program: &Program) -> Self {
        let wakeup = Arc::new(Wakeup(AtomicBool::new(false), Arc::downgrade(execution)));
        let mut driver =
            Self { execution: Arc::clone(execution), run: Arc::clone(&program.run), work: None, wakeup };
        if let Some(version) = execution.missing_version() {
            let (mut inner, own) = (execution.inner.lock(), execution.settings.version);
            inner.history.journal.rewind();
            inner.block(format!("the run has version {version}, and waits for a program newer than {own}"));
            drop(inner);
            return driver;
        }
        if !driver.follow_journal() && execution.inner.lock().history.journal.lacks_order() {
            // A replay by 0.1.3 may have continued the run in its own order.
            driver.discard_replay();
            let mut inner = execution.inner.lock();
            (inner.blocked, inner.order.is_by_branch) = (None, true);
            drop(inner);
            driver.follow_journal();
        }
        driver
    }

    /// Hands the recorded outcomes to the function, each once it has reacted to the previous one. Returns whether all
    /// has matched.
    fn follow_journal(&mut self) -> bool {
        let execution = Arc::clone(&self.execution);
        let mut inner = execution.inner.lock();
        inner.history.journal.rewind();
        inner.branches = 1;
        inner.declined_patches.clear();
        let (input, entries) = (inner.history.input.clone(), inner.history.journal.len());
        drop(inner);
        self.work = Some((self.run)(Flow::new(Arc::clone(&execution)), input));
        loop {
            // Forks yield after a few branches. Only a future that is no operation could wake itself forever.
            for _ in 0..POLLS_MAX + entries {
                self.poll();
                if self.work.is_none() || !self.is_woken() {
                    break;
                }
            }
            if self.work.is_none() || !execution.inner.lock().order.release_next() {
                break;
            }
        }
        self.is_deciding() || self.check_replay()
    }

    /// Whether a remote function is in the middle of its replay, or of a reaction.
    pub(crate) fn is_deciding(&self) -> bool {
        let inner = self.execution.inner.lock();
        inner.is_deciding || (inner.is_interrupted && !self.execution.replayed.is_cancelled())
    }

    /// Awaits the replay of a remote function. If its process goes, it begins again in another.
    pub(crate) async fn finish_replay(&mut self) {
        while self.is_deciding() {
            poll_fn(|cx| {
                self.execution.driver.register(cx.waker());
                self.poll();
                if self.execution.inner.lock().is_deciding { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
            if self.execution.inner.lock().is_interrupted {
                self.discard_replay();
                let mut inner = self.execution.inner.lock();
                inner.is_interrupted = false;
                if inner.lost_decisions >= LOST_DECISIONS_MAX {
                    return inner.block(format!(
                        "{LOST_DECISIONS_MAX} processes have ended while they ran its function; repair the cause"
                    ));
                }
                drop(inner);
                self.follow_journal();
            } else {
                self.check_replay();
            }
        }
    }

    /// Blocks the run unless the function has reached all entries. Returns whether all has matched.
    fn check_replay(&self) -> bool {
        let mut inner = self.execution.inner.lock();
        if let Some(next) = inner.history.journal.first_ahead() {
            let what = format!("the code does not reach {}", inner.history.journal[next]);
            inner.block(mismatch(what));
        }
        inner.blocked.is_none()
    }

    /// Drops the function, and what it has added to the stored run.
    fn discard_replay(&mut self) {
        self.drop_work();
        let (head, mut inner) = (&self.execution.head, self.execution.inner.lock());
        inner.history.journal.truncate(head.entries);
        (inner.last, inner.progress, inner.attributes) = (None, None, head.info.attributes.clone());
    }

    /// Continues after the replay, up to the first effects, and stages the changes.
    pub(crate) fn resume(&mut self) {
        let execution = Arc::clone(&self.execution);
        let (head, blocked) = (&execution.head, execution.inner.lock().blocked.clone());
        let is_retried = std::mem::take(&mut execution.inner.lock().history.journal.is_retried);
        if blocked.is_some() || head.stop.is_some() {
            self.discard_replay();
            execution.inner.lock().blocked.take_if(|_| head.stop.is_some() || head.is_cancelled);
        }
        execution.replayed.cancel();
        if let Some(stop) = head.stop.clone() {
            self.work = Some(Box::pin(async move { execution.compensate(stop).await }));
        } else if let Some(why) = blocked.filter(|_| head.is_cancelled) {
            self.work = Some(Box::pin(async move { execution.cancel_blocked(&why, is_retried).await }));
        }
        self.advance();
    }

    /// Polls the function until it has ended or is blocked.
    pub(crate) async fn run(mut self) {
        poll_fn(|cx| {
            self.execution.driver.register(cx.waker());
            if self.work.is_some() && self.advance() {
                self.execution.staged.notify_one();
            }
            if self.work.is_some() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Returns whether it has staged changes.
    fn advance(&mut self) -> bool {
        let (events, mut end) = (self.execution.inner.lock().events, None);
        for poll in 1..=POLLS_MAX {
            end = self.poll();
            // A step that keeps waking itself must not hold up the timers of other branches.
            if !self.is_woken() || poll == POLLS_MAX {
                self.execution.inner.lock().waits.choose(self.execution.now());
            }
            if self.work.is_none() || !self.is_woken() {
                break;
            }
        }
        let mut inner = self.execution.inner.lock();
        // The commands of a remote function commit with the outcome before them, if the run is stored as working.
        let awaits_commands = inner.is_deciding && !inner.is_stopping && inner.staged.summary.is_working;
        !awaits_commands && !inner.is_replaced && inner.stage(events, self.is_woken(), end)
    }

    fn is_woken(&self) -> bool {
        self.wakeup.0.load(SeqCst)
    }

    fn poll(&mut self) -> Option<End> {
        let (work, waker) = (self.work.as_mut()?, Waker::from(Arc::clone(&self.wakeup)));
        self.wakeup.0.store(false, SeqCst);
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(&mut Context::from_waker(&waker))));
        let mut inner = self.execution.inner.lock();
        let problem = match &polled {
            Err(panic) => {
                Some(format!("the function panicked {}: {}", inner.place(), panic_message(&**panic)))
            }
            Ok(Poll::Pending) if inner.open.len() + inner.order.len() < inner.branches => Some(format!(
                "the function awaits a future that is no operation, {}; move it into `flow.step`",
                inner.place()
            )),
            Ok(_) => None,
        };
        problem.into_iter().for_each(|why| inner.block(why));
        let is_interrupted = inner.is_interrupted
            && inner.running_attempts == 0
            && inner.blocked.is_none()
            && self.execution.replayed.is_cancelled();
        let end = if let Ok(Poll::Ready(end)) = polled {
            Some(end)
        } else {
            is_interrupted.then_some(End::Interrupted)
        };
        let is_over = end.is_some() || inner.blocked.is_some();
        drop(inner);
        if is_over {
            self.drop_work();
        }
        end
    }

    /// Closes the operations first, so that they do not count as dropped by the function.
    fn drop_work(&mut self) {
        {
            let inner = &mut *self.execution.inner.lock();
            for number in std::mem::take(&mut inner.unsent) {
                inner.history.journal.update(number, |entry| entry.unknown_since = None);
            }
            (inner.open, inner.failing, inner.waits, inner.branches, inner.running_attempts) =
                Default::default();
            (inner.order, inner.starting, inner.compensating_forks, inner.is_deciding) = Default::default();
        }
        self.work = None;
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.drop_work();
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
        self.1.upgrade().inspect(|execution| execution.driver.wake());
    }
}
