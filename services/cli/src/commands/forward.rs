//! `qmesh forward`: forwards local ports to HTTP services and tunnels.

mod http;

use std::{io, net::SocketAddr, process::ExitCode};

use clap::ValueEnum;
use futures_util::future::join_all;
use qmesh::{__cli::args::NodeArgs, Address, Node, NodeBuilder, NodeRef};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_http::Proxy;
use qmesh_services::tunnel::{DRAIN_MAX, Forwarder, Forwarding, Protocol};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, bold},
};
use serde::Serialize;

use self::http::HttpPort;
use crate::{
    hosted_node::{AccessLogArgs, DrainArgs, HTTP_DRAIN_MAX, HostedNode, NodeSpec},
    parse::plain,
    process::Process,
};

/// Arguments of `qmesh forward`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh forward orders --port 9000
  qmesh forward --http-proxy 4140
  http_proxy=localhost:4140 curl http://orders.mesh/

Anyone who can reach the port uses the server with this node's identity.")]
pub(crate) struct Args {
    /// The name that `qmesh expose` gave to the server.
    #[arg(value_name = "NAME", required_unless_present_any = ["socks", "http_proxy"])]
    tunnel: Option<String>,
    /// Where to listen: a local port (0 picks a free one), tcp://IP:PORT or unix:///PATH [default: 0].
    #[arg(long, value_name = "PORT", value_parser = plain::parse)]
    port: Option<Address>,
    /// The clients' protocol. With postgres, a cancel request (Ctrl-C) reaches the server that runs the
    /// query, even if several servers share the name [default: http for an HTTP service, else any].
    #[arg(long, value_enum, ignore_case = true, requires = "tunnel")]
    protocol: Option<ClientProtocol>,
    /// Open a SOCKS 5 proxy, through which the server `db` is reachable as `db.mesh`.
    #[arg(long, value_name = "PORT", value_parser = plain::parse)]
    socks: Option<Address>,
    /// Open a proxy for `http_proxy` on loopback, through which the HTTP service `orders` is reachable as
    /// `http://orders.mesh/`.
    #[arg(long, value_name = "PORT", value_parser = plain::parse)]
    http_proxy: Option<Address>,
    /// Let that proxy connect to hosts outside .mesh, so that `http_proxy` and `https_proxy` can be set for everything.
    #[arg(long, requires = "http_proxy")]
    pass_through: bool,
    /// For HTTP: accept this name in the headers Host and Origin, besides loopback and .mesh; '*' accepts all. May
    /// be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allow_host: Vec<String>,
    #[command(flatten)]
    log: AccessLogArgs,
    #[command(flatten)]
    drain: DrainArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// Protocols that need special handling.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ClientProtocol {
    /// PostgreSQL.
    Postgres,
    /// HTTP/1.1 and h2c, even before the service has appeared.
    Http,
}

/// The output for an open port.
#[derive(Debug, Serialize)]
struct PortReport<'a> {
    /// `None` for a proxy, where clients choose the name.
    tunnel: Option<&'a str>,
    address: String,
    /// What the port is, for the text output.
    #[serde(skip)]
    title: String,
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The node does not start, or a port cannot be opened.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    args.check()?;
    let spec = NodeSpec { name: "forward", services: &[], gateway: &args.gateway };
    let drain_timeout = args.drain.drain_timeout;
    let configure = |node: NodeBuilder| {
        node.configure(|config| config.drain_timeout = drain_timeout.unwrap_or(HTTP_DRAIN_MAX))
    };
    let mut hosted = Box::pin(HostedNode::start(args.node.clone(), process, spec, output, configure)).await?;
    let (node, mut ports) = (hosted.node.clone(), Vec::new());
    args.log.open(&node).await?;
    let proxy = args.allow_host.iter().fold(Proxy::new(&node), Proxy::allow_host);
    let reports = args.open(&node, &proxy, &mut ports).await;
    if reports.is_err() {
        // Shut down gracefully, or peers would report the node as dead.
        node.shutdown().await;
    }
    let reports = reports?;
    hosted.announce()?;
    for report in reports {
        match output {
            OutputFormat::Json => output::json(&report)?,
            OutputFormat::Table => {
                output::line(format!("\n{} is at {}", report.title, bold(&report.address)))?
            }
        }
    }
    hosted.wait_for_signal().await?;
    proxy.close();
    Ok(hosted.shut_down_after(close_tunnels(&node, ports, args.drain)).await)
}

