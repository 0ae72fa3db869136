//! Keeps the program's code from delaying the node runtime, and records which of it blocks the program's workers.
//!
//! The node runtime has one worker. Where it needs a function of the program, it uses [`call`]. A value of the
//! program that it may drop is a [`UserValue`].

mod running;

use std::{
    ops::{Deref, DerefMut},
    pin::Pin,
    task::{Context, Poll},
};

use qmesh_transport::program_runtime;
use tokio::{runtime::Handle, task::block_in_place};

pub(crate) use self::running::{Entered, enter, recorded, running, unrecorded};
use super::Executor;

/// A value whose destructor is the program's code, and never runs on the node runtime.
#[derive(Clone, Debug)]
pub(crate) struct UserValue<T: Send + 'static>(Option<T>);

/// Calls a function of the program, or another that may block. On the node runtime, only the calling task waits for it.
pub(crate) fn call<T>(function: impl FnOnce() -> T) -> T {
    let Some(program) = program_runtime() else { return function() };
    block_in_place(|| {
        let _entered = program.enter();
        function()
    })
}

/// Does work that may drop values of the program. The node runtime leaves it to the program's runtime.
pub(crate) fn dispose(work: impl FnOnce() + Send + 'static) {
    match program_runtime() {
        Some(program) => start_on(program, Box::new(work)),
        None => work(),
    }
}

#[cold]
fn start_on(program: Handle, work: Box<dyn FnOnce() + Send>) {
    drop(Executor::Runtime(program).start(async move { work() }));
}

// === impl UserValue ===

impl<T: Send + 'static> UserValue<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T: Send + 'static> Deref for UserValue<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only the destructor takes the value")
    }
}

impl<T: Send + 'static> DerefMut for UserValue<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only the destructor takes the value")
    }
}

impl<F: Future + Unpin + Send + 'static> Future for UserValue<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        Pin::new(&mut **self.get_mut()).poll(cx)
    }
}

impl<T: Send + 'static> Drop for UserValue<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        dispose(move || drop(value));
    }
}

#[cfg(test)]
mod tests {
    use std::{mem::DropGuard, sync::mpsc, time::Duration};

    use qmesh_transport::Runtimes;
    use tokio::sync::oneshot;

    use super::*;

    type Block = Box<dyn FnOnce() + Send>;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_node_runtime_continues_while_a_function_or_a_destructor_blocks() {
        let node = Runtimes::current().unwrap().unwrap().node().clone();
        let ways: [fn(Block); 2] =
            [|block| call(block), |block| drop(UserValue::new(DropGuard::new(block, |block| block())))];
        for way in ways {
            let ((release, released), (report, reported)) = (mpsc::sync_channel(1), oneshot::channel());
            let other = node.clone();
            let block = move || {
                other.spawn(async move { release.send(()) });
                report.send(released.recv_timeout(Duration::from_secs(10))).unwrap();
            };
            node.spawn(async move { way(Box::new(block)) });
            assert_eq!(reported.await.unwrap(), Ok(()));
        }
    }
}
