//! `qmesh host`: runs the node of a Python or Node.js program, whose package starts it.

use std::{env, process::ExitCode};

use qmesh::{__cli::args::NodeArgs, NodeBuilder};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_host::{Claim, Host, Port};
use qmesh_replicas::ReplicaService;
use qmesh_services::{
    mailbox::{Embedded, MailboxService},
    store::Configured,
    topics::Topics,
};
use qmesh_terminal::output::{self, OutputFormat};

use crate::{
    hosted_node::{HostedNode, InstanceArgs, NodeSpec},
    parse::names::Name,
    process::Process,
};

/// Arguments of `qmesh host`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The packages run this command themselves. It prints how a worker attaches, and exits after the last one."
)]
pub(crate) struct Args {
    /// The node's name, unless the settings or the certificate have one.
    #[arg(long, value_name = "NAME", default_value = "app", value_parser = Name::parse)]
    default_name: Name,
    /// Also store these for the mesh. The node then owns every mailbox.
    #[arg(long, value_name = "SERVICES", value_delimiter = ',')]
    with: Vec<BuiltIn>,
    /// Let workers attach by TCP on loopback, instead of a Unix socket.
    #[arg(long)]
    workers_tcp: bool,
    #[command(flatten)]
    instance: InstanceArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
    /// Set by `claim`.
    #[arg(skip)]
    port: Option<Port>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum BuiltIn {
    Mailboxes,
    Maps,
}

impl Args {
    /// Returns whether this process must become the node, and otherwise prints the running one. This comes before any
    /// other port is opened, since the running node has those.
    ///
    /// # Errors
    /// The identity or the node's directory cannot be used.
    pub(crate) fn claim(&mut self) -> anyhow::Result<bool> {
        if self.node.name.is_none() {
            let certified = self.node.identity.of_node()?.name.map(|name| Name::parse(&name));
            self.node.name =
                Some(certified.and_then(Result::ok).unwrap_or_else(|| self.default_name.clone()));
        }
        let folder = self.node.identity.data_dir.path.join("nodes").join(self.program_name());
        let settings = given_settings();
        match Port::claim(&folder, self.workers_tcp, &settings)? {
            Claim::Running(endpoint) => {
                if !settings.is_empty() && !endpoint.has_settings(&settings) {
                    let warning = format!(
                        "warning: the node {} already runs with other settings, so this process's settings are ignored; \
                         stop all of its workers, or give this process its own node with --name",
                        self.program_name()
                    );
                    output::notice(&warning, OutputFormat::Table);
                }
                output::json(&endpoint)?;
            }
            Claim::Vacant(port) => self.port = Some(port),
        }
        Ok(self.port.is_some())
    }

    pub(crate) fn program_name(&self) -> String {
        self.node.name.as_ref().unwrap_or(&self.default_name).as_str().to_owned()
    }
}

/// The flags and variables that this process was given, except those that only select the node or the binary.
fn given_settings() -> String {
    const SELECTORS: [&str; 6] =
        ["--default-name=", "--name=", "--data-dir=", "QMESH_NAME=", "QMESH_DATA_DIR=", "QMESH_BINARY="];
    let variables = env::vars_os().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let flags = env::args_os().skip(2).map(|flag| flag.display().to_string());
    let given = flags.chain(variables.filter(|variable| variable.starts_with("QMESH_")));
    let mut given =
        Vec::from_iter(given.filter(|it| !SELECTORS.iter().any(|selector| it.starts_with(selector))));
    given.sort_unstable();
    given.join("\n")
}

/// Runs the node until its last worker has gone, or a signal arrives.
///
/// # Errors
/// The node does not start.
pub(crate) async fn run(mut args: Args, process: Process) -> anyhow::Result<ExitCode> {
    let (name, topics) = (args.program_name(), Topics::new());
    let port = args.port.take().expect("`main` has claimed the port");
    let serve = |node: NodeBuilder| {
        let mut node = args.instance.apply(node);
        if args.with.contains(&BuiltIn::Mailboxes) {
            let mailboxes = MailboxService::new(Embedded::in_data_dir()).owners(format!("node/{name}"), "*");
            node = node.serve(topics.server()).serve(mailboxes.topics(&topics).server());
        }
        if args.with.contains(&BuiltIn::Maps) { ReplicaService::new(Configured).serve(node) } else { node }
    };
    let spec = NodeSpec { name: &name, services: &[], gateway: &args.gateway };
    // The worker reads standard output, so nothing else may be printed there.
    let mut node = Box::pin(HostedNode::start(args.node, process, spec, OutputFormat::Json, serve)).await?;
    node.log_announcement();
    let endpoint = port.endpoint().clone();
    let host = Host::start(&node.node, port, topics)?;
    output::json(&endpoint)?;
    tokio::select! {
        signalled = node.wait_for_signal() => signalled?,
        () = host.deserted() => {}
    }
    host.close();
    let code = node.shut_down_after(async {}).await;
    // Keep the lock and the connections until the process exits: the last worker and the next node wait for them.
    std::mem::forget(host);
    Ok(code)
}
