//! `qmesh load`: runs a node that calls built-in services at a steady rate.

mod schedule;

use std::{collections::BTreeMap, process::ExitCode, sync::Arc, time::Duration};

use heck::ToSnakeCase as _;
use qmesh::{Failure, Node};
use qmesh_services::Stock;
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
};
use serde::Serialize;
use tokio::{
    sync::{Semaphore, watch},
    task::{JoinError, JoinSet, spawn_blocking},
    time::{Instant, sleep, sleep_until},
};

use self::schedule::{Schedule, Start, Timing};
use crate::{
    connect::identity::{IdentityArgs, NodeIdentity},
    hosting::{self, Hosting, Plan},
    parse::{
        names::{self, Name},
        stock,
    },
    process::Process,
    signals::{self, INTERRUPTED, Signals},
};

/// Arguments of `qmesh load`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Ctrl-C or SIGTERM stops it. It then prints how many calls were answered and how many failed, whether it kept its rate, and the latency. Latency counts from the time at which a call was due, and includes about 0.1 ms to wake the generator. The exit code is 0 if no call failed."
)]
pub(crate) struct Args {
    /// The services to call in turn: clock.Clock, echo.Echo.
    #[arg(required = true, value_name = "SERVICE", value_parser = stock::parse, value_delimiter = ',')]
    services: Vec<Stock>,
    /// Total calls per second; 0.5 is one call every two seconds.
    #[arg(long, default_value = "10", value_name = "CALLS", value_parser = parse_rate)]
    rate: Duration, // parsed into the interval between two calls
    /// The node's name (default: the name in its certificate, or else `load`). Invalid characters are
    /// replaced.
    #[arg(long, value_parser = Name::parse)]
    name: Option<Name>,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    pub(crate) hosting: Hosting,
}

/// Maximum number of calls in flight. If the mesh cannot keep up, the next call waits.
const CALLS_MAX: usize = 1024;

/// Maximum number of calls that wait for their first poll. Without this backpressure, a host that is short of CPU
/// queues the node's gossip and queries behind all overdue calls.
const UNPOLLED_CALLS_MAX: usize = 16;

/// A missed rate, and failures of one kind, are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Interval between checks, during shutdown, that the services are still available.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How late tokio's timer may fire, given that it rounds up to milliseconds twice.
const TIMER_ERROR_MAX: Duration = Duration::from_millis(3);

/// The load generator and its results.
struct LoadGenerator<'a> {
    node: &'a Node,
    services: Vec<Stock>,
    schedule: Schedule,
    /// When a missed rate was last logged.
    miss_logged: Option<Instant>,
    /// The calls in flight.
    calls: JoinSet<EndedCall>,
    /// Set to true once no more calls will start.
    stopping: watch::Sender<bool>,
    outcomes: OutcomeCounts,
}

/// A call that has ended.
struct EndedCall {
    /// `None` if the call was cancelled during shutdown.
    result: Option<Result<(), Failure>>,
    /// The time since the call was due.
    latency: Duration,
}

/// The final output.
#[derive(Serialize)]
struct Summary {
    #[serde(flatten)]
    outcomes: OutcomeCounts,
    #[serde(flatten)]
    timing: Timing,
}

/// Counts of call outcomes.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct OutcomeCounts {
    answered: u64,
    failed: u64,
    /// The number of failed calls by outcome and reason.
    failures: BTreeMap<String, u64>,
    /// When each kind of failure was last logged.
    #[serde(skip)]
    logged: BTreeMap<String, Instant>,
}

/// Parses calls per second into the time between two calls.
fn parse_rate(text: &str) -> Result<Duration, String> {
    let rate = text.parse().ok().filter(|rate| (0.001..=100_000.0).contains(rate));
    rate.map(|rate: f64| Duration::from_secs_f64(rate.recip()))
        .ok_or_else(|| "write a number from 0.001 to 100000".to_owned())
}

/// Formats the time between two calls as calls per second.
fn describe_rate(interval: Duration) -> String {
    let rate = schedule::per_second(interval).to_string();
    let calls = if rate == "1" { "call" } else { "calls" };
    format!("{rate} {calls} per second")
}

/// Returns the human-readable name of a failure kind: `not sent: no endpoint` for `NotSent: NoEndpoint`.
fn describe_failure(kind: &str) -> String {
    match kind.split_once(": ") {
        Some((outcome, reason)) if !reason.contains(' ') => {
            let words = |name: &str| name.to_snake_case().replace('_', " ");
            format!("{}: {}", words(outcome), words(reason))
        }
        _ => kind.to_owned(),
    }
}

