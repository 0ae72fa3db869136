//! Runs hyper's own tasks in a row of the supervision tree.

use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use qmesh::server::TaskGroup;

#[derive(Clone)]
pub(crate) struct InGroup(pub(crate) TaskGroup);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InGroup {
    fn execute(&self, task: F) {
        TokioExecutor::new().execute(self.0.run(task));
    }
}
