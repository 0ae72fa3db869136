//! `qmesh health`: reports whether a node is ready or alive, for probes.

use std::{process::ExitCode, time::Duration};

use qmesh::{
    __cli::own_delay::retry_after_stalls,
    diagnostics::{About, ActorInfo, ControlClient, ControlError, NodeInfo},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
};
use serde_json::json;

use crate::{connect::Target, health};

/// Arguments of `qmesh health`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Check liveness instead of readiness: fail only if a restart is needed, because the node does not
    /// respond or a service has failed permanently.
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    target: Target,
}

/// What a node reports about itself.
struct Reports {
    name: String,
    nodes: Vec<NodeInfo>,
    tree: Vec<ActorInfo>,
    about: About,
}

/// Checks that a node and its services are ready, and that other nodes accept it.
///
/// # Errors
/// The node is not ready, or does not respond.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let Reports { name, nodes, tree, about } = ask_despite_delays(&args.target).await?;
    let own_node = nodes.iter().find(|node| node.name == name);
    let state = own_node.map_or("gone", |node| node.state.as_str());
    // `about` is the node's report on itself. Its `given_up` lists the services that have failed permanently.
    let (expected, reasons): (_, Vec<_>) = if args.live {
        (
            "alive",
            about
                .given_up
                .iter()
                .map(|(service, why)| format!("{service} has failed permanently: {why}"))
                .collect(),
        )
    } else {
        // A node is shut out if it has no sessions because its handshakes are rejected.
        let shut_out = about.reason_shut_out().map(|why| format!("the node is shut out: {why}"));
        (
            "ready",
            health::reasons_not_ready(state, &tree)
                .into_iter()
                .chain(shut_out)
                .chain(about.lockout.iter().map(|it| format!("{}: {}", it.what, it.advice)))
                .chain(about.store_problems())
                .collect(),
        )
    };
    if !reasons.is_empty() {
        let facts = json!({ "node": name, "state": state, "complaints": reasons });
        let problem =
            Problem::new(Exit::Failed, format!("{name} is not {expected}")).hint(reasons.join("\n"));
        return Err(problem.facts(facts).into());
    }
    match output {
        OutputFormat::Json => output::json(&json!({ "node": name, "state": state }))?,
        OutputFormat::Table => output::line(format!("{name} is {expected}"))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Connects again if the session ended while this command could not run. A failed liveness probe
/// restarts the node.
async fn ask_despite_delays(target: &Target) -> anyhow::Result<Reports> {
    let has_lost_session =
        |reports: &anyhow::Result<Reports>| reports.as_ref().is_err_and(anyhow::Error::is::<ControlError>);
    // The dial and the queries have time limits of their own.
    let waited = retry_after_stalls(Duration::MAX, || Box::pin(ask(target)), has_lost_session).await;
    waited.output.expect("there is no time limit")
}

async fn ask(target: &Target) -> anyhow::Result<Reports> {
    let mut client = target.connect().await?;
    let reports = read_reports(&mut client).await;
    client.close().await;
    Ok(reports?)
}

async fn read_reports(client: &mut ControlClient) -> Result<Reports, ControlError> {
    let (nodes, tree, about) = (client.nodes().await?, client.tree().await?, client.about().await?);
    Ok(Reports { name: client.node().to_owned(), nodes, tree, about })
}
