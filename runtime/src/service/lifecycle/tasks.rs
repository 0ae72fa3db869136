//! The supervised tasks of a service: loops, named tasks, and tasks that it cannot work without.

use futures_util::FutureExt as _;

use crate::{
    service::{Context, JobResult, ServiceCore, actor::ServiceMessage},
    supervisor::TaskGroup,
};

/// The name of a service in the supervision tree.
pub(in crate::service) fn row_of(service: &str, is_callback: bool) -> String {
    format!("{}/{service}", if is_callback { "callback" } else { "service" })
}

impl ServiceCore {
    /// Returns the task group with this name below the service.
    pub(crate) fn task_group(&self, name: &str) -> TaskGroup {
        self.host.tree().group(&format!("{}/{name}", row_of(&self.name, self.callback.is_some())))
    }
}

impl Context {
    /// Like [`NodeRef::supervise`](crate::NodeRef::supervise), for a loop that is a child of this service. It is
    /// dropped when the service stops or restarts. Its panic restarts only the loop.
    pub fn supervise<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &str,
        start: impl FnMut() -> F + Send + 'static,
    ) {
        self.spawn(self.core().task_group(name).supervise(start));
    }

    /// Like [`spawn`](Self::spawn), but the supervision tree counts the task in the row `name` below this service.
    pub fn spawn_named(&self, name: &str, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.core().task_group(name).run(work).map(drop));
    }

    /// Like [`spawn`](Self::spawn), but for a task that the service cannot work without. If the task returns
    /// an error or panics, the service fails, and its [restart policy](crate::Server::restart) applies.
    ///
    /// ```
    /// # use qmesh::prelude::*;
    /// # async fn follow_changes() -> std::io::Result<()> { Ok(()) }
    /// # struct Cache;
    /// # impl Cache {
    /// /// For `Server::started`.
    /// async fn begin(&mut self, cx: &Context) {
    ///     cx.spawn_vital(follow_changes());
    /// }
    /// # }
    /// ```
    pub fn spawn_vital(&self, work: impl Future<Output: JobResult> + Send + 'static) {
        self.spawn_vital_named("vital", work);
    }

    /// Like [`spawn_vital`](Self::spawn_vital), with a name for the supervision tree.
    pub fn spawn_vital_named(&self, name: &str, work: impl Future<Output: JobResult> + Send + 'static) {
        let actor = self.core().actor.lock().clone();
        let running = self.core().task_group(name).run(work.map(JobResult::into_result));
        self.spawn(async move {
            let result = running.await.unwrap_or_else(|| Err("a task panicked".to_owned()));
            if let (Err(why), Some(actor)) = (result, actor) {
                // Ignore a send error, since the actor may have stopped.
                let _is_delivered = actor.cast(ServiceMessage::Failed(why));
            }
        });
    }
}
