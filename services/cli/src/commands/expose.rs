//! `qmesh expose`: exposes an HTTP, TCP or Unix socket server to the mesh under a name.

mod supervisor;

use std::{ffi::OsString, process::ExitCode, time::Duration};

use clap::ValueEnum;
use qmesh::{__cli::args::NodeArgs, Address, NodeBuilder};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_http::{Exposure, ExposureError, ServerUrl};
use qmesh_services::tunnel::{self, DRAIN_MAX};
use qmesh_terminal::{exit::Problem, output::OutputFormat};

use self::supervisor::Supervisor;
use crate::{
    hosted_node::{DrainArgs, HTTP_DRAIN_MAX, HostedNode, InstanceArgs, NodeSpec},
    parse::{
        durations,
        plain::{self, Server},
    },
    process::Process,
};

/// The default interval of the health checks of a server that this command starts.
const SUPERVISED_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Arguments of `qmesh expose`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh expose http://127.0.0.1:8000 --as orders --health /healthz
  qmesh expose http://127.0.0.1:3000 --as shop -- npm start
  qmesh expose tcp://127.0.0.1:5432 --as db

With http:// or h2c://, each request is one call, which the mesh balances, retries and measures. Any other address \
makes a tunnel, which carries whole connections.

On another host, `qmesh forward NAME --port PORT` forwards a local port to the server.")]
pub(crate) struct Args {
    /// The server's address: http://HOST:PORT, or h2c://HOST:PORT for HTTP/2. For a tunnel: a local port,
    /// tcp://HOST:PORT or unix:///PATH.
    #[arg(value_name = "ADDRESS", value_parser = plain::parse_server, required_unless_present = "command")]
    server: Option<Server>,
    /// Start the server with this command, restart it when it exits, and stop it after the drain. It gets the
    /// variable PORT, and must stay in the foreground. Its output goes to standard error.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// The server's name in the mesh, for example db. Several nodes may expose servers under the same name.
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) service: String,
    /// For HTTP: a path that answers GET with 2xx or 3xx while the server is ready [default: ready while it
    /// accepts connections].
    #[arg(long, value_name = "PATH")]
    health: Option<String>,
    /// For HTTP: allow a server in another container or host, which is reached in plaintext.
    #[arg(long)]
    allow_remote: bool,
    /// For a tunnel: send a PROXY protocol header that identifies the caller on each connection. The server must
    /// expect it.
    #[arg(long, value_name = "VERSION", value_enum, ignore_case = true)]
    proxy_protocol: Option<ProxyProtocol>,
    /// Interval between health checks of the server [default: 1s with --health or a command, else 10s].
    #[arg(long, value_name = "TIME", value_parser = durations::parse_nonzero_seconds)]
    check_every: Option<Duration>,
    #[command(flatten)]
    drain: DrainArgs,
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

/// Adds the exposed service to a node.
type Serve = Box<dyn FnOnce(NodeBuilder) -> NodeBuilder>;

/// Runs the node until a signal arrives.
///
/// # Errors
/// A flag does not fit the server, or the node or the server does not start.
pub(crate) async fn run(mut args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let server = args.take_server()?;
    let (serve, default_drain) = match &server {
        Server::Http(url) => (args.http(url.clone())?, HTTP_DRAIN_MAX),
        Server::Tunnel(address) => (args.tunnel(address.clone())?, DRAIN_MAX),
    };
    let Args { command, service, drain, instance, node, gateway, .. } = args;
    let supervisor = Supervisor::of(&command, server).await?;
    let spec = NodeSpec { name: &service, services: &[service.as_str()], gateway: &gateway };
    let drain_timeout = drain.drain_timeout.unwrap_or(default_drain);
    let serve = |node| serve(instance.apply(node).configure(|config| config.drain_timeout = drain_timeout));
    let node = Box::pin(HostedNode::start(node, process, spec, output, serve)).await?;
    match supervisor {
        Some(supervisor) => Box::pin(supervisor.run(node, service)).await,
        None => node.run().await,
    }
}

// === impl Args ===

impl Args {
    /// The address may also stand alone after `--`, like any positional argument.
    fn take_server(&mut self) -> Result<Server, Problem> {
        let server = self.server.take().or_else(|| match &std::mem::take(&mut self.command)[..] {
            [address] => plain::parse_server(address.to_str()?).ok(),
            _ => None,
        });
        server.ok_or_else(|| {
            Problem::usage("the server's address is missing")
                .hint("write qmesh expose ADDRESS --as NAME -- COMMAND")
        })
    }

    fn http(&self, url: ServerUrl) -> Result<Serve, Problem> {
        if self.proxy_protocol.is_some() {
            return Err(Problem::usage("--proxy-protocol applies only to a tunnel")
                .hint("an HTTP server finds the caller in the header qmesh-caller"));
        }
        let exposure = Exposure::of(url).allow_remote(self.allow_remote);
        let exposure = self.health.iter().fold(exposure, Exposure::health);
        let exposure = self.check_every().into_iter().fold(exposure, Exposure::check_every);
        let server = exposure.server(&self.service).map_err(|error| match error {
            ExposureError::Remote(_) => Problem::usage(error.to_string())
                .hint("run this command on the server's host, or add --allow-remote"),
            _ => Problem::usage(error.to_string()),
        })?;
        Ok(Box::new(|node| node.serve(server)))
    }

    fn tunnel(&self, address: Address) -> Result<Serve, Problem> {
        if self.health.is_some() || self.allow_remote {
            let flag = if self.allow_remote { "--allow-remote" } else { "--health" };
            return Err(Problem::usage(format!("{flag} applies only to HTTP, and {address} makes a tunnel"))
                .hint("write the address as http://HOST:PORT, or remove the flag"));
        }
        let exposure = tunnel::Exposure::of(address).proxy_header(self.proxy_protocol.is_some());
        let exposure = self.check_every().into_iter().fold(exposure, tunnel::Exposure::check_every);
        let server = exposure.server(self.service.clone());
        Ok(Box::new(|node| node.serve(server)))
    }

    fn check_every(&self) -> Option<Duration> {
        self.check_every.or_else(|| (!self.command.is_empty()).then_some(SUPERVISED_CHECK_EVERY))
    }
}
