//! Runs the I/O tasks of a multi-threaded tokio runtime in FIFO order, on as few threads as their load needs.
//!
//! A call passes through four or five short tasks on each node. tokio's multi-threaded scheduler runs a woken
//! task next, ahead of older ones, and wakes another thread whenever two tasks are ready. A channel's writer
//! then runs after each single call, so a packet carries two or three calls instead of twenty, and most steps
//! cross threads.
//!
//! I/O tasks therefore share one queue per runtime. A *runner*, an ordinary tokio task, polls them until the
//! queue is empty. Further runners start only when the load or a slow task delays the queue. Application
//! tasks stay with tokio's scheduler, and the [`watchdog`] keeps the queue moving while one of them blocks.
//! If they block every worker, the [`node_runtime`] polls the tasks of sessions: see [`stall`].

mod node_runtime;
mod place;
mod stall;
mod task;
#[cfg(test)]
mod tests;
mod watchdog;

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    convert::Infallible,
    future::poll_fn,
    io, mem,
    sync::{Arc, Weak},
    task::Poll,
    thread::{self, ThreadId},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Notify, oneshot, watch},
    task::{Id, coop, try_id, unconstrained, yield_now},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::place::{Place, Timer};
use self::task::{Kind, Task};
pub use self::{
    node_runtime::{Runtimes, program_runtime},
    stall::Stall,
};

/// How long a runner polls I/O tasks before it lets the application's tasks on its worker run.
const TIME_SLICE: Duration = Duration::from_micros(200);
/// A runner whose time slice has lasted this long is held up by a slow task, so another runner may start.
const OVERDUE: Duration = Duration::from_millis(2);
/// Another runner starts if this many tasks per runner are still queued at the end of a time slice.
const BACKLOG: usize = 4;

/// The scheduler of each runtime that has I/O tasks.
static SCHEDULERS: Mutex<Vec<Weak<Scheduler>>> = Mutex::new(Vec::new());

thread_local! {
    static THREAD: ThreadId = thread::current().id();
    /// The task that started the latest runner from this thread. `None` if an I/O event or a timer did.
    static LAST_STARTER: Cell<Option<Id>> = const { Cell::new(None) };
    /// The yields of the task that is being polled. `None` outside a time slice.
    static YIELDED: RefCell<Option<Vec<Yielded>>> = const { RefCell::new(None) };
}

/// Resumes a task when dropped.
type Yielded = oneshot::Sender<Infallible>;

/// The I/O tasks of one runtime.
struct Scheduler {
    /// The program's runtime.
    runtime: Handle,
    node_runtime: Handle,
    queue: Mutex<Queue>,
    /// Notified when a task is added to [`Queue::rescued`].
    rescued_task: Notify,
    latest_stall: watch::Sender<Option<Stall>>,
    /// Cancelled when the program's runtime shuts down.
    closed: CancellationToken,
}

#[derive(Default)]
struct Queue {
    ready: VecDeque<Arc<Task>>,
    /// During a stall, the session tasks that are ready.
    rescued: Option<VecDeque<Arc<Task>>>,
    /// All session tasks, and some that have ended.
    sessions: Vec<Weak<Task>>,
    /// The tasks that continue in the next time slice.
    yielded: Vec<Yielded>,
    /// When each of the current time slices began.
    slices: Vec<Instant>,
    /// The number of runners that wait behind other tasks. Any worker can steal them.
    requeued: usize,
    /// The thread that has spawned a runner which has not started yet. No other worker can steal that runner,
    /// so only this thread relies on it.
    starting_on: Option<ThreadId>,
    /// The tasks that were polled since the watchdog's last check.
    polled: Vec<Arc<Task>>,
    is_watched: bool,
    /// Each receives the message if the watchdog panics.
    supervisors: Vec<oneshot::Sender<String>>,
    #[cfg(test)]
    breaks_watchdog: bool,
}

