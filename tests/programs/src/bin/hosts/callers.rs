//! Continuous calls through one host, and their results.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use qmesh::{Address, CallError, Failure, Identity, diagnostics::ControlClient};
use qmesh_tests::{Tally, millis, secs, spawn};
use serde_json::json;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::world::CLIENT_NAME;

/// Callers that each call an idempotent method in a loop. They stop when this value is dropped.
#[derive(Debug)]
pub(super) struct Callers {
    calls: Arc<Mutex<Vec<Call>>>,
    callers: Vec<JoinHandle<Result<()>>>,
}

/// A finished call.
#[derive(Clone, Debug)]
struct Call {
    started_at: Instant,
    ended_at: Instant,
    /// The name of the host that served the call, or the failure.
    served_by: Result<String, Failure>,
}

/// The calls that finished after a given instant.
#[derive(Debug)]
pub(super) struct Calls {
    since: Instant,
    calls: Vec<Call>,
}

/// The number of callers.
const CALLERS: usize = 4;
/// The duration of a handler. It takes up most of a caller's time, so that every fault hits calls in flight.
const WORK_MS: u64 = 50;
/// The delay between a caller's calls.
const CALL_INTERVAL: Duration = millis(10);
/// The timeout of a call, which is the default of a node.
pub(super) const CALL_TIMEOUT: Duration = secs(10);
/// The time by which a call may overrun its timeout, since the machine may be busy.
const OVERRUN_MAX: Duration = millis(500);
/// A call that takes longer than this was disturbed by a fault.
const NORMAL_LATENCY_MAX: Duration = millis(250);

// === impl Callers ===

impl Callers {
    /// Starts the callers, which call through the node at `through`.
    pub(super) async fn start(through: &Address, identity: &Identity) -> Result<Self> {
        let (calls, mut callers) = (Arc::default(), Vec::new());
        for _ in 0..CALLERS {
            let client = ControlClient::connect(through, identity, CLIENT_NAME).await?;
            callers.push(spawn(call_in_loop(client, Arc::clone(&calls))));
        }
        Ok(Self { calls, callers })
    }

    /// The calls that ended after `since`.
    pub(super) fn since(&self, since: Instant) -> Result<Calls> {
        ensure!(
            self.callers.iter().all(|caller| !caller.is_finished()),
            "a caller lost its connection to the node that it calls through"
        );
        let calls = self.calls.lock();
        let calls = calls.iter().filter(|call| call.ended_at >= since).cloned().collect();
        Ok(Calls { since, calls })
    }
}

impl Drop for Callers {
    fn drop(&mut self) {
        for caller in &self.callers {
            caller.abort();
        }
    }
}

async fn call_in_loop(mut client: ControlClient, calls: Arc<Mutex<Vec<Call>>>) -> Result<()> {
    loop {
        let started_at = Instant::now();
        let response = client.call("clock.Clock", "wait", json!({ "millis": WORK_MS }), CALL_TIMEOUT).await?;
        let served_by = match response {
            Ok(reading) => Ok(reading["node"].as_str().unwrap_or("nobody").to_owned()),
            Err(CallError::Failed(failure)) => Err(failure),
            Err(CallError::Service(error)) => return Err(error.into()),
        };
        calls.lock().push(Call { started_at, ended_at: Instant::now(), served_by });
        sleep(CALL_INTERVAL).await;
    }
}

// === impl Calls ===

impl Calls {
    /// Leaves out the calls that were already in flight at the start.
    pub(super) fn without_earlier(mut self) -> Self {
        self.calls.retain(|call| call.started_at >= self.since);
        self
    }

    /// The time from `since` until the end of the last call that failed or took longer than
    /// `NORMAL_LATENCY_MAX`.
    pub(super) fn disturbed_for(&self) -> Duration {
        let disturbed =
            self.calls.iter().filter(|call| call.served_by.is_err() || call.took() > NORMAL_LATENCY_MAX);
        disturbed.map(|call| call.ended_at - self.since).max().unwrap_or_default()
    }

    /// Counts, per host, the successful calls that started at `since + after` or later.
    pub(super) fn served_after(&self, after: Duration) -> BTreeMap<&str, usize> {
        let later = self.calls.iter().filter(|call| call.started_at >= self.since + after);
        let mut served = BTreeMap::new();
        for name in later.filter_map(|call| call.served_by.as_ref().ok()) {
            *served.entry(name.as_str()).or_default() += 1;
        }
        served
    }

    /// Checks that there were calls, and that each ended within its timeout.
    pub(super) fn check_deadlines(&self) -> Result<()> {
        ensure!(!self.calls.is_empty(), "there were no calls");
        let slowest = self.slowest();
        ensure!(
            slowest <= CALL_TIMEOUT + OVERRUN_MAX,
            "a call with timeout {CALL_TIMEOUT:?} took {slowest:?}"
        );
        Ok(())
    }

    /// Checks that no call failed.
    pub(super) fn check_all_succeeded(&self) -> Result<()> {
        self.check_deadlines()?;
        ensure!(self.calls.iter().all(|call| call.served_by.is_ok()), "calls failed: {}", self.tally());
        Ok(())
    }

    fn slowest(&self) -> Duration {
        self.calls.iter().map(Call::took).max().unwrap_or_default()
    }

    fn tally(&self) -> Tally {
        let tally = Tally::default();
        for call in &self.calls {
            // Only the count matters here; the list of calls keeps the failure.
            drop(tally.count(call.served_by.clone()));
        }
        tally
    }
}

impl fmt::Display for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "calls: {}; by host {:?}", self.tally(), self.served_after(Duration::ZERO))?;
        write!(f, "; the slowest took {:?}", self.slowest())
    }
}

// === impl Call ===

impl Call {
    fn took(&self) -> Duration {
        self.ended_at - self.started_at
    }
}
