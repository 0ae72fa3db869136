//! `qmesh import`: makes a service of a gRPC server an endpoint of the mesh.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context as _;
use qmesh::__cli::args::NodeArgs;
use qmesh_gateway::{
    __cli::GatewayArgs,
    import::{Import, Target},
};

use crate::{
    Process,
    hosted_node::{HostedNode, Offer},
    output::OutputFormat,
    parse::durations,
};

/// Which service to import.
#[derive(Debug, clap::Args)]
#[command(after_help = "The server needs reflection. `qmesh services NAME` then shows the methods.")]
pub(crate) struct Args {
    /// The service: grpcs://HOST:PORT/orders.v1.Orders, or grpc:// without TLS on localhost.
    #[arg(value_name = "URL")]
    target: Target,
    /// The service's name in the mesh [default: its name at the server].
    #[arg(long = "as", value_name = "NAME")]
    service: Option<String>,
    /// The certificate of the authority that vouches for the server, as PEM [default: the public
    /// authorities].
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// A file with a bearer token for the server. It is read again at each check.
    #[arg(long, value_name = "FILE")]
    server_token: Option<PathBuf>,
    /// How often to check whether the server answers.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = durations::parse_nonzero_seconds)]
    check_every: Duration,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// Runs the node until a signal comes.
///
/// # Errors
/// The server does not describe the service, or the node does not start.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let Args { target, service, server_ca, server_token, check_every, node, gateway } = args;
    let name = service.unwrap_or_else(|| target.service().to_owned());
    let mut import = Import::of(target.clone()).check_every(check_every);
    if let Some(path) = server_ca {
        let pem = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        import = import.authorities(pem);
    }
    if let Some(path) = server_token {
        import = import.token_file(path);
    }
    let server = import.server(&name).await.with_context(|| format!("cannot import {target}"))?;
    let offer = Offer { name: "import", services: &[name.as_str()], gateway: &gateway };
    Box::pin(HostedNode::start(node, process, offer, output, |node| node.serve(server))).await?.run().await
}
