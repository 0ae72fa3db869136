//! `qmesh gateway`: runs a dedicated gateway node.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::ExitCode,
};

use qmesh::__cli::args::NodeArgs;
use qmesh_gateway::__cli::{GatewayArgs, parse_address};
use qmesh_terminal::output::OutputFormat;

use crate::{
    hosted_node::{AccessLogArgs, HostedNode, NodeSpec},
    process::Process,
};

/// The port on 127.0.0.1, unless an address is given.
const PORT: u16 = 8080;

const HELP: &str = "\
For example, start a gateway with token authentication, and call it:

  qmesh gateway 8080 --tokens tokens --gateway-allow 'echo.Echo/*'
  curl localhost:8080/echo.Echo/Say --json '{\"text\":\"hi\"}' --oauth2-bearer TOKEN";

/// Arguments of `qmesh gateway`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// Where to listen: PORT on 127.0.0.1, or IP:PORT (default: 8080, unless a flag names a port).
    #[arg(value_name = "ADDRESS", value_parser = parse_address)]
    address: Option<SocketAddr>,
    #[command(flatten)]
    log: AccessLogArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
    #[command(flatten)]
    #[command(next_help_heading = "Node")]
    pub(crate) node: NodeArgs,
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The node does not start, or its gateway does not open.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let Args { address, log, mut gateway, node } = args;
    gateway.gateway = address.or(gateway.gateway);
    if gateway.addresses().is_empty() {
        gateway.gateway = Some((Ipv4Addr::LOCALHOST, PORT).into());
    }
    let spec = NodeSpec { name: "gateway", services: &[], gateway: &gateway };
    let hosted = Box::pin(HostedNode::start(node, process, spec, output, |node| node)).await?;
    log.open(&hosted.node).await?;
    hosted.run().await
}
