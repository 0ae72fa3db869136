//! `qmesh canary status`: shows the rollouts, or waits for their end.

use std::{process::ExitCode, time::Duration};

use qmesh::{
    HumanDuration,
    policy::{CanaryState, CanaryStatus, ExcludedVersion},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, notice},
};
use tokio::time::{Instant, sleep};

use crate::{
    commands::policy::status::{print_canary, state_name},
    connect::operator::OperatorArgs,
    parse::{durations, names},
};

/// Interval between the queries of `qmesh canary status --wait`.
const CANARY_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(super) struct StatusArgs {
    /// Only the canary of this service.
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// Wait for the end. Exits with code 0 once all canaries are promoted, and with 8 once one is aborted.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, with exit code 9. The rollout goes on (default: no limit).
    #[arg(long, requires = "wait", value_parser = durations::parse_seconds, value_name = "DURATION")]
    timeout: Option<Duration>,
    #[command(flatten)]
    target: OperatorArgs,
}

/// Shows the canaries.
///
/// # Errors
/// No node responds, or the awaited canaries were not all promoted.
pub(super) async fn run(args: &StatusArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let (canaries, excluded) = follow(args, output).await?;
    if output == OutputFormat::Json {
        output::json(&canaries)?;
    } else if canaries.is_empty() {
        output::line("the policy has no canary")?;
    } else {
        canaries.iter().try_for_each(print_canary)?;
    }
    let is_shown = |it: &ExcludedVersion| {
        canaries.iter().any(|canary| (&canary.service, &canary.version) == (&it.service, &it.version))
    };
    for excluded in excluded
        .iter()
        .filter(|it| output == OutputFormat::Table && !it.instances.is_empty() && !is_shown(it))
    {
        output::prose(excluded.to_string())?;
    }
    let unpromoted = canaries.iter().filter(|it| args.wait && it.state != CanaryState::Promoted);
    let Some(CanaryStatus { service, version, state, .. }) = unpromoted.max_by_key(|it| it.state) else {
        return Ok(ExitCode::SUCCESS);
    };
    let what = format!("the canary {version} of {service}");
    let problem = if *state == CanaryState::Aborted {
        Problem::new(Exit::Aborted, format!("{what} was aborted, and gets no calls"))
            .hint("stop its instances, and start a canary of the next version")
    } else {
        let waited = HumanDuration(args.timeout.unwrap_or_default());
        Problem::new(Exit::InProgress, format!("{what} is still {state} after {waited}"))
    };
    Err(problem.into())
}

/// Returns the selected canaries, and the excluded versions: at once, or with `--wait` when there is nothing left to wait for.
async fn follow(
    args: &StatusArgs,
    output: OutputFormat,
) -> anyhow::Result<(Vec<CanaryStatus>, Vec<ExcludedVersion>)> {
    let (mut node, started) = (args.target.connect().await?, Instant::now());
    let mut previous: Vec<CanaryStatus> = Vec::new();
    loop {
        let (mut canaries, excluded) = match node.policy_status().await {
            Ok(status) => (status.canaries, status.excluded),
            Err(lost) if !previous.is_empty() => {
                sleep(CANARY_POLL_INTERVAL).await;
                node = args.target.reconnect(lost, output).await?;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        let is_same = |one: &CanaryStatus, other: &CanaryStatus| {
            (&one.service, &one.version) == (&other.service, &other.version)
        };
        if let Some(gone) = previous.iter().find(|it| !canaries.iter().any(|now| is_same(it, now))) {
            let what = format!("the canary {} of {} was removed from the policy", gone.version, gone.service);
            return Err(Problem::new(Exit::Failed, what).into());
        }
        if args.wait && canaries.is_empty() {
            return Err(Problem::new(Exit::Failed, "the policy has no canary to wait for").into());
        }
        if let Some(typed) = &args.service {
            let services = canaries.iter().map(|canary| canary.service.clone()).collect();
            let service = names::resolve("canary service", typed, &services)?;
            canaries.retain(|canary| canary.service == service);
        }
        let has_ended = canaries.iter().any(|it| it.state == CanaryState::Aborted)
            || canaries.iter().all(|it| it.state == CanaryState::Promoted);
        if !args.wait || has_ended || args.timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            node.close().await;
            return Ok((canaries, excluded));
        }
        for canary in canaries.iter().filter(|now| !previous.iter().any(|it| headline(it) == headline(now))) {
            notice(&format!("{}: {}", headline(canary), canary.why), output);
        }
        previous = canaries;
        sleep(CANARY_POLL_INTERVAL).await;
    }
}

fn headline(status: &CanaryStatus) -> String {
    format!("{} {} is {} at {}%", status.service, status.version, state_name(status), status.percent)
}
