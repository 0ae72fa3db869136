//! Runs CPU-intensive `&self` calls on several cores.
//!
//! The actor normally polls `&self` calls one after another, because handing a call to another thread costs
//! more than most handlers do. Once a service's handlers take longer than that, the actor queues its `&self`
//! calls here. Threads of tokio's blocking pool, one per worker, take them in order and poll each once. The
//! workers stay free for I/O, even if all of these handlers block.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    task::Poll,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify, time::Instant};

use crate::service::{
    Inbox, ServiceCore,
    actor::{
        guards::SharedStateGuard,
        handlers::AnyState,
        shared_turn::{self, Turn},
        taken_batch::TakenBatch,
    },
};
use crate::task::{self, Process};

/// `&self` calls run on several threads if their handlers recently took longer than this to return or to
/// reach their first wait.
const SLOW_CALL: Duration = Duration::from_micros(30);
/// Calls that take this long leave the actor even if no other call is waiting, since one may soon arrive.
const LONG_CALL: Duration = Duration::from_micros(500);
/// The amount of work per thread that the actor queues ahead, so that no thread waits for the actor.
const QUEUED_WORK: Duration = Duration::from_millis(4);
/// With this much queued work per thread, replies are sent in batches. A packet for each reply would take a
/// third of the CPU time.
const BACKLOG: Duration = Duration::from_micros(500);
/// How long a job occupies a thread of the blocking pool before it lets other jobs run.
const JOB_TIME: Duration = Duration::from_millis(20);
/// The number of measurements over which the time per call is averaged.
const SMOOTHED: u32 = 8;

/// The threads of one service state, and the calls that wait for them.
#[derive(Default)]
pub(super) struct Parallel {
    threads_max: usize,
    /// The recent time per call, in nanoseconds.
    nanos_per_call: AtomicU64,
    queue: Mutex<Queue>,
    /// Whether `queue` has threads, so that the turns of a fast service need not lock it.
    has_threads: AtomicBool,
    /// Notified when the queue has made the `awaited` progress.
    shortened: Notify,
}

#[derive(Default)]
struct Queue {
    /// Batches of one call. Each holds the state, so `&mut self` calls wait for them.
    calls: VecDeque<(SharedStateGuard, TakenBatch)>,
    threads: usize,
    /// Set while the actor waits.
    awaited: Option<Progress>,
}

/// A state of the queue for which the actor waits.
#[derive(Clone, Copy)]
pub(super) enum Progress {
    /// At most this many calls are queued, or the threads have exited early because a handler panicked.
    QueuedAtMost(usize),
    ThreadsExited,
}

impl Queue {
    fn has_reached(&self, progress: Progress) -> bool {
        self.threads == 0 || matches!(progress, Progress::QueuedAtMost(len) if self.calls.len() <= len)
    }
}

/// Where a `&self` call runs.
pub(super) enum Placement {
    Actor,
    Threads,
    /// Undecided until the queue has made this progress.
    After(Progress),
}

impl Parallel {
    /// Returns `None` if the current runtime has only one thread, for a sequential service, and for an entity or a
    /// member of a pool, which run in parallel with each other.
    pub(super) fn new(core: &ServiceCore) -> Option<Arc<Self>> {
        let threads_max = Handle::try_current().ok()?.metrics().num_workers();
        (threads_max > 1 && !core.is_sequential && core.address() == core.service_address())
            .then(|| Arc::new(Self { threads_max, ..Self::default() }))
    }

