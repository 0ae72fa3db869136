//! Starts, signals and awaits runs from Rust.

use std::{fmt, marker::PhantomData, time::Duration};

use qmesh::{Backoff, CallError, Failure, NodeRef, Reason, ServiceClient as _, Status};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};

use crate::{
    contract::{RunInfo, RunStatus, RunsClient},
    ids, value,
};

/// The delay before a caller asks again for a run that it waits for.
const WATCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// It gives up when it has reached no instance for this long.
const UNREACHABLE_MAX: Duration = Duration::from_mins(2);

/// The name of a workflow, with the types of its input and output. JSON must be able to represent both.
pub struct Workflow<I, O> {
    name: &'static str,
    types: PhantomData<fn(I) -> O>,
}

/// A handle to one run. Dropping it does not affect the run.
#[derive(Clone, Debug)]
pub struct Run<O> {
    node: NodeRef,
    client: RunsClient,
    output: PhantomData<fn() -> O>,
}

/// Why a request to a run has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkflowError {
    /// The run has failed with this message, and is compensated.
    #[error("{0}")]
    Failed(String),
    /// The run was cancelled, and is compensated.
    #[error("the run was cancelled")]
    Cancelled,
    /// The run was ended without compensation.
    #[error("the run was terminated")]
    Terminated,
    /// The request is invalid, or the run does not exist or has ended.
    #[error(transparent)]
    Rejected(Status),
    /// The call to the run has failed. The run may go on.
    #[error(transparent)]
    Call(Failure),
    /// A value is too large, or does not fit JSON or its type.
    #[error("the value is invalid: {0}")]
    Value(String),
}

// === impl Workflow ===

impl<I, O> Workflow<I, O> {
    /// Declares a workflow. `name` is its service name, such as `shop.Checkout`.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }

    /// The name of its service.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Returns a handle to the run with this id, without starting it.
    pub fn run(self, node: impl Into<NodeRef>, id: &str) -> Run<O> {
        Run::new(node.into(), self.name, id)
    }

    /// Starts a run, unless it exists, and returns once it is stored. An id has 1 to 256 bytes.
    ///
    /// # Errors
    /// The run exists with another input, or the call has failed. It is safe to repeat.
    pub async fn start(self, node: impl Into<NodeRef>, id: &str, input: &I) -> Result<Run<O>, WorkflowError>
    where
        I: Serialize + DeserializeOwned,
    {
        let run = self.run(node, id);
        run.client.start(Some(value::to_json(input).map_err(WorkflowError::Value)?)).await?;
        Ok(run)
    }

    /// Stores a [signal](Run::signal) for the run with this id. If there is none, or it has ended, this starts one with
    /// `input` in the same commit, and the ended run is deleted. The retries of this call store the signal once.
    ///
    /// The new run first gets the signals of this name that came too late for a completed run, unless its inbox was
    /// full. It reports the ended run's other [untaken signals](crate::RunInfo::untaken_signals) as its own.
    ///
    /// # Errors
    /// The run waits for another type, or the call has failed.
    pub async fn signal_with_start<T: Serialize + DeserializeOwned>(
        self,
        node: impl Into<NodeRef>,
        id: &str,
        input: &I,
        name: &str,
        value: &T,
    ) -> Result<Run<O>, WorkflowError>
    where
        I: Serialize + DeserializeOwned,
    {
        let run = self.run(node, id);
        let input = value::to_json(input).map_err(WorkflowError::Value)?;
        let value = value::to_json(value).map_err(WorkflowError::Value)?;
        run.client
            .signal_with_start(Some(input), name, Some(value))
            .idempotency_key(ids::unique_key(run.node.random()))
            .await?;
        Ok(run)
    }
}

impl<I, O> Clone for Workflow<I, O> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, O> Copy for Workflow<I, O> {}

impl<I, O> fmt::Debug for Workflow<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Workflow").field(&self.name).finish()
    }
}

// === impl Run ===

impl<O> Run<O> {
    pub(crate) fn new(node: NodeRef, workflow: &str, id: &str) -> Self {
        Self { client: node.client_named::<RunsClient>(workflow).by_key(id), node, output: PhantomData }
    }
}