/// Runs `work` as an I/O task of the current runtime, and resolves when it is done. Dropping the future drops
/// the work. A single-threaded runtime is FIFO already, so there the work runs in the calling task.
///
/// # Panics
/// If the work panics, or if there is no current runtime.
pub async fn schedule<T: Send + 'static>(work: BoxFuture<'static, T>) -> T {
    schedule_as(Kind::Channel, work).await
}

/// Like [`schedule`], for work that keeps a session alive. It continues during a [`Stall`], so it must call no code of
/// the program, and its sockets and timers must follow it between the two runtimes.
///
/// # Panics
/// If the work panics, or if there is no current runtime.
pub async fn schedule_session<T: Send + 'static>(work: BoxFuture<'static, T>) -> T {
    schedule_as(Kind::Session, work).await
}

fn schedule_as<T: Send + 'static>(kind: Kind, work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match Scheduler::current() {
        Ok(Some(scheduler)) => Box::pin(task::run(scheduler, kind, work)),
        Ok(None) => work,
        Err(error) => {
            tracing::warn!(
                target: "qmesh::transport",
                %error,
                "cannot start the node runtime, so a task that blocks its thread may stall sessions"
            );
            work
        }
    }
}

/// Whether the calling code runs as an I/O task of a multi-threaded runtime.
#[must_use]
pub fn is_scheduled() -> bool {
    YIELDED.with_borrow(Option::is_some)
}

/// Lets the tasks that are ready on this thread run first, including the application's.
///
/// On a multi-threaded runtime, tokio's `yield_now` would wait until the worker has run out of tasks or has
/// run dozens of them, and no other worker could continue the task in the meantime.
pub async fn yield_to_ready() {
    let resumed = YIELDED.with_borrow_mut(|yielded| {
        let yielded = yielded.as_mut()?;
        let (resume, resumed) = oneshot::channel();
        yielded.push(resume);
        Some(resumed)
    });
    match resumed {
        Some(resumed) => drop(unconstrained(resumed).await),
        None => yield_now().await,
    }
}

