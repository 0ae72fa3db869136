//! `qmesh expose`: exposes an HTTP, TCP or Unix socket server to the mesh under a name.

mod http;
mod supervisor;

use std::{ffi::OsString, process::ExitCode, time::Duration};

use clap::ValueEnum;
use qmesh::{__cli::args::NodeArgs, Address, NodeBuilder};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_http::ServerUrl;
use qmesh_services::tunnel::{self, DRAIN_MAX};
use qmesh_terminal::{exit::Problem, output::OutputFormat};

use self::{http::HttpArgs, supervisor::Supervisor};
use crate::{
    hosted_node::{AccessLogArgs, DrainArgs, HTTP_DRAIN_MAX, HostedNode, InstanceArgs, NodeSpec},
    parse::{
        durations,
        plain::{self, Server},
    },
    process::Process,
    signals::{INTERRUPTED, Signals},
};

/// The default interval of the health checks of a server that this command starts.
const SUPERVISED_CHECK_EVERY: Duration = Duration::from_secs(1);

/// Arguments of `qmesh expose`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh expose http://127.0.0.1:8000 --as orders --health /healthz
  qmesh expose http://127.0.0.1:3000 --as shop -- npm start
  qmesh expose http+unix:///run/app.sock --as app --sticky cookie
  qmesh expose tcp://127.0.0.1:5432 --as db

With a URL of HTTP, each request is one call, which the mesh balances, retries and measures. Any other address \
makes a tunnel, which carries whole connections.

On another host, `qmesh forward NAME --port PORT` forwards a local port to the server.")]
pub(crate) struct Args {
    /// The server's address: http://HOST:PORT, https://HOST:PORT or http+unix:///PATH; for HTTP/2, h2c://, h2:// or
    /// h2c+unix://. For a tunnel: a local port, tcp://HOST:PORT or unix:///PATH.
    #[arg(value_name = "ADDRESS", value_parser = plain::parse_server, required_unless_present = "command")]
    server: Option<Server>,
    /// Start the server with this command, restart it when it exits, and stop it after the drain. It gets the
    /// variable PORT, and must stay in the foreground. Its output goes to standard error.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// The server's name in the mesh, for example db. Several nodes may expose servers under the same name.
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) service: String,
    /// For a tunnel: send a PROXY protocol header that identifies the caller on each connection. The server must
    /// expect it.
    #[arg(long, value_name = "VERSION", value_enum, ignore_case = true)]
    proxy_protocol: Option<ProxyProtocol>,
    /// Interval between health checks of the server [default: 1s with --health or a command, else 10s].
    #[arg(long, value_name = "TIME", value_parser = durations::parse_nonzero_seconds)]
    check_every: Option<Duration>,
    #[command(flatten)]
    log: AccessLogArgs,
    #[command(flatten)]
    drain: DrainArgs,
    #[command(flatten)]
    instance: InstanceArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
    #[command(flatten)]
    http: HttpArgs,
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
    let mut supervisor = Supervisor::of(&args.command, server.clone());
    let (serve, default_drain) = match &server {
        Server::Http(url) => match Box::pin(args.http(url.clone(), supervisor.as_mut())).await? {
            Some(serve) => (serve, HTTP_DRAIN_MAX),
            None => return Ok(ExitCode::from(INTERRUPTED)),
        },
        Server::Tunnel(address) => (args.tunnel(address.clone())?, DRAIN_MAX),
    };
    if let Some(supervisor) = &supervisor {
        supervisor.check_address().await?;
    }
    let Args { service, log, drain, instance, node, gateway, .. } = args;
    let spec = NodeSpec { name: &service, services: &[service.as_str()], gateway: &gateway };
    let drain_timeout = drain.drain_timeout.unwrap_or(default_drain);
    let serve = |node| serve(instance.apply(node).configure(|config| config.drain_timeout = drain_timeout));
    let node = Box::pin(HostedNode::start(node, process, spec, output, serve)).await?;
    log.open(&node.node).await?;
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

    /// Starts the server early if the routes come from it. Returns `None` if a signal ends the wait for them.
    async fn http(
        &self,
        url: ServerUrl,
        supervisor: Option<&mut Supervisor>,
    ) -> anyhow::Result<Option<Serve>> {
        if self.proxy_protocol.is_some() {
            return Err(Problem::usage("--proxy-protocol applies only to a tunnel")
                .hint("an HTTP server finds the caller in the header qmesh-caller")
                .into());
        }
        let exposure = self.http.exposure(url, self.check_every())?;
        let mut profile = self.http.profile()?;
        if let Some(path) = self.http.served_document() {
            let mut signals = Signals::listen()?;
            let fetching = http::fetch(&exposure, path);
            let fetching = async {
                match supervisor {
                    Some(supervisor) => supervisor.start_for(fetching).await?,
                    None => fetching.await,
                }
            };
            let document = tokio::select! {
                biased;
                _ = signals.next() => return Ok(None),
                document = fetching => document?,
            };
            profile = self.http.with_document(profile, &document)?;
        }
        let server = exposure.profile(profile).server(&self.service).map_err(http::problem)?;
        Ok(Some(Box::new(|node| node.serve(server))))
    }

    fn tunnel(&self, address: Address) -> Result<Serve, Problem> {
        if let Some(flag) =
            self.http.first_given().or_else(|| self.log.access_log.as_ref().map(|_| "--access-log"))
        {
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
