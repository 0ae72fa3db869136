//! `qmesh health`: reports whether a node is ready or alive, for probes.

use std::process::ExitCode;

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

/// Checks that a node and its services are ready, and that other nodes accept it.
///
/// # Errors
/// The node is not ready, or does not respond.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let (nodes, tree, about) = (client.nodes().await, client.tree().await, client.about().await);
    let name = client.node().to_owned();
    client.close().await;
    let (nodes, tree, about) = (nodes?, tree?, about?);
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
        ("ready", health::reasons_not_ready(state, &tree).into_iter().chain(shut_out).collect())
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
