//! `qmesh forward`: forwards local ports to tunnels.

use std::process::ExitCode;

use clap::ValueEnum;
use qmesh::{__cli::args::NodeArgs, Address, Node};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_services::tunnel::{Forwarder, Forwarding, Protocol};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, bold},
};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::{
    hosted_node::{HostedNode, NodeSpec},
    parse::plain,
    process::Process,
};

/// Arguments of `qmesh forward`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Anyone who can reach the port uses the server with this node's identity.")]
pub(crate) struct Args {
    /// The name that `qmesh expose` gave to the server.
    #[arg(value_name = "NAME", required_unless_present = "socks")]
    tunnel: Option<String>,
    /// Where to listen: a local port (0 picks a free one), tcp://IP:PORT or unix:///PATH.
    #[arg(long, value_name = "PORT", default_value = "0", value_parser = plain::parse)]
    port: Address,
    /// The clients' protocol. With postgres, a cancel request (Ctrl-C) reaches the server that runs the
    /// query, even if several servers share the name.
    #[arg(long, value_enum, ignore_case = true, requires = "tunnel")]
    protocol: Option<ClientProtocol>,
    /// Open a SOCKS 5 proxy, through which the server `db` is reachable as `db.mesh`.
    #[arg(long, value_name = "PORT", value_parser = plain::parse)]
    socks: Option<Address>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// Protocols that need special handling.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ClientProtocol {
    /// PostgreSQL.
    Postgres,
}

/// The output for an open port.
#[derive(Debug, Serialize)]
struct PortReport<'a> {
    /// `None` for a SOCKS port, where clients choose the tunnel.
    tunnel: Option<&'a str>,
    address: String,
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The node does not start, or a port cannot be opened.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let Args { tunnel, port, protocol, socks, node, gateway } = args;
    let spec = NodeSpec { name: "forward", services: &[], gateway: &gateway };
    let mut node = Box::pin(HostedNode::start(node, process, spec, output, |node| node)).await?;
    let protocol = protocol.map_or(Protocol::Any, |ClientProtocol::Postgres| Protocol::Postgres);
    let mut requested = Vec::new();
    if let Some(tunnel) = &tunnel {
        requested.push((Some(tunnel.as_str()), Forwarding::to(tunnel).protocol(protocol), port));
    }
    if let Some(port) = socks {
        requested.push((None, Forwarding::socks(), port));
    }
    let mut ports = Vec::new();
    for (tunnel, forwarding, port) in requested {
        let opened = open(&node.node, forwarding, &port).await;
        if opened.is_err() {
            // Shut down gracefully, or peers would report the node as dead.
            node.node.shutdown().await;
        }
        ports.push((tunnel, opened?));
    }
    node.announce()?;
    for (tunnel, forwarder) in &ports {
        announce(forwarder, *tunnel, output)?;
    }
    node.wait_for_signal().await?;
    let closing: JoinSet<()> = ports.into_iter().map(|(_, forwarder)| forwarder.close()).collect();
    Ok(node.shut_down_after(async { drop(closing.join_all().await) }).await)
}

async fn open(node: &Node, forwarding: Forwarding, port: &Address) -> Result<Forwarder, Problem> {
    forwarding.listen(node, port).await.map_err(|error| {
        Problem::usage(format!("{port} cannot be opened: {error}"))
            .hint("choose another port; 0 picks a free one")
    })
}

fn announce(forwarder: &Forwarder, tunnel: Option<&str>, output: OutputFormat) -> anyhow::Result<()> {
    let address = forwarder.address();
    match (output, tunnel) {
        (OutputFormat::Json, _) => output::json(&PortReport { tunnel, address: address.to_string() })?,
        (OutputFormat::Table, Some(tunnel)) => {
            output::line(format!("\n{} is at {}", bold(tunnel), bold(&address.to_string())))?;
        }
        (OutputFormat::Table, None) => {
            output::line(format!(
                "\nthe proxy for hosts such as db.mesh is at {}",
                bold(&address.to_string())
            ))?;
        }
    }
    Ok(())
}
