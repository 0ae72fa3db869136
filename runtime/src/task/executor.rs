//! Executors for a node's tasks: the runtime that spawned them, the program's runtime, the node runtime, or one of
//! the node's shards.
//!
//! A shard is a thread with a single-threaded runtime. All tasks of a session stay on one shard: quinn's
//! driver, the session's loop, its channels' loops, and services that opt in. Messages between these tasks
//! wake no other thread. In a multi-threaded runtime, such wake-ups are most of the cost of a small call.

use std::{
    cell::OnceCell,
    io,
    panic::resume_unwind,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

use futures_util::future::{Either, join_all};
use qmesh_transport::Runtimes;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::{context::TokioContext, sync::CancellationToken, task::AbortOnDropHandle};
use xxhash_rust::xxh3::xxh3_64;

/// How long a shard may keep running after its node is dropped, so that its sessions can close gracefully.
const CLOSE_GRACE: Duration = Duration::from_millis(500);
/// How often the shard checks whether its sessions are closed.
const CLOSE_CHECK_EVERY: Duration = Duration::from_millis(5);

/// The executor that a task runs on. Tasks that it spawns run there too.
#[derive(Clone, Debug, Default)]
pub(crate) enum Executor {
    /// The runtime that is current when the task is started.
    #[default]
    Ambient,
    Runtime(Handle),
}

/// The shards of a node. When this value is dropped, the sessions on the shards still close gracefully.
#[derive(Debug, Default)]
pub(crate) struct Shards {
    executors: Vec<Executor>,
    /// The round-robin counter for choosing a shard.
    next: AtomicU64,
    /// Cancelled when the node is dropped.
    dropped: CancellationToken,
    /// Cancelled when the node has shut down, to stop the shards' threads.
    end: CancellationToken,
    /// One token per thread, cancelled when the thread has exited.
    threads_exited: Vec<CancellationToken>,
}

/// The runtime of a shard. Dropping it never blocks, not even on a pending DNS lookup. Unlike tokio's own
/// runtime, it may be dropped anywhere.
struct ShardRuntime(Option<Runtime>);

thread_local! {
    /// The shard that this thread belongs to.
    static CURRENT_SHARD: OnceCell<Executor> = const { OnceCell::new() };
}

impl Executor {
    /// The executor of the current thread.
    pub(crate) fn here() -> Self {
        CURRENT_SHARD.with(|here| here.get().cloned().unwrap_or_default())
    }

    /// An executor that always spawns on the runtime that is current now, even when it is later used from
    /// another runtime.
    ///
    /// # Panics
    /// If there is no current runtime.
    pub(crate) fn current() -> Self {
        Self::Runtime(Handle::current())
    }

    /// The executor for the program's code. Without `runtimes`, a single thread runs everything.
    pub(crate) fn of_program(runtimes: Option<&Runtimes>) -> Self {
        runtimes.map_or_default(|runtimes| Self::Runtime(runtimes.program().clone()))
    }

    /// The executor for the node's own work, which the program's code cannot delay.
    pub(crate) fn of_node(runtimes: Option<&Runtimes>) -> Self {
        runtimes.map_or_default(|runtimes| Self::Runtime(runtimes.node().clone()))
    }

    /// This executor if it names a runtime, and otherwise `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        match self {
            Self::Ambient => other,
            Self::Runtime(_) => self,
        }
    }

    /// Spawns `work` on this executor.
    #[expect(clippy::disallowed_methods, reason = "all tasks are spawned through this function")]
    pub(crate) fn start<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        match self {
            Self::Ambient => tokio::spawn(work),
            Self::Runtime(runtime) => runtime.spawn(work),
        }
    }

    /// Runs `work` to completion on this executor. Dropping the returned future drops the work. Never
    /// resolves if the runtime stops first.
    ///
    /// # Panics
    /// If the work panics.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let Self::Runtime(_) = self else { return work.await };
        match AbortOnDropHandle::new(self.start(work)).await {
            Ok(done) => done,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                Err(_runtime_ended) => std::future::pending().await,
            },
        }
    }

    /// Wraps `work` so that the tasks it spawns run on this executor, wherever it is polled.
    #[cfg_attr(
        not(any(test, feature = "console", feature = "telemetry")),
        expect(dead_code, reason = "only their ports need it")
    )]
    pub(crate) fn within<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        match self {
            Self::Ambient => Either::Left(work),
            Self::Runtime(runtime) => Either::Right(TokioContext::new(work, runtime.clone())),
        }
    }

    /// Calls `make` so that the sockets and tasks it creates belong to this executor.
    pub(crate) fn enter<T>(&self, make: impl FnOnce() -> T) -> T {
        match self {
            Self::Ambient => make(),
            Self::Runtime(runtime) => {
                let _entered = runtime.enter();
                make()
            }
        }
    }
}

