//! `qmesh expose`: exposes a TCP or Unix socket server to the mesh under a name.

use std::{process::ExitCode, time::Duration};

use clap::ValueEnum;
use qmesh::{__cli::args::NodeArgs, Address};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_services::tunnel::{DRAIN_MAX, Exposure};
use qmesh_terminal::output::OutputFormat;

use crate::{
    hosted_node::{HostedNode, InstanceArgs, NodeSpec},
    parse::{durations, plain},
    process::Process,
};

/// Arguments of `qmesh expose`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "On another host, `qmesh forward NAME --port PORT` forwards a local port to the server."
)]
pub(crate) struct Args {
    /// The server's address: a local port, tcp://HOST:PORT or unix:///PATH.
    #[arg(value_name = "ADDRESS", value_parser = plain::parse)]
    server: Address,
    /// The server's name in the mesh, for example db. Several nodes may expose servers under the same name.
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) tunnel: String,
    /// Send a PROXY protocol header that identifies the caller on each connection. The server must expect it.
    #[arg(long, value_name = "VERSION", value_enum, ignore_case = true)]
    proxy_protocol: Option<ProxyProtocol>,
    /// Interval between health checks of the server while there are no new connections.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = durations::parse_nonzero_seconds)]
    check_every: Duration,
    #[command(flatten)]
    instance: InstanceArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// The supported PROXY protocol versions.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ProxyProtocol {
    /// Version 2.
    V2,
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The node does not start.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let Args { server, tunnel, proxy_protocol, check_every, instance, node, gateway } = args;
    let exposure = Exposure::of(server).proxy_header(proxy_protocol.is_some()).check_every(check_every);
    let spec = NodeSpec { name: &tunnel, services: &[tunnel.as_str()], gateway: &gateway };
    let serve = |node: qmesh::NodeBuilder| {
        instance
            .apply(node)
            .configure(|config| config.drain_timeout = DRAIN_MAX)
            .serve(exposure.server(&tunnel))
    };
    Box::pin(HostedNode::start(node, process, spec, output, serve)).await?.run().await
}