/// Resolves when the node may drain, which waits for HTTP requests. By default, tunnels have more time than those,
/// and finish first. With `--drain-timeout`, both share that time.
async fn close_tunnels(node: &Node, ports: Vec<Forwarder>, DrainArgs { drain_timeout }: DrainArgs) {
    let closing =
        join_all(ports.into_iter().map(|port| port.close_within(drain_timeout.unwrap_or(DRAIN_MAX))));
    if drain_timeout.is_none() {
        return drop(closing.await);
    }
    let hold = NodeRef::from(node).hold_drain();
    node.spawn_named("forward/drain", async move {
        closing.await;
        drop(hold);
    });
}

fn cannot_open(port: &Address, error: &io::Error) -> Problem {
    Problem::usage(format!("{port} cannot be opened: {error}"))
        .hint("choose another port; 0 picks a free one")
}

// === impl Args ===

impl Args {
    /// Rejects flags that would have no effect.
    fn check(&self) -> Result<(), Problem> {
        if self.port.is_some() && self.tunnel.is_none() && self.http_proxy.is_some() {
            return Err(Problem::usage("--port needs a NAME").hint("the proxy's port follows --http-proxy"));
        }
        let has_http = self.protocol != Some(ClientProtocol::Postgres)
            || self.socks.is_some()
            || self.http_proxy.is_some();
        if !has_http && !self.allow_host.is_empty() {
            return Err(Problem::usage("--allow-host applies only to HTTP").hint("remove it, or --protocol"));
        }
        if !has_http && self.log.access_log.is_some() {
            return Err(Problem::usage("--access-log applies only to HTTP").hint("remove it, or --protocol"));
        }
        let is_name = |host: &str| !host.is_empty() && !host.contains([':', '/', '*', ' ']);
        let is_host = |host: &str| host == "*" || is_name(host) || host.parse::<std::net::IpAddr>().is_ok();
        match self.allow_host.iter().find(|host| !is_host(host)) {
            Some(host) => Err(Problem::usage(format!("--allow-host cannot match `{host}`"))
                .hint("write a whole name without a scheme or a port, such as shop.example")),
            None => Ok(()),
        }
    }

    /// Opens all ports, and adds those that can carry tunnels to `ports`.
    async fn open(
        &self,
        node: &Node,
        proxy: &Proxy,
        ports: &mut Vec<Forwarder>,
    ) -> Result<Vec<PortReport<'_>>, Problem> {
        let (mut requested, mut reports) = (Vec::new(), Vec::new());
        let any_port = Address::tcp(SocketAddr::from(([127, 0, 0, 1], 0)));
        if let Some(name) = self.tunnel.as_deref() {
            requested.push((Some(name), Forwarding::to(name), self.port.as_ref().unwrap_or(&any_port)));
        }
        requested.extend(self.socks.as_ref().map(|port| (None, Forwarding::socks(), port)));
        for (tunnel, forwarding, port) in requested {
            let opened = match tunnel.and(self.protocol) {
                Some(ClientProtocol::Postgres) => {
                    forwarding.protocol(Protocol::Postgres).listen(node, port).await
                }
                protocol => {
                    let http =
                        HttpPort::start(node, proxy, port, tunnel, protocol == Some(ClientProtocol::Http));
                    forwarding.listen_with(node, port, Some(http)).await
                }
            };
            let forwarder = opened.map_err(|error| cannot_open(port, &error))?;
            let title = tunnel.map_or_else(|| "the proxy for hosts such as db.mesh".to_owned(), bold);
            reports.push(PortReport { tunnel, address: forwarder.address().to_string(), title });
            ports.push(forwarder);
        }
        if let Some(port) = &self.http_proxy {
            let socket = port.listening_socket().ok_or_else(|| {
                Problem::usage(format!("--http-proxy cannot listen on {port}"))
                    .hint("write a port, or 127.0.0.1:PORT")
            })?;
            let proxy = if self.pass_through { proxy.clone().pass_through() } else { proxy.clone() };
            let socket = proxy.listen(socket).await.map_err(|error| cannot_open(port, &error))?;
            let title = format!("the proxy for http://NAME.mesh (http_proxy=http://{socket})");
            reports.push(PortReport { tunnel: None, address: Address::tcp(socket).to_string(), title });
        }
        Ok(reports)
    }
}