impl Shards {
    /// Starts `count` shards. Their threads have the given name and a number. Without shards, all
    /// tasks run in the current runtime.
    ///
    /// # Errors
    /// The system cannot start a thread or an event queue. No shard is left running.
    pub(crate) fn start(name: &str, count: usize) -> io::Result<Self> {
        let mut shards = Self::default();
        for number in 0..count {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let executor = Executor::Runtime(runtime.handle().clone());
            let runtime = ShardRuntime(Some(runtime));
            let (dropped, end) = (shards.dropped.clone(), shards.end.clone());
            let thread_exited = CancellationToken::new();
            let exit_guard = thread_exited.clone().drop_guard();
            let here = executor.clone();
            thread::Builder::new().name(format!("{name}-{number}")).spawn(move || {
                CURRENT_SHARD.with(|cell| drop(cell.set(here)));
                if let Some(runtime) = &runtime.0 {
                    runtime.block_on(run_shard(&dropped, &end));
                }
                drop(runtime);
                drop(exit_guard);
            })?;
            shards.executors.push(executor);
            shards.threads_exited.push(thread_exited);
        }
        Ok(shards)
    }

    /// The shard for a name. The same name always gets the same shard.
    pub(crate) fn of(&self, name: &[u8]) -> Executor {
        self.at(xxh3_64(name))
    }

    /// Returns the next shard in round-robin order.
    pub(crate) fn next(&self) -> Executor {
        self.at(self.next.fetch_add(1, Relaxed))
    }

    fn at(&self, number: u64) -> Executor {
        let count = self.executors.len().max(1) as u64;
        let executor = usize::try_from(number % count).ok().and_then(|at| self.executors.get(at));
        executor.cloned().unwrap_or_default()
    }

    /// Drops all tasks on the shards, and resolves when their threads have exited. Cancel safe.
    pub(crate) async fn end(&self) {
        self.end.cancel();
        join_all(self.threads_exited.iter().map(CancellationToken::cancelled)).await;
    }
}

/// The main loop of a shard's thread. It exits when the node has shut down, or when the node was dropped and
/// its sessions are closed.
async fn run_shard(dropped: &CancellationToken, end: &CancellationToken) {
    let idle = async {
        dropped.cancelled().await;
        let metrics = Handle::current().metrics();
        let no_tasks = async {
            while metrics.num_alive_tasks() > 0 {
                sleep(CLOSE_CHECK_EVERY).await;
            }
        };
        let _late = timeout(CLOSE_GRACE, no_tasks).await;
    };
    tokio::select! {
        biased;
        () = end.cancelled() => {}
        () = idle => {}
    }
}

// === impl Shards, ShardRuntime ===

impl Drop for Shards {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

impl Drop for ShardRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name() -> String {
        thread::current().name().unwrap_or_default().to_owned()
    }

    #[tokio::test]
    async fn tasks_spawned_from_a_shard_stay_on_it() {
        let shards = Shards::start("qmesh-shard", 2).unwrap();
        let nested = async { (name(), Executor::here().start(async { name() }).await.unwrap()) };
        let first = shards.next();
        assert_eq!(shards.next().run(nested).await, ("qmesh-shard-1".to_owned(), "qmesh-shard-1".to_owned()));
        let within = first.within(async { Executor::Ambient.start(async { name() }).await.unwrap() });
        assert_eq!(within.await, "qmesh-shard-0", "`within` must apply on any thread");
        assert!(matches!(Executor::here(), Executor::Ambient), "the test's thread is not a shard");
        shards.end().await;
    }

    #[tokio::test(start_paused = true)]
    async fn without_shards_everything_runs_where_it_is_started() {
        let shards = Shards::start("qmesh-shard", 0).unwrap();
        let here = thread::current().id();
        assert_eq!(shards.next().run(async { thread::current().id() }).await, here);
        assert_eq!(shards.of(b"any").start(async { thread::current().id() }).await.unwrap(), here);
        shards.end().await;
    }

    /// If the system cannot create a shard's thread, `Shards::start` drops the shard's runtime inside async
    /// code. This test drops a runtime in the same way.
    #[tokio::test]
    async fn a_runtime_that_has_no_thread_is_dropped_without_a_panic() {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        drop(ShardRuntime(Some(runtime)));
    }

    #[tokio::test]
    async fn stopping_drops_running_tasks() {
        let shards = Shards::start("qmesh-shard", 1).unwrap();
        let held = std::sync::Arc::new(());
        let (weak, forever) = (std::sync::Arc::downgrade(&held), std::future::pending::<()>());
        drop(shards.next().start(async move {
            let _held = held;
            forever.await;
        }));
        shards.end().await;
        assert_eq!(weak.strong_count(), 0);
    }

    #[tokio::test]
    async fn drops_and_panics_propagate_across_shards() {
        let shards = Shards::start("qmesh-shard", 1).unwrap();
        let (held, receiver) = tokio::sync::oneshot::channel::<()>();
        let executor = shards.next();
        let mut running = Box::pin(executor.run(async move {
            let _held = held;
            std::future::pending::<()>().await;
        }));
        assert!(futures_util::poll!(&mut running).is_pending());
        drop(running);
        receiver.await.unwrap_err();
        let panics = executor.run(async { panic!("on purpose") });
        let caught = std::panic::AssertUnwindSafe(panics);
        assert!(futures_util::FutureExt::catch_unwind(caught).await.is_err());
    }
}
