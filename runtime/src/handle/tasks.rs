//! Adds a program's loops and connections to the supervision tree of its node.

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::task::JoinHandle;

use crate::{
    handle::{Node, node_ref::NodeRef},
    supervisor::{JobResult, TaskGroup},
};

impl NodeRef {
    /// Spawns the loop that `start` creates as the child `name` of the node. After an error or a panic, the node reports it,
    /// and calls `start` again with [backoff](TaskGroup::supervise). Keep what must outlast a restart, such as a
    /// socket or a queue, in `start` rather than in its future.
    ///
    /// The loop ends when it returns `()` or `Ok`, when its handle is aborted, or when the node stops. Loops with the same name
    /// share one row of `qmesh tree`, and `a/b` is shown below `a`.
    ///
    /// # Panics
    /// As [`spawn`](Self::spawn).
    pub fn supervise<F: Future<Output: JobResult> + Send + 'static>(
        &self,
        name: &str,
        start: impl FnMut() -> F + Send + 'static,
    ) -> JoinHandle<()> {
        self.spawn_boxed(self.task_group(name).supervise(start))
    }

    /// Like [`spawn`](Self::spawn), for one of many connections or other tasks that `qmesh tree` counts in the row
    /// `name`. A panic ends only this task, and goes to the node's events instead of the handle.
    ///
    /// # Panics
    /// As [`spawn`](Self::spawn).
    pub fn spawn_named(&self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(self.task_group(name).run(work).map(drop).boxed())
    }

    /// Returns the row `name` of the supervision tree, for work that borrows or that you spawn yourself. The row is
    /// shown while it has tasks, and for ten minutes after a panic.
    #[must_use]
    pub fn task_group(&self, name: &str) -> TaskGroup {
        self.0.tree().group(name)
    }

    /// Makes a group that was created without a node the row `name`. If another group has that name, a number is
    /// appended.
    pub fn adopt_group(&self, name: &str, group: &TaskGroup) {
        self.0.tree().adopt_group(name, group);
    }

    /// Has no type parameters, so that tokio's task code is instantiated only once.
    fn spawn_boxed(&self, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        self.spawn(work)
    }
}

impl Node {
    /// Spawns a loop that restarts after an error or a panic. See [`NodeRef::supervise`].
    ///
    /// # Panics
    /// As [`spawn`](Self::spawn).
    pub fn supervise<F: Future<Output: JobResult> + Send + 'static>(
        &self,
        name: &str,
        start: impl FnMut() -> F + Send + 'static,
    ) -> JoinHandle<()> {
        NodeRef::from(self).supervise(name, start)
    }

    /// Spawns a task that the supervision tree counts. See [`NodeRef::spawn_named`].
    ///
    /// # Panics
    /// As [`spawn`](Self::spawn).
    pub fn spawn_named(&self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        NodeRef::from(self).spawn_named(name, work)
    }

    /// Makes the loop at this path of the [tree](Self::tree) panic where it waits, or the oldest task of a group.
    /// Returns `false` if no loop or task runs there. Requires the `testing` feature.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn inject_panic(&self, path: &str) -> bool {
        self.inner().tree().inject_panic(path)
    }
}
