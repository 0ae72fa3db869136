//! The *node runtime*: a second tokio runtime, with one worker, beside each multi-threaded runtime of a program.
//!
//! It runs the watchdog, and the work of the program's nodes that must not wait for the program's code. It shuts
//! down with the program's runtime.

use std::{cell::OnceCell, future::pending, io, sync::Arc, thread};

use tokio::runtime::{Builder, Handle, Runtime};

use super::{Scheduler, Stall, stall, watchdog};

thread_local! {
    /// On a thread of a node runtime, the program's runtime.
    static PROGRAM: OnceCell<Handle> = const { OnceCell::new() };
}

/// A program's multi-threaded runtime, and its node runtime.
#[derive(Clone)]
pub struct Runtimes(Arc<Scheduler>);

/// Shuts the node runtime down when dropped, and waits until its tasks have released their sockets.
struct Shutdown {
    runtime: Option<Runtime>,
    scheduler: Arc<Scheduler>,
}

impl Runtimes {
    /// The pair that the current runtime belongs to. `None` if that runtime has a single thread.
    ///
    /// # Errors
    /// The system cannot create the node runtime.
    ///
    /// # Panics
    /// If there is no current runtime.
    pub fn current() -> io::Result<Option<Self>> {
        Ok(Scheduler::current()?.map(Self))
    }

    /// The program's runtime.
    #[must_use]
    pub fn program(&self) -> &Handle {
        &self.0.runtime
    }

    /// The node runtime.
    #[must_use]
    pub fn node(&self) -> &Handle {
        &self.0.node_runtime
    }

    /// Returns the current stall, or waits for the next one.
    pub async fn stall(&self) -> Stall {
        stall::current_or_next(&self.0).await
    }

    /// Starts the watchdog unless it is running, and returns the message of the panic that ends it. Dropping the
    /// future leaves the watchdog running.
    pub async fn run_watchdog(&self) -> String {
        watchdog::supervise(&self.0).await
    }
}

/// If this thread belongs to a node runtime, returns the runtime of its program.
#[must_use]
pub fn program_runtime() -> Option<Handle> {
    // The variable is gone while the thread exits.
    PROGRAM.try_with(|program| program.get().cloned()).unwrap_or_default()
}

#[inline]
pub(super) fn is_node_thread() -> bool {
    PROGRAM.with(|program| program.get().is_some())
}

/// The runtime is of the multi-threaded kind, so that `block_in_place` can pass its worker to another thread.
pub(super) fn build(program: &Handle) -> io::Result<Runtime> {
    let program = program.clone();
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("qmesh-node")
        .on_thread_start(move || PROGRAM.with(|cell| drop(cell.set(program.clone()))))
        .enable_all()
        .build()
}

/// Gives the node runtime to a task of the program's runtime, which drops all its tasks when it shuts down.
pub(super) fn end_with_program(runtime: Runtime, scheduler: Arc<Scheduler>) {
    let program = scheduler.runtime.clone();
    let shutdown = Shutdown { runtime: Some(runtime), scheduler };
    drop(program.spawn(async move {
        let _shutdown = shutdown;
        pending::<()>().await;
    }));
}

// === impl Runtimes, Shutdown ===

impl std::fmt::Debug for Runtimes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Runtimes")
    }
}

impl Drop for Shutdown {
    fn drop(&mut self) {
        self.scheduler.closed.cancel();
        // tokio does not let a worker wait for another runtime, so a thread does that.
        thread::scope(|scope| {
            if let Err(error) = thread::Builder::new().spawn_scoped(scope, || drop(self.runtime.take())) {
                tracing::warn!(target: "qmesh::transport", %error, "cannot wait for the node runtime to end");
            }
        });
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
