//! Gives work that blocks or computes a thread to itself, so that it holds none of the runtime's workers.

use std::{cell::Cell, future::poll_fn, mem::DropGuard, pin::pin, task::Poll};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

use crate::{limit::Limit, service::Context, task::user_code::unrecorded};

thread_local! {
    /// Whether the code that is being polled has a thread already. Waiting for a second one could deadlock.
    static HAS_THREAD: Cell<bool> = const { Cell::new(false) };
}

impl Context {
    /// Runs code that blocks its thread or computes for long, while other actors keep running. It may borrow the state. For
    /// a whole method, write `#[blocking]` in the contract.
    ///
    /// A service runs up to [`Limit::BlockingHandlers`] such closures at once, and further ones wait. On a single-threaded
    /// runtime, as in a simulation, this just calls `work`.
    ///
    /// # Cancel safety
    /// If it is dropped while it waits, `work` does not run.
    pub async fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        blocking(self, async { work() }).await
    }
}

/// Runs the handler of a `#[blocking]` method. It holds a thread only while it is polled.
pub async fn blocking<F: Future>(cx: &Context, handler: F) -> F::Output {
    if HAS_THREAD.get() || Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return handler.await;
    }
    let mut handler = pin!(handler);
    // A `&self` handler leaves the actor's task at its first wait, so that the next call can start.
    suspend(true).await;
    let threads = &cx.core().blocking.threads;
    loop {
        if threads.available_permits() == 0 {
            cx.host().limiter(Limit::BlockingHandlers).report();
        }
        let thread = threads.acquire().await;
        let polled = poll_fn(|task| Poll::Ready(on_own_thread(|| handler.as_mut().poll(task)))).await;
        drop(thread);
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending => suspend(false).await,
        }
    }
}

fn on_own_thread<T>(work: impl FnOnce() -> T) -> T {
    let _restore = DropGuard::new(HAS_THREAD.replace(true), |before| HAS_THREAD.set(before));
    block_in_place(|| unrecorded(work))
}

/// Returns `Pending` once. Without `wakes_itself`, the task continues when something else wakes it.
fn suspend(wakes_itself: bool) -> impl Future<Output = ()> {
    let mut was_polled = false;
    poll_fn(move |task| {
        if std::mem::replace(&mut was_polled, true) {
            return Poll::Ready(());
        }
        if wakes_itself {
            task.waker().wake_by_ref();
        }
        Poll::Pending
    })
}