    /// Records how long `calls` consecutive handlers took. A measurement counts at most four times the
    /// current estimate, so that a preempted thread does not make a service slow.
    pub(super) fn record(&self, time: Duration, calls: usize) {
        let Some(per_call) = u32::try_from(calls).ok().and_then(|calls| time.checked_div(calls)) else {
            return;
        };
        let before = self.time_per_call();
        let after = before - before / SMOOTHED + per_call.min(before.max(SLOW_CALL) * 4) / SMOOTHED;
        self.nanos_per_call.store(u64::try_from(after.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    fn time_per_call(&self) -> Duration {
        Duration::from_nanos(self.nanos_per_call.load(Relaxed))
    }

    /// Decides where the next call of `taken` runs. It must be a `&self` call.
    pub(super) fn place(&self, taken: &TakenBatch, inbox: &Inbox) -> Placement {
        let time_per_call = self.time_per_call();
        if time_per_call <= SLOW_CALL && !self.has_threads.load(Acquire) {
            return Placement::Actor;
        }
        let (queued, threads) = {
            let queue = self.queue.lock();
            (queue.calls.len(), queue.threads)
        };
        // A short call that has no other call to run beside is faster on the actor's thread.
        let is_alone =
            || time_per_call < LONG_CALL && threads == 0 && taken.batch.len() == 1 && inbox.waiting() == 0;
        if time_per_call <= SLOW_CALL || !taken.can_split_next() || is_alone() {
            // Calls start in order, so the actor must not overtake the threads.
            return if threads == 0 { Placement::Actor } else { Placement::After(Progress::ThreadsExited) };
        }
        let per_thread = usize::try_from(QUEUED_WORK.as_nanos() / time_per_call.as_nanos()).unwrap_or(1);
        let queued_max = per_thread.max(1) * self.threads_max;
        if queued < queued_max {
            Placement::Threads
        } else {
            Placement::After(Progress::QueuedAtMost(queued_max / 2))
        }
    }

    pub(super) async fn wait_for(&self, progress: Progress) {
        {
            let mut queue = self.queue.lock();
            if queue.has_reached(progress) {
                return;
            }
            queue.awaited = Some(progress);
        }
        self.shortened.notified().await;
    }

    /// Queues a batch of one call.
    pub(super) fn push(self: &Arc<Self>, held: SharedStateGuard, call: TakenBatch) {
        let mut queue = self.queue.lock();
        queue.calls.push_back((held, call));
        if queue.threads < self.threads_max {
            queue.threads += 1;
            self.has_threads.store(true, Release);
            drop(queue);
            Arc::clone(self).start_thread(Process::current());
        }
    }

    /// Runs calls on a thread of the blocking pool. The job is requeued regularly, so that a busy service
    /// cannot keep other jobs out of a full pool.
    fn start_thread(self: Arc<Self>, process: Process) {
        task::spawn_thread(move || {
            if self.run_calls(&process) {
                self.start_thread(process);
            }
        });
    }

    /// Runs calls for about [`JOB_TIME`]. Returns whether the thread must continue.
    fn run_calls(&self, process: &Process) -> bool {
        let job_ends = Instant::now() + JOB_TIME;
        while let Some((held, call)) = self.next_call() {
            let (actor, core) =
                (held.run_state.incarnation.actor.clone(), Arc::clone(&call.batch.scope.core));
            let began = Instant::now();
            let mut turn = Turn::new(process.run(AnyState::shared_turn(held, call, None)));
            match shared_turn::start(&mut turn) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => shared_turn::report_panic(&actor),
                Poll::Pending => shared_turn::spawn(turn, &core.calls, actor),
            }
            let ended = Instant::now();
            self.record(ended - began, 1);
            if ended >= job_ends {
                return true;
            }
        }
        false
    }

    /// Takes the next call for this thread. After `None`, the thread must exit. No call starts on a state
    /// that is lost.
    fn next_call(&self) -> Option<(SharedStateGuard, TakenBatch)> {
        let mut queue = self.queue.lock();
        let next = queue.calls.pop_front_if(|(held, _)| !held.run_state.has_panicked.load(Acquire));
        queue.threads -= usize::from(next.is_none());
        self.has_threads.store(queue.threads > 0, Release);
        let len = queue.calls.len();
        if let Some(replies) = next.as_ref().and_then(|(_, call)| call.batch.scope.replies.as_ref()) {
            let per_thread = u32::try_from(len / self.threads_max).unwrap_or(u32::MAX);
            replies.has_backlog.store(self.time_per_call().saturating_mul(per_thread) >= BACKLOG, Relaxed);
        }
        if queue.awaited.is_some_and(|awaited| queue.has_reached(awaited)) {
            queue.awaited = None;
            self.shortened.notify_one();
        }
        next
    }

    /// Returns the calls that have not started to the front of the inbox, in order.
    pub(super) fn hand_back(&self) {
        let calls = std::mem::take(&mut self.queue.lock().calls);
        calls.into_iter().rev().for_each(drop);
    }
}