/// Generates load until a signal arrives.
///
/// # Errors
/// The node does not start.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::listen()?;
    let NodeIdentity { identity, name: certificate_name } = args.identity.of_node()?;
    let name = args
        .name
        .map(|name| names::get_with_notice(&name, output))
        .or(certificate_name)
        .unwrap_or_else(|| "load".to_owned());
    // A `Plan` holds all parameters for starting a node, except its services.
    let plan = Plan {
        name: &name,
        is_numbered: false,
        identity: &identity,
        data_dir: &args.identity.data_dir.path,
        hosting: &args.hosting,
        mdns: false,
        rules: None,
        telemetry: &process.telemetry,
        probes: &process.probes,
    };
    let node = plan.start(|node| node).await.map_err(Problem::from)?;
    hosting::StartupSummary::new(&plan, &[], &node, None, None).announce(output)?;
    if output == OutputFormat::Table {
        let services: Vec<_> = args.services.iter().map(|stock| stock.name()).collect();
        output::line(format!("\ncalling {}, {}", services.join(", "), describe_rate(args.rate)))?;
    }
    hosting::finish_announcement(&process.log.buffer, output)?;
    let mut load = LoadGenerator {
        node: &node,
        services: args.services,
        schedule: Schedule::new(Instant::now(), args.rate),
        miss_logged: None,
        calls: JoinSet::new(),
        stopping: watch::Sender::new(false),
        outcomes: OutcomeCounts::default(),
    };
    signals::work_until_signal(&node, &mut signals, || {}, load.call_forever()).await;
    let summary = tokio::select! {
        summary = load.finish() => summary,
        // A second signal exits without shutting the node down.
        _ = signals.next() => return Ok(ExitCode::from(INTERRUPTED)),
    };
    let code = signals::shut_down(&node, signals).await;
    summary.print(output)?;
    Ok(if summary.outcomes.failed == 0 { code } else { ExitCode::FAILURE })
}

// === impl LoadGenerator ===

impl LoadGenerator<'_> {
    async fn call_forever(&mut self) -> ! {
        let unpolled = Arc::new(Semaphore::new(UNPOLLED_CALLS_MAX));
        loop {
            for service in self.services.clone() {
                // Overdue calls start immediately, which preserves the average rate.
                let due = self.schedule.next_due();
                sleep_precisely_until(due).await;
                while self.calls.len() >= CALLS_MAX {
                    self.wait_for_one().await;
                }
                let permit = Arc::clone(&unpolled).acquire_owned().await.expect("it is never closed");
                while let Some(call) = self.calls.try_join_next() {
                    self.record(call);
                }
                if self.schedule.start(Instant::now()) == Start::Late {
                    self.log_miss();
                }
                let (node, stopping) = (self.node.clone(), self.stopping.subscribe());
                self.calls.spawn(async move {
                    drop(permit);
                    let result = tokio::select! {
                        answer = service.call(&node) => Some(answer),
                        () = wait_until_unserved(&node, service, stopping) => None,
                    };
                    EndedCall { result, latency: due.elapsed() }
                });
            }
        }
    }

    /// Waits for the calls in flight.
    async fn finish(mut self) -> Summary {
        let stopped = Instant::now();
        self.stopping.send_replace(true);
        while !self.calls.is_empty() {
            self.wait_for_one().await;
        }
        Summary { outcomes: self.outcomes, timing: self.schedule.finish(stopped) }
    }

    async fn wait_for_one(&mut self) {
        if let Some(call) = self.calls.join_next().await {
            self.record(call);
        }
    }

    fn record(&mut self, call: Result<EndedCall, JoinError>) {
        if let Ok(call) = &call {
            self.schedule.record(call.latency);
        }
        self.outcomes.count(call.map(|call| call.result));
    }

    fn log_miss(&mut self) {
        if self.miss_logged.is_none_or(|last| last.elapsed() >= LOG_INTERVAL) {
            self.miss_logged = Some(Instant::now());
            tracing::warn!(
                target: "qmesh::cli",
                "the rate is missed, because the services or this host cannot keep up; this is logged once a \
                 minute"
            );
        }
    }
}

