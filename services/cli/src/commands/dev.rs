//! `qmesh dev`: runs a node for development.

use std::{
    fs::{File, TryLockError},
    future::pending,
    io,
    path::Path,
    process::ExitCode,
    time::Duration,
};

use anyhow::Context as _;
use qmesh::{
    __cli::console::{self, ConsoleArgs},
    Node, NodeBuilder, StartError,
    diagnostics::{Console, OpenConsole},
};
use qmesh_gateway::{__cli::GatewayArgs, Ports};
use qmesh_replicas::ReplicaService;
use qmesh_services::{
    Stock,
    mailbox::{self, Embedded, MailboxService},
    store::Configured,
    topics::{self, Topics},
};
use qmesh_terminal::{
    exit::Problem,
    next_steps::{self, NextStep},
    output::{self, OutputFormat},
    text,
};
use tokio::time::timeout;

use crate::{
    commands::map,
    connect::identity::DataDir,
    hosting::{self, Hosting, Plan, StartupSummary},
    parse::names::{self, Name},
    process::Process,
    signals::{self, Signals},
};

/// Commands to suggest once the node is running.
const NEXT_STEPS: [NextStep; 4] = [
    NextStep { command: r#"call echo.Echo/Say '{"text":"hello"}'"#, shows: "a first call" },
    NextStep { command: r#"call clock.Clock/Ticks '{"every_ms":1000}'"#, shows: "a stream" },
    NextStep { command: "nodes", shows: "all nodes" },
    NextStep { command: "serve echo.Echo --name b", shows: "a second node" },
];

/// Why two hosts with `qmesh dev` do not meet.
const OTHER_HOSTS: &str = "\nEach data directory starts a mesh of its own. To add a host to this one, use\n\
                           --listen and `qmesh ca invite NAME` here, and `qmesh join TOKEN` there.";

/// Mailboxes are opt-in: they would take the messages of an instance that starts later, with other owners.
const NO_MAILBOXES: &str = "For mailboxes and topics, add --mailboxes. `qmesh up` runs a whole application.";
/// The services that `--mailboxes` adds.
pub(crate) const MAILBOX_SERVICES: [&str; 2] = [mailbox::SERVICE, topics::SERVICE];

/// The longest that `dev` delays its announcement for services that warm up.
const WARM_UP_WAIT: Duration = Duration::from_secs(10);

/// Arguments of `qmesh dev`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "With --gateway, --qtalk or --gopherpipe, any local program can call any service as client/anonymous. Other callers need --gateway-allow."
)]
pub(crate) struct Args {
    /// The node's name, for example `$(hostname)`. Invalid characters are replaced.
    #[arg(long, default_value = "dev", value_parser = Name::parse)]
    name: Name,
    #[command(flatten)]
    data_dir: DataDir,
    /// Disable multicast DNS: do not announce this node or discover others in the local network.
    #[arg(long)]
    no_mdns: bool,
    /// Do not serve the console.
    #[arg(long, conflicts_with_all = ["console", "console_token_file"])]
    no_console: bool,
    /// Do not store maps, presence and documents here, because another node of the mesh does.
    #[arg(long)]
    no_replicas: bool,
    /// Also serve mailboxes and topics, as `qmesh up` does. For other stores or owners, use `qmesh mailbox serve`.
    #[arg(long)]
    mailboxes: bool,
    #[command(flatten)]
    pub(crate) hosting: Hosting,
    #[command(flatten)]
    console: ConsoleArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// The running node. Its console and its gateway are served until they are dropped.
struct DevNode {
    node: Node,
    console: Option<OpenConsole>,
    gateway: Option<Ports>,
}

/// Runs the node until a signal arrives.
///
/// # Errors
/// The node does not start.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::listen()?;
    let identity = args.data_dir.identity()?;
    let name = names::get_with_notice(&args.name, output);
    // A `Plan` holds all parameters for starting a node, except its services.
    let plan = Plan {
        name: &name,
        is_numbered: false,
        identity: &identity,
        data_dir: &args.data_dir.path,
        hosting: &args.hosting,
        mdns: !args.no_mdns,
        rules: None,
        telemetry: &process.telemetry,
        probes: &process.probes,
    };
    let console =
        if args.no_console { None } else { args.console.clone().for_development().by_default().checked()? };
    let replicas = if args.no_replicas { None } else { claim_replicas(&args.data_dir.path)? };
    let DevNode { node, console: _console, gateway } =
        Box::pin(start(plan, console, &args, replicas.is_some(), output)).await?;
    hosting::finish_announcement(&process.log.buffer, output)?;
    tokio::select! {
        () = signals::work_until_signal(&node, &mut signals, || {}, pending()) => {}
        // A qtalk peer on standard input has disconnected.
        () = hosting::input_ended(gateway.as_ref()) => {}
    }
    Ok(signals::shut_down(&node, signals).await)
}

