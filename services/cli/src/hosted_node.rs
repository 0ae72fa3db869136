//! The lifecycle of a node that a command runs, configured by `NodeArgs`.

use std::{future::pending, path::PathBuf, process::ExitCode, time::Duration};

use clap::builder::NonEmptyStringValueParser;
use qmesh::{
    __cli::{args::NodeArgs, console, reload::Reloader, rules::read},
    Node, NodeBuilder, StartError,
    diagnostics::OpenConsole,
    identity::DataDirError,
};
use qmesh_gateway::{__cli::GatewayArgs, Ports};
use qmesh_http::AccessLog;
use qmesh_terminal::{exit::Problem, output::OutputFormat, text};

use crate::{
    buffered_log::BufferedLog,
    connect::identity::NodeIdentity,
    hosting::{self, Plan, StartupSummary},
    parse::{durations, names},
    process::Process,
    signals::{self, INTERRUPTED, Signals},
};

/// The default drain time for HTTP, which is that of any node.
pub(crate) const HTTP_DRAIN_MAX: Duration = Duration::from_secs(25);

/// The flag for the drain of a command that carries other programs' traffic.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct DrainArgs {
    /// How long running requests and open connections may take at shutdown [default: 25s for HTTP, 10m for a tunnel].
    #[arg(long, value_name = "TIME", value_parser = durations::parse_nonzero_seconds)]
    pub(crate) drain_timeout: Option<Duration>,
}

/// The flag for the access log of a command that carries HTTP.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AccessLogArgs {
    /// Append a line of JSON for each request to an HTTP service to this file; - is standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) access_log: Option<PathBuf>,
}

impl AccessLogArgs {
    /// On failure, shuts the node down so that its peers do not declare it dead.
    pub(crate) async fn open(&self, node: &Node) -> Result<(), Problem> {
        let Some(path) = &self.access_log else { return Ok(()) };
        let Err(why) = AccessLog::open(&node.into(), path) else { return Ok(()) };
        node.shutdown().await;
        Err(Problem::usage(format!("the access log {} cannot be opened: {why}", text::path(path))))
    }
}

/// The default name and the services of a command's node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeSpec<'a> {
    /// The default node name. A number is appended if another local node has the same name.
    pub(crate) name: &'a str,
    /// The names of its services.
    pub(crate) services: &'a [&'a str],
    pub(crate) gateway: &'a GatewayArgs,
}

/// Flags for how the mesh balances calls to a command's services.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InstanceArgs {
    /// The version that the services announce, for the canaries and splits of `qmesh policy`.
    #[arg(long, value_name = "VERSION", value_parser = NonEmptyStringValueParser::new())]
    service_version: Option<String>,
    /// The services' share of calls, relative to their other instances [default: 1].
    #[arg(long, value_name = "WEIGHT")]
    service_weight: Option<u32>,
}

impl InstanceArgs {
    pub(crate) fn apply(&self, node: NodeBuilder) -> NodeBuilder {
        let node = self.service_version.iter().fold(node, NodeBuilder::service_version);
        self.service_weight.into_iter().fold(node, NodeBuilder::service_weight)
    }
}

/// A running node.
#[derive(Debug)]
pub(crate) struct HostedNode {
    pub(crate) node: Node,
    summary: StartupSummary,
    signals: Signals,
    /// Reloads the settings on SIGHUP.
    reloader: Reloader,
    /// Keeps the web console open as long as the node runs.
    _console: Option<OpenConsole>,
    /// The gateway's ports. The node drains them when it shuts down.
    gateway: Option<Ports>,
    log: BufferedLog,
    output: OutputFormat,
}

