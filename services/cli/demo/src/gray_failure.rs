//! The demo's second fault, a gray failure: a worker stays in the mesh but fails every call, until the caller
//! ejects it.

use std::time::Duration;

use anyhow::ensure;
use qmesh::CallError;
use tokio::time::Instant;

use crate::words::{CountError, CounterClient};

/// Maximum number of calls that the unhealthy worker may fail before the demo aborts.
const FAILURES_MAX: u64 = 1000;
/// Maximum number of calls with an empty batch (see `empty_calls`) before the demo aborts.
const EMPTY_CALLS_MAX: u64 = 3000;

/// The state of the injected gray failure.
#[derive(Debug)]
pub(crate) struct GrayFailure {
    /// The name of the unhealthy worker.
    pub(crate) name: String,
    /// When the worker was made unhealthy.
    pub(crate) since: Instant,
    /// The time from `since` until the caller ejected the worker, or `None` if it has not yet.
    pub(crate) ejected_after: Option<Duration>,
    /// The number of batches that the worker failed, including those sent to it as recovery probes. The demo
    /// resent all of them.
    pub(crate) resent: u64,
    /// The number of calls with an empty batch. The caller detects an unhealthy worker only through calls, so
    /// the demo makes empty calls when the text runs out.
    pub(crate) empty_calls: u64,
}

impl GrayFailure {
    pub(crate) fn new(name: String) -> Self {
        Self { name, since: Instant::now(), ejected_after: None, resent: 0, empty_calls: 0 }
    }

    /// Counts a batch that the worker has failed.
    pub(crate) fn count_failure(&mut self) -> anyhow::Result<()> {
        self.resent += 1;
        ensure!(self.resent < FAILURES_MAX, "{} still gets calls after {FAILURES_MAX} failures", self.name);
        Ok(())
    }

    /// Makes a call with an empty batch.
    pub(crate) async fn call_empty(&mut self, client: &CounterClient) -> anyhow::Result<()> {
        self.empty_calls += 1;
        ensure!(self.empty_calls < EMPTY_CALLS_MAX, "{} was not ejected", self.name);
        match client.count(0_u64, Vec::<String>::new()).await {
            Ok(_) | Err(CallError::Service(CountError::Unavailable { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
