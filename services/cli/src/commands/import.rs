//! `qmesh import`: publishes a gRPC service or a qtalk program as a mesh service.

mod qtalk;

use std::{ffi::OsString, fs, path::PathBuf, process::ExitCode, str::FromStr, time::Duration};

use anyhow::Context as _;
use qmesh::__cli::args::NodeArgs;
use qmesh_gateway::{
    __cli::GatewayArgs,
    import::{Import, Target},
    qtalk::publish::PeerMethod,
};
use qmesh_qtalk::Address;

use self::qtalk::QtalkProgram;
use crate::{
    exit::Problem,
    hosted_node::{HostedNode, NodeSpec},
    output::OutputFormat,
    parse::durations,
    peer::PeerFormat,
    process::Process,
};

/// Arguments of `qmesh import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh import grpc://localhost:50051/orders.v1.Orders
  qmesh import tcp://127.0.0.1:7000 --as text.Tools --method 'svc.Upper(text)'
  qmesh import --as text.Tools --method svc.Upper -- ./tools

A gRPC server needs reflection. `qmesh services NAME` then shows the methods. A qtalk program is dialled or started again \
when its session ends.")]
pub(crate) struct Args {
    /// The service: grpcs://HOST:PORT/orders.v1.Orders, or grpc:// without TLS on localhost. Or
    /// the address of a qtalk program: tcp://, unix://, ws://, tls://, wss:// or quic://.
    #[arg(value_name = "URL", required_unless_present = "command", conflicts_with = "command")]
    source: Option<Source>,
    /// A qtalk program to run over standard input and output, with its arguments.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// A function of the qtalk program, such as svc.Upper or 'add=svc.Sum(a,b):idempotent'. Repeat
    /// it for each function. Streams are :download, :upload and :both.
    #[arg(long = "method", value_name = "METHOD")]
    methods: Vec<PeerMethod>,
    #[command(flatten)]
    peer_format: PeerFormat,
    /// The service's name in the mesh [default: its name at the gRPC server].
    #[arg(long = "as", value_name = "NAME")]
    service: Option<String>,
    /// CA certificate (PEM) for verifying the server [default: the public CAs].
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// A file with a bearer token for the server. For gRPC, it is reloaded at each health check.
    #[arg(long, value_name = "FILE")]
    server_token: Option<PathBuf>,
    /// Interval between health checks of a gRPC server [default: 10s].
    #[arg(long, value_name = "TIME", value_parser = durations::parse_nonzero_seconds)]
    check_every: Option<Duration>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// The server that a URL refers to.
#[derive(Clone, Debug)]
enum Source {
    Grpc(Target),
    Qtalk(Address),
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The server does not describe the service, or the node does not start.
pub(crate) async fn run(mut args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let program = match args.source.take() {
        Some(Source::Grpc(target)) => return Box::pin(run_grpc(target, args, process, output)).await,
        Some(Source::Qtalk(address)) => QtalkProgram::Listening(address),
        None => QtalkProgram::Child(args.command.remove(0), std::mem::take(&mut args.command)),
    };
    Box::pin(qtalk::run(program, args, process, output)).await
}

async fn run_grpc(
    target: Target,
    args: Args,
    process: Process,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let Args { service, methods, peer_format, server_ca, server_token, check_every, node, gateway, .. } =
        args;
    if !methods.is_empty() || peer_format.is_given() {
        return Err(Problem::usage(
            "--method, --codec and --dialect apply only to a qtalk program, not to gRPC",
        )
        .into());
    }
    let name = service.unwrap_or_else(|| target.service().to_owned());
    let mut import = Import::of(target.clone());
    if let Some(period) = check_every {
        import = import.check_every(period);
    }
    if let Some(path) = server_ca {
        let pem = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        import = import.authorities(pem);
    }
    if let Some(path) = server_token {
        import = import.token_file(path);
    }
    let server = import.server(&name).await.with_context(|| format!("cannot import {target}"))?;
    let spec = NodeSpec { name: "import", services: &[name.as_str()], gateway: &gateway };
    Box::pin(HostedNode::start(node, process, spec, output, |node| node.serve(server))).await?.run().await
}

// === impl Source ===

impl FromStr for Source {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let scheme = text.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        Ok(match scheme.as_deref() {
            Some("tcp" | "tls" | "unix" | "ws" | "wss" | "quic") => Self::Qtalk(text.parse()?),
            _ => Self::Grpc(text.parse()?),
        })
    }
}