impl HostedNode {
    /// Starts the node with the services that `serve` adds. The startup summary is printed later, by
    /// `announce`.
    ///
    /// # Errors
    /// A setting is wrong, or the node does not start.
    pub(crate) async fn start(
        mut args: NodeArgs,
        process: Process,
        spec: NodeSpec<'_>,
        output: OutputFormat,
        serve: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> anyhow::Result<Self> {
        let signals = Signals::listen()?.with_reload()?;
        let Process { settings, log, telemetry, probes } = process;
        let settings = settings.expect("a command with these arguments has settings");
        settings.warn();
        let console = args.console.checked()?;
        let rules = args.authorize.as_deref().map(read).transpose()?;
        if args.mdns {
            args.hosting.listen_in_the_network();
        }
        let NodeIdentity { identity, name: certificate_name } = args.identity.of_node()?;
        let chosen_name =
            args.name.as_ref().map(|name| names::get_with_notice(name, output)).or(certificate_name);
        // A `Plan` holds the parameters for starting the node. `is_numbered` appends a number to a name that
        // is in use.
        let plan = Plan {
            is_numbered: chosen_name.is_none(),
            name: chosen_name.as_deref().unwrap_or(spec.name),
            identity: &identity,
            data_dir: &args.identity.data_dir.path,
            hosting: &args.hosting,
            mdns: args.mdns,
            rules: rules.as_ref(),
            telemetry: &telemetry,
            probes: &probes,
        };
        let node = plan.start(serve).await.map_err(|error| problem(error, &plan))?;
        let console = console::open(console, &node)?;
        // `false`: the gateway does not trust callers just because they are on the loopback interface.
        let gateway = spec.gateway.open(&node, false).await?;
        let summary = StartupSummary::new(&plan, spec.services, &node, console.as_ref(), gateway.as_ref());
        let reloader =
            Reloader { settings, node: node.clone(), identity: identity.clone(), logs: log.filter };
        Ok(Self { node, summary, signals, reloader, _console: console, gateway, log: log.buffer, output })
    }

    /// Prints the startup summary, which includes the node's addresses.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub(crate) fn announce(&self) -> anyhow::Result<()> {
        self.summary.announce(self.output)
    }

    /// Like [`announce`](Self::announce), in one line of the log.
    pub(crate) fn log_announcement(&self) {
        tracing::info!(target: "qmesh::run", "{}", self.summary.in_one_line());
    }

    /// Announces the node, runs it until a signal arrives, and then shuts it down. A second signal exits
    /// immediately.
    ///
    /// # Errors
    /// Standard output cannot be written to.
    pub(crate) async fn run(mut self) -> anyhow::Result<ExitCode> {
        self.announce()?;
        self.wait_for_signal().await?;
        Ok(signals::shut_down(&self.node, self.signals).await)
    }

    /// Runs the node until a signal arrives, or until the qtalk peer on standard input disconnects. SIGHUP
    /// reloads the settings instead.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub(crate) async fn wait_for_signal(&mut self) -> anyhow::Result<()> {
        hosting::finish_announcement(&self.log, self.output)?;
        let Self { node, signals, reloader, gateway, .. } = self;
        tokio::select! {
            () = signals::work_until_signal(node, signals, || reloader.reload(), pending()) => {}
            () = hosting::input_ended(gateway.as_ref()) => {}
        }
        Ok(())
    }

    /// Awaits `work`, then shuts the node down. A second signal aborts both.
    pub(crate) async fn shut_down_after(mut self, work: impl Future<Output = ()>) -> ExitCode {
        tokio::select! {
            () = work => signals::shut_down(&self.node, self.signals).await,
            _ = self.signals.next() => ExitCode::from(INTERRUPTED),
        }
    }
}

/// Converts a start error into an error for the user.
fn problem(error: StartError, plan: &Plan<'_>) -> Problem {
    match &error {
        StartError::DataDir(DataDirError::InUse { .. }) if plan.is_numbered => {
            let what = format!("too many nodes with the default name {} are running here", plan.name);
            Problem::usage(what).hint("choose a name: --name NAME")
        }
        _ => error.into(),
    }
}