impl Scheduler {
    /// The scheduler of the current runtime, unless that runtime has a single thread. A program's runtime and its
    /// node runtime have the same scheduler.
    fn current() -> io::Result<Option<Arc<Self>>> {
        let runtime = Handle::current();
        if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return Ok(None);
        }
        let is_current = |one: &Arc<Self>| [one.runtime.id(), one.node_runtime.id()].contains(&runtime.id());
        let mut all = SCHEDULERS.lock();
        if let Some(known) = all.iter().filter_map(Weak::upgrade).find(is_current) {
            return Ok(Some(known));
        }
        let node_runtime = node_runtime::build(&runtime)?;
        let scheduler = Arc::new(Self {
            runtime,
            node_runtime: node_runtime.handle().clone(),
            queue: Mutex::default(),
            rescued_task: Notify::new(),
            latest_stall: watch::Sender::new(None),
            closed: CancellationToken::new(),
        });
        all.retain(|one| one.strong_count() > 0);
        all.push(Arc::downgrade(&scheduler));
        drop(all);
        watchdog::start(&scheduler);
        node_runtime::end_with_program(node_runtime, Arc::clone(&scheduler));
        Ok(Some(scheduler))
    }

    /// Queues a task, and starts a runner unless one will reach the task soon.
    fn push(self: Arc<Self>, task: Arc<Task>) {
        let mut queue = self.queue.lock();
        if let Some(rescued) = queue.rescue_queue_for(&task) {
            rescued.push_back(task);
            return self.rescued_task.notify_one();
        }
        queue.ready.push_back(task);
        if queue.requeued > 0 || queue.is_served() {
            return;
        }
        let here = THREAD.with(|thread| *thread);
        if queue.starting_on.replace(here) != Some(here) {
            drop(queue);
            // If one task after another starts a runner, more such tasks are probably ready. Let them run
            // first, so that their bytes share a packet.
            let starter = try_id();
            let is_burst =
                LAST_STARTER.replace(starter).zip(starter).is_some_and(|(last, this)| last != this);
            drop(self.runtime.spawn(Arc::clone(&self).run(Some(here), is_burst)));
        }
    }

    /// Starts a runner that no thread relies on.
    fn add_runner(self: &Arc<Self>) {
        drop(self.runtime.spawn(Arc::clone(self).run(None, false)));
    }

    /// A runner. `origin` is the thread that relies on it.
    async fn run(self: Arc<Self>, origin: Option<ThreadId>, waits_first: bool) {
        let mut is_requeued = {
            let mut queue = self.queue.lock();
            queue.starting_on.take_if(|thread| Some(*thread) == origin);
            queue.requeued += usize::from(waits_first);
            waits_first || self.run_slice(queue)
        };
        while is_requeued {
            requeue().await;
            let mut queue = self.queue.lock();
            queue.requeued -= 1;
            is_requeued = self.run_slice(queue);
        }
    }

    /// Resumes the tasks that have yielded, and polls tasks for one time slice. Returns whether the runner is
    /// counted as requeued, and must continue.
    fn run_slice(self: &Arc<Self>, mut queue: MutexGuard<'_, Queue>) -> bool {
        if queue.ready.len() < BACKLOG && queue.is_served() {
            return false;
        }
        let began = Instant::now();
        queue.slices.push(began);
        if !queue.yielded.is_empty() {
            let yielded = mem::take(&mut queue.yielded);
            MutexGuard::unlocked(&mut queue, || drop(yielded));
        }
        let outer = YIELDED.replace(Some(Vec::new()));
        while let Some(task) = queue.ready.pop_front() {
            if queue.is_watched && task.mark_polled() {
                queue.polled.push(Arc::clone(&task));
            }
            if let Some(woken) = MutexGuard::unlocked(&mut queue, || task.poll()) {
                if let Some(rescued) = queue.rescue_queue_for(&woken) {
                    rescued.push_back(woken);
                    self.rescued_task.notify_one();
                } else {
                    queue.ready.push_back(woken);
                }
            }
            YIELDED.with_borrow_mut(|yielded| queue.yielded.extend(yielded.iter_mut().flat_map(mem::take)));
            if !queue.ready.is_empty() && (!coop::has_budget_remaining() || began.elapsed() >= TIME_SLICE) {
                break;
            }
        }
        YIELDED.set(outer);
        let (must_continue, runners) = (queue.has_work(), queue.slices.len() + queue.requeued);
        let is_backlogged = queue.ready.len() >= BACKLOG * runners;
        let own = queue.slices.iter().position(|slice| *slice == began).expect("the slice is listed");
        queue.slices.swap_remove(own);
        queue.requeued += usize::from(must_continue);
        drop(queue);
        if is_backlogged && runners < self.runtime.metrics().num_workers() {
            self.add_runner();
        }
        must_continue
    }
}

impl Queue {
    /// Whether a runner is polling tasks, and is not held up by a slow one.
    fn is_served(&self) -> bool {
        self.slices.iter().any(|began| began.elapsed() < OVERDUE)
    }

    fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.yielded.is_empty()
    }

    fn rescue_queue_for(&mut self, task: &Task) -> Option<&mut VecDeque<Arc<Task>>> {
        self.rescued.as_mut().filter(|_| task.kind == Kind::Session)
    }

    fn add_session(&mut self, task: &Arc<Task>) {
        // Sweep only a full list, so that the cost per task is constant.
        if self.sessions.len() == self.sessions.capacity() {
            self.sessions.retain(|task| task.strong_count() > 0);
            self.sessions.reserve(self.sessions.len());
        }
        self.sessions.push(Arc::downgrade(task));
    }
}

/// Moves the calling task to the back of its worker's queue. Unlike after `yield_now`, an idle worker can
/// steal it from there, so I/O continues while this worker runs the tasks that the I/O has woken.
async fn requeue() {
    let mut is_requeued = false;
    poll_fn(|cx| {
        if mem::replace(&mut is_requeued, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
