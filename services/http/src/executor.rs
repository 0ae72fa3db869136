//! Runs hyper's own tasks in a row of the supervision tree. As I/O tasks, they reach the session without waking
//! another thread.

use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use qmesh::{outside::io_task, server::TaskGroup};

#[derive(Clone)]
pub(crate) struct InGroup(pub(crate) TaskGroup);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InGroup {
    fn execute(&self, task: F) {
        TokioExecutor::new().execute(self.0.run(io_task(task)));
    }
}