/// Returns a lock, unless another development node has it. An embedded store serves one instance only.
pub(crate) fn claim_replicas(data_dir: &Path) -> anyhow::Result<Option<File>> {
    let path = data_dir.join("dev.lock");
    let locked = qmesh::files::open_or_create(&path, qmesh::files::Access::Default)
        .map_err(TryLockError::Error)
        .and_then(|file| file.try_lock().map(|()| file));
    match locked {
        Ok(file) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(why)) => Err(why).with_context(|| format!("cannot lock {}", path.display())),
    }
}

/// The mailboxes of a development node, which its own console may open.
pub(crate) fn mailboxes_of(node_name: &str) -> MailboxService {
    MailboxService::new(Embedded::in_data_dir()).consoles(format!("node/{node_name}")).keep_on_stop()
}

/// Adds the [`MAILBOX_SERVICES`] to a node.
pub(crate) fn serve_mailboxes(node: NodeBuilder, mailboxes: MailboxService) -> NodeBuilder {
    let topics = Topics::new();
    node.serve(topics.server()).serve(mailboxes.topics(&topics).server())
}

async fn start(
    mut plan: Plan<'_>,
    console: Option<Console>,
    args: &Args,
    has_replicas: bool,
    output: OutputFormat,
) -> anyhow::Result<DevNode> {
    let Args { gateway, data_dir, .. } = args;
    let name = plan.name;
    // `Stock` enumerates the built-in services.
    let serve = |node| {
        let node = hosting::serve(&Stock::ALL, node);
        let node = if args.mailboxes { serve_mailboxes(node, mailboxes_of(name)) } else { node };
        if has_replicas { ReplicaService::new(Configured).serve(node) } else { node }
    };
    let mut services = Stock::ALL.map(Stock::name).to_vec();
    services.extend(map::SERVICES.iter().filter(|_| has_replicas));
    services.extend(MAILBOX_SERVICES.iter().filter(|_| args.mailboxes));
    let mut started = plan.start(serve).await;
    if let Err(StartError::Seeds(error)) = &started
        && plan.mdns
    {
        tracing::warn!(target: "qmesh::cli", %error, "this node is not announced in the local network");
        plan.mdns = false;
        started = plan.start(serve).await;
    }
    let node = started.map_err(Problem::from)?;
    let console = console::open(console, &node)?;
    // `true`: the gateway trusts callers on the loopback interface.
    let gateway = gateway.open(&node, true).await?;
    // Scripts probe the node as soon as it is announced.
    // A service that has failed is in the log, and the others are still of use.
    if timeout(WARM_UP_WAIT, node.ready()).await.is_err() {
        tracing::warn!(target: "qmesh::cli", "some services are still warming up: see `qmesh tree`");
    }
    StartupSummary::new(&plan, &services, &node, console.as_ref(), gateway.as_ref()).announce(output)?;
    if output == OutputFormat::Table {
        let width = usize::from(output::terminal_width().unwrap_or(80));
        let commands = next_steps::format(
            &text::program(),
            data_dir,
            width,
            &NEXT_STEPS,
            output::has_colours(&io::stdout()),
        );
        output::line(format!(
            "\nIn another terminal, in this directory (Ctrl-C ends a command):\n\n{commands}"
        ))?;
        output::prose(text::with_program_name(OTHER_HOSTS))?;
        if !args.mailboxes {
            output::prose(text::with_program_name(NO_MAILBOXES))?;
        }
    }
    Ok(DevNode { node, console, gateway })
}
