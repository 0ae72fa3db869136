//! The methods of a run.

use qmesh::{Code, Context, Metadata, Receiver, Status, identity::Role};
use serde_json::Value;

use super::{RunState, Shared, starts::Inherited};
use crate::{
    contract::{Parent, RunInfo, Runs},
    head::Head,
    ids::UNIQUE_KEY_PREFIX,
    tickets::Exchange,
};

impl Runs for RunState {
    async fn start(&mut self, cx: &Context, input: Option<Value>) -> Result<RunInfo, Status> {
        let result = self.begin(cx, input.unwrap_or_default(), None, Inherited::default());
        self.respond_for_id(cx, result)
    }

    async fn signal(&mut self, cx: &Context, name: String, value: Option<Value>) -> Result<RunInfo, Status> {
        self.await_replay().await;
        let result = self.add_signal(cx, name, &value.unwrap_or_default());
        self.respond(cx, result)
    }

    async fn cancel(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        self.await_replay().await;
        let result = self.cancel_run(cx);
        self.respond(cx, result)
    }

    async fn terminate(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        let result = self.terminate_run(cx);
        self.respond(cx, result)
    }

    async fn retry(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        self.await_replay().await;
        let result = self.retry_run(cx);
        self.respond(cx, result)
    }

    async fn skip(&mut self, cx: &Context) -> Result<RunInfo, Status> {
        self.await_replay().await;
        let result = self.skip_stuck(cx);
        self.respond(cx, result)
    }

    async fn status(&self, cx: &Context) -> Result<RunInfo, Status> {
        Ok(self.head(cx)?.info.clone())
    }

    async fn result(&self, cx: &Context) -> Result<Receiver<RunInfo>, Status> {
        Ok(cx.dependency::<Shared>().watchers.watch(cx, self.head(cx)?, true))
    }

    async fn watch(&self, cx: &Context) -> Result<Receiver<RunInfo>, Status> {
        Ok(cx.dependency::<Shared>().watchers.watch(cx, self.head(cx)?, false))
    }

    async fn start_child(&mut self, cx: &Context, input: Value, parent: Parent) -> Result<(), Status> {
        require_node(cx)?;
        self.begin_child(cx, input, parent).await
    }

    async fn cancel_child(&mut self, cx: &Context, operation: String) -> Result<(), Status> {
        require_node(cx)?;
        let parent = self.run.as_ref().and_then(|head| head.parent.as_ref());
        if parent.is_none_or(|parent| parent.operation != operation) {
            return Ok(());
        }
        match self.cancel_run(cx) {
            // A child that has ended reports that by itself.
            Err(Status { code: Code::FailedPrecondition, .. }) => Ok(()),
            result => result,
        }
    }

    async fn child_ended(&mut self, cx: &Context, operation: String, child: RunInfo) -> Result<(), Status> {
        require_node(cx)?;
        self.wake_schedule(cx);
        self.add_report(cx, operation, child)
    }

    async fn signal_with_start(
        &mut self,
        cx: &Context,
        input: Option<Value>,
        name: String,
        value: Option<Value>,
    ) -> Result<RunInfo, Status> {
        self.await_replay().await;
        let result =
            self.signal_or_begin(cx, input.unwrap_or_default(), name, &value.unwrap_or_default()).await;
        self.respond_for_id(cx, result)
    }

    async fn resume(&mut self, cx: &Context, from: Option<String>) -> Result<RunInfo, Status> {
        let result = self.resume_run(cx, from.as_deref()).await;
        self.respond(cx, result)
    }

    async fn exchange_tickets(
        &mut self,
        cx: &Context,
        run: String,
        exchange: Exchange,
    ) -> Result<(), Status> {
        require_node(cx)?;
        self.exchange(cx, &run, exchange)
    }

    async fn grant_tickets(
        &mut self,
        cx: &Context,
        limiter: String,
        tickets: Vec<String>,
    ) -> Result<(), Status> {
        require_node(cx)?;
        self.add_grants(cx, limiter, tickets);
        Ok(())
    }

    async fn resume_child(&mut self, cx: &Context, parent: Parent) -> Result<(), Status> {
        require_node(cx)?;
        self.resume_for_parent(cx, parent).await
    }
}

impl RunState {
    /// Responds to a request for this run. A later run with the same id does not honour its idempotency key.
    fn respond(&self, cx: &Context, result: Result<(), Status>) -> Result<RunInfo, Status> {
        let key = cx.metadata().get(Metadata::IDEMPOTENCY_KEY);
        if let Some(head) =
            self.run.as_ref().filter(|_| key.is_some_and(|key| !key.starts_with(UNIQUE_KEY_PREFIX)))
        {
            cx.scope_response(&head.nonce);
        }
        self.respond_for_id(cx, result)
    }

    /// A rejection has changed nothing, so a repeat of its request is judged again.
    fn respond_for_id(&self, cx: &Context, result: Result<(), Status>) -> Result<RunInfo, Status> {
        result.and_then(|()| Ok(self.head(cx)?.info.clone())).inspect_err(|_| cx.forget_response())
    }

    pub(super) fn head(&self, cx: &Context) -> Result<&Head, Status> {
        self.run.as_ref().ok_or_else(|| Self::not_found(cx.service(), cx.key()))
    }

    pub(crate) fn not_found(workflow: &str, id: &str) -> Status {
        Status::new(
            Code::NotFound,
            format!("{workflow} has no run {id:?}: it has not started, or has expired"),
        )
    }
}

fn require_node(cx: &Context) -> Result<(), Status> {
    let is_node = cx.on_behalf_of().is_none() && cx.caller().role() == Role::Node;
    is_node.then_some(()).ok_or_else(|| Status::new(Code::PermissionDenied, "only runs call this method"))
}
