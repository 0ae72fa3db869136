//! `qmesh serve`: runs a node that serves built-in services.

use std::{collections::BTreeSet, process::ExitCode};

use qmesh::__cli::{args::NodeArgs, rules::read};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_services::Stock;
use qmesh_terminal::{exit::Problem, output::OutputFormat};

use crate::{
    hosted_node::{HostedNode, InstanceArgs, NodeSpec},
    hosting,
    parse::stock,
    process::Process,
    rules,
};

/// Arguments of `qmesh serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = rules::HELP)]
pub(crate) struct Args {
    /// The services to serve: clock.Clock, echo.Echo.
    #[arg(required = true, value_name = "SERVICE", value_parser = stock::parse, value_delimiter = ',')]
    services: Vec<Stock>,
    /// Check whether the rules allow a call, without starting a node, for example client/ops echo.Echo/say.
    #[arg(long, num_args = 2, value_names = ["CALLER", "SERVICE/METHOD"])]
    check: Vec<String>,
    #[command(flatten)]
    instance: InstanceArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

impl Args {
    /// Names the services, regardless of their order.
    pub(crate) fn program_name(&self) -> String {
        let names: BTreeSet<_> = self.services.iter().map(|stock| stock.name()).collect();
        Vec::from_iter(names).join("+")
    }
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The node does not start.
pub(crate) async fn run(mut args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    if let [caller, call] = &args.check[..] {
        let file =
            args.node.authorize.as_deref().ok_or_else(|| {
                Problem::usage("--check needs rules").hint("name their file: --authorize FILE")
            })?;
        return rules::check(&read(file)?, caller, call, output);
    }
    // Each `Stock` is one of the built-in services.
    args.services.sort_unstable();
    args.services.dedup();
    let services: Vec<_> = args.services.iter().map(|stock| stock.name()).collect();
    let spec =
        NodeSpec { name: &default_node_name(&args.services), services: &services, gateway: &args.gateway };
    let serve = |node| hosting::serve(&args.services, args.instance.apply(node));
    Box::pin(HostedNode::start(args.node, process, spec, output, serve)).await?.run().await
}

/// Derives a node name from the first service, such as `echo` from `echo.Echo`. If that name is in use, the
/// node later starts as `echo-2`. A restarted node gets the same name, and so keeps its id.
fn default_node_name(services: &[Stock]) -> String {
    let service = services.first().map_or("node", |stock| stock.name());
    service.rsplit('.').next().unwrap_or(service).to_lowercase()
}