impl<O: DeserializeOwned> Run<O> {
    /// Waits for the end of the run, through crashes and moves, and also while it is blocked.
    ///
    /// # Errors
    /// The run has not completed or does not exist, or no instance was reachable for two minutes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn result(&self) -> Result<O, WorkflowError> {
        value::from_json(&self.wait(false).await?.output).map_err(WorkflowError::Value)
    }

    /// Returns the latest [progress](crate::Flow::set_progress), and waits if there is none yet.
    ///
    /// # Errors
    /// As for [`result`](Self::result).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn progress<T: DeserializeOwned>(&self) -> Result<T, WorkflowError> {
        value::from_json(&self.wait(true).await?.progress).map_err(WorkflowError::Value)
    }

    /// Describes the run.
    ///
    /// # Errors
    /// The run does not exist, or the call has failed.
    pub async fn status(&self) -> Result<RunInfo, WorkflowError> {
        Ok(self.client.status().await?)
    }

    /// Stores a signal, which waits until the run [takes](crate::Flow::signal) it. The retries of this call store
    /// it once.
    ///
    /// # Errors
    /// The run does not exist, has ended or waits for another type, or the call has failed.
    pub async fn signal<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        value: &T,
    ) -> Result<(), WorkflowError> {
        let signal = self.client.signal(name, Some(value::to_json(value).map_err(WorkflowError::Value)?));
        Ok(signal.idempotency_key(ids::unique_key(self.node.random())).await.map(drop)?)
    }

    /// Makes the run stop and compensate. [`result`](Self::result) waits for that.
    ///
    /// # Errors
    /// The run does not exist or has ended, or the call has failed.
    pub async fn cancel(&self) -> Result<(), WorkflowError> {
        Ok(self.client.cancel().await.map(drop)?)
    }

    /// Continues a failed run at the operations that have failed, or `from` the operation with this name or number.
    ///
    /// # Errors
    /// The run has not failed, a compensation has undone an earlier operation, or the call has failed.
    pub async fn resume(&self, from: Option<&str>) -> Result<(), WorkflowError> {
        let resume = self.client.resume(from.map(str::to_owned));
        Ok(resume.idempotency_key(ids::unique_key(self.node.random())).await.map(drop)?)
    }

    /// The run's ordinary client. Use it for call options, an outbox or [`Flow::call`](crate::Flow::call).
    #[must_use]
    pub const fn client(&self) -> &RunsClient {
        &self.client
    }

    async fn wait(&self, for_progress: bool) -> Result<RunInfo, WorkflowError> {
        let (mut backoff, mut reached_at) = (WATCH_BACKOFF, Instant::now());
        loop {
            let opened = if for_progress { self.client.watch().await } else { self.client.result().await };
            match opened {
                Ok(mut changes) => {
                    // After a failed stream, the next call tells whether the run still exists.
                    while let Ok(Some(info)) = changes.recv().await {
                        match info.status {
                            RunStatus::Failed => return Err(WorkflowError::Failed(info.detail)),
                            RunStatus::Cancelled => return Err(WorkflowError::Cancelled),
                            RunStatus::Terminated => return Err(WorkflowError::Terminated),
                            status if status.has_ended() || !info.progress.is_null() => return Ok(info),
                            _ => {}
                        }
                    }
                    reached_at = Instant::now();
                }
                Err(CallError::Failed(it)) if is_transient(&it) && reached_at.elapsed() < UNREACHABLE_MAX => {
                }
                Err(error) => return Err(error.into()),
            }
            sleep(backoff.next_delay(self.node.random())).await;
        }
    }
}

fn is_transient(failure: &Failure) -> bool {
    use Reason::{BadArguments, Incompatible, Refused, TooManyHops, UnknownMethod};
    // In a handler, each further call would inherit the deadline that has passed.
    let is_late = failure.reason() == Reason::DeadlineExceeded && qmesh::Context::is_in_handler();
    !is_late
        && !matches!(failure.reason(), BadArguments | Incompatible | Refused | TooManyHops | UnknownMethod)
}

impl From<CallError<Status>> for WorkflowError {
    fn from(error: CallError<Status>) -> Self {
        match error {
            CallError::Service(status) => Self::Rejected(status),
            CallError::Failed(failure) => Self::Call(failure),
        }
    }
}