/// Sleeps until `due`, without the error of tokio's timer, which would count as latency.
async fn sleep_precisely_until(due: Instant) {
    if due > Instant::now() + TIMER_ERROR_MAX {
        sleep_until(due - TIMER_ERROR_MAX).await;
    }
    if due > Instant::now() {
        // Ignore the error: it occurs only when the runtime shuts down.
        drop(spawn_blocking(move || std::thread::sleep(due - Instant::now())).await);
    }
    // A generator that is behind its schedule must still notice signals.
    tokio::task::coop::consume_budget().await;
}

/// Resolves once the load generator is stopping and no node serves the service. The caller then cancels its
/// call, which would otherwise wait until it times out.
async fn wait_until_unserved(node: &Node, service: Stock, mut stopping: watch::Receiver<bool>) {
    // Ignore the error: it occurs only when the load generator is dropped, which drops this call too.
    drop(stopping.wait_for(|is_stopping| *is_stopping).await);
    let is_served =
        || node.services().iter().any(|known| known.name == service.name() && !known.nodes.is_empty());
    while is_served() {
        sleep(CHECK_INTERVAL).await;
    }
}

// === impl OutcomeCounts ===

impl OutcomeCounts {
    fn count(&mut self, call: Result<Option<Result<(), Failure>>, JoinError>) {
        let failure = match call {
            Ok(Some(Ok(()))) => {
                self.answered += 1;
                return;
            }
            Ok(Some(Err(failure))) => {
                let kind = format!("{:?}: {:?}", failure.outcome(), failure.reason());
                self.log(&kind, &failure);
                kind
            }
            Ok(None) => "cancelled at shutdown, since no node served the service".to_owned(),
            Err(panic) => panic.to_string(),
        };
        self.failed += 1;
        *self.failures.entry(failure).or_default() += 1;
    }

    /// Logs a failure, unless the same kind was logged recently.
    fn log(&mut self, kind: &str, failure: &Failure) {
        let now = Instant::now();
        if self.logged.get(kind).is_none_or(|last| now.duration_since(*last) >= LOG_INTERVAL) {
            self.logged.insert(kind.to_owned(), now);
            tracing::warn!(target: "qmesh::cli", %failure, "a call failed; failures of this kind are logged once a minute");
        }
    }
}

// === impl Summary ===

impl Summary {
    fn print(&self, output: OutputFormat) -> anyhow::Result<()> {
        if output == OutputFormat::Json {
            return Ok(output::json(self)?);
        }
        let OutcomeCounts { answered, failed, failures, .. } = &self.outcomes;
        output::line(format!("{answered} calls were answered, {failed} failed"))?;
        for (failure, count) in failures {
            output::line(format!("  {count} {}", describe_failure(failure)))?;
        }
        for line in self.timing.lines() {
            output::line(line)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_may_be_below_one() {
        for (rate, ms) in [("0.5", 2000), ("10", 100), ("100000", 0)] {
            assert_eq!(parse_rate(rate).unwrap().as_millis(), ms, "{rate}");
        }
        for wrong in ["0", "-1", "100001", "NaN", "1e-9", "many"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn rates_and_failures_are_described_in_words() {
        for (rate, expected) in
            [("0.5", "0.5 calls"), ("1", "1 call"), ("3", "3 calls"), ("100000", "100000 calls")]
        {
            assert_eq!(describe_rate(parse_rate(rate).unwrap()), format!("{expected} per second"));
        }
        assert_eq!(describe_failure("NotSent: NoEndpoint"), "not sent: no endpoint");
        assert_eq!(describe_failure("task 5 panicked: it broke"), "task 5 panicked: it broke");
    }

    #[test]
    fn failures_are_counted_by_outcome() {
        let json = serde_json::json!({
            "outcome": "NotExecuted", "reason": "Overloaded", "detail": "full", "service": "a.B", "method": "c",
            "endpoint": null
        });
        let failure: Failure = serde_json::from_value(json).unwrap();
        let mut outcomes = OutcomeCounts::default();
        for call in [Ok(()), Err(failure.clone()), Err(failure)] {
            outcomes.count(Ok(Some(call)));
        }
        let failures = BTreeMap::from([("NotExecuted: Overloaded".to_owned(), 2)]);
        assert_eq!((outcomes.answered, outcomes.failed, outcomes.failures), (1, 2, failures));
        assert_eq!(outcomes.logged.len(), 1, "each kind is logged once");
    }
}
