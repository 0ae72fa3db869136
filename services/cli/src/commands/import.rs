//! `qmesh import`: publishes the services of a gRPC server, or a qtalk program, in the mesh.

mod grpc;
mod qtalk;

use std::{ffi::OsString, path::PathBuf, process::ExitCode, str::FromStr, time::Duration};

use qmesh::__cli::args::NodeArgs;
use qmesh_gateway::{__cli::GatewayArgs, import::Target, qtalk::publish::PeerMethod};
use qmesh_qtalk::Address;
use qmesh_terminal::output::OutputFormat;

use self::{grpc::GrpcArgs, qtalk::QtalkProgram};
use crate::{hosted_node::InstanceArgs, parse::durations, peer::PeerFormat, process::Process};

/// Arguments of `qmesh import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh import grpc://localhost:50051
  qmesh import grpc://localhost:50051/orders.v1.Orders --proto orders.proto
  qmesh import tcp://127.0.0.1:7000 --as text.Tools --method 'svc.Upper(text)'
  qmesh import --as text.Tools --method svc.Upper -- ./tools

A gRPC server needs reflection, --proto or --descriptor-set. The command waits until the server is up. \
`qmesh services NAME` then shows the methods. A qtalk program is dialled or started again when its \
session ends.")]
pub(crate) struct Args {
    /// A gRPC server, grpcs://HOST:PORT, or one of its services, grpcs://HOST:PORT/orders.v1.Orders.
    /// Use grpc:// without TLS on localhost. Or the address of a qtalk program: tcp://, unix://,
    /// ws://, tls://, wss:// or quic://.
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
    grpc: GrpcArgs,
    #[command(flatten)]
    instance: InstanceArgs,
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
        Some(Source::Grpc(target)) => return Box::pin(grpc::run(target, args, process, output)).await,
        Some(Source::Qtalk(address)) => QtalkProgram::Listening(address),
        None => QtalkProgram::Child(args.command.remove(0), std::mem::take(&mut args.command)),
    };
    Box::pin(qtalk::run(program, args, process, output)).await
}

// === impl Args ===

impl Args {
    /// Names the imported services, or else their server.
    pub(crate) fn program_name(&self) -> String {
        match (&self.service, &self.source) {
            (Some(name), _) => name.clone(),
            (None, Some(Source::Grpc(target))) => self.grpc.program_name(target),
            (None, _) => "qmesh-import".to_owned(),
        }
    }
}

// === impl Source ===

impl FromStr for Source {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let scheme = text.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        Ok(match scheme.as_deref() {
            Some("tcp" | "tls" | "unix" | "ws" | "wss" | "quic") => Self::Qtalk(text.parse()?),
            _ => Self::Grpc(Target::of_server(text)?),
        })
    }
}
