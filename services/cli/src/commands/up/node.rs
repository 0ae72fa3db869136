//! The node of `qmesh up`, with its console, gateway and stores.

use std::{
    fs::File,
    net::Ipv4Addr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use qmesh::{
    __cli::{args::NodeArgs, console, rules},
    Address, Identity, Node, NodeBuilder, NodeRef,
    diagnostics::OpenConsole,
    identity::Role,
};
use qmesh_gateway::{__cli::GatewayArgs, PortAddress, Ports};
use qmesh_replicas::ReplicaService;
use qmesh_services::store::Configured;
use qmesh_terminal::{exit::Problem, output::OutputFormat};
use tokio::time::timeout;

use super::{
    application::{Application, ProgramCopy},
    registry::Registry,
};
use crate::{
    commands::{
        dev,
        mailbox::serve::{Owners, parse_owners},
        map,
    },
    connect,
    hosting::{Plan, StartupSummary},
    parse::names,
    process::Process,
};

/// The name of `qmesh dev`, so that both commands use the same stores.
const DEFAULT_NAME: &str = "dev";
/// The longest that the programs wait for the node's stores.
const STORES_WAIT_MAX: Duration = Duration::from_secs(10);
/// With any of these flags, the gateway checks local callers like all others.
const ACCESS_FLAGS: [&str; 4] = ["gateway_allow", "tokens", "jwt_issuer", "without_proof"];

/// The flags for what the node serves.
#[derive(Debug, clap::Args)]
pub(super) struct ServiceArgs {
    /// Do not serve the console.
    #[arg(long, conflicts_with_all = ["console", "console_token_file"])]
    no_console: bool,
    /// Do not serve the gateway.
    #[arg(long, conflicts_with = "gateway")]
    no_gateway: bool,
    /// Do not serve mailboxes and topics here, because another node of the mesh does.
    #[arg(long)]
    no_mailboxes: bool,
    /// Do not store maps, presence and documents here, because another node of the mesh does.
    #[arg(long)]
    no_replicas: bool,
    /// Grant callers ownership of other mailboxes than their own, for example 'node/worker*=jobs'. May be
    /// repeated.
    #[arg(long, value_name = "CALLERS=MAILBOXES", value_parser = parse_owners, conflicts_with = "no_mailboxes")]
    owner: Vec<Owners>,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// The running node. Its ports stay open until this is dropped.
pub(super) struct UpNode {
    pub(super) node: Node,
    pub(super) summary: StartupSummary,
    _ports: OpenPorts,
    _stores_lock: Option<File>,
}

struct OpenPorts {
    console: Option<OpenConsole>,
    gateway: Option<Ports>,
}

pub(super) fn name(args: &NodeArgs, identity: &Identity, output: OutputFormat) -> String {
    let default = identity.owner().map_or(DEFAULT_NAME, |(host, _)| host);
    args.name.as_ref().map_or_else(|| default.to_owned(), |name| names::get_with_notice(name, output))
}

impl UpNode {
    pub(super) async fn start(
        mut services: ServiceArgs,
        args: &NodeArgs,
        application: &Application,
        copies: &[ProgramCopy],
        process: &Process,
    ) -> anyhow::Result<Self> {
        let Application { identity, node_name, .. } = application;
        let data_dir = &args.identity.data_dir;
        let is_first_host = identity.owner().is_none() && identity.joined_as(Role::Node).is_empty();
        let is_only_host = is_first_host
            && !args.mdns
            && !args.hosting.reaches_other_hosts()
            && connect::local_addresses(&data_dir.path).iter().all(Address::is_loopback);
        let wants_stores = is_first_host && !(services.no_replicas && services.no_mailboxes);
        let stores_lock = if wants_stores { dev::claim_replicas(&data_dir.path)? } else { None };
        services.no_replicas |= stores_lock.is_none();
        services.no_mailboxes |= stores_lock.is_none();
        services.check()?;
        let console_args = args.console.clone().for_development();
        let mut console = console_args.checked()?;
        let has_default_console = is_only_host && !services.no_console && console.is_none();
        if has_default_console {
            console = console_args.by_default().checked()?;
        }
        let has_default_gateway =
            is_only_host && !services.no_gateway && services.gateway.addresses().is_empty();
        if has_default_gateway {
            services.gateway.gateway = Some((Ipv4Addr::LOCALHOST, 0).into());
        }
        let is_given =
            |flag: &&str| process.settings.iter().any(|settings| settings.matches.contains_id(flag));
        let trusts_loopback = is_only_host && !ACCESS_FLAGS.iter().any(is_given);
        let rules = args.authorize.as_deref().map(rules::read).transpose()?;
        let plan = Plan {
            name: node_name,
            is_numbered: false,
            identity,
            data_dir: &data_dir.path,
            hosting: &args.hosting,
            mdns: args.mdns,
            rules: rules.as_ref(),
            telemetry: &process.telemetry,
            probes: &process.probes,
        };
        let registry = is_first_host.then(|| Registry::new(&data_dir.path, args.hosting.accepted_stores()));
        let serve = |node| {
            let node = services.serve(node, node_name, copies);
            if let Some(registry) = &registry { registry.serve(node) } else { node }
        };
        let node = plan.start(serve).await.map_err(Problem::from)?;
        if let Some(registry) = registry {
            registry.follow_mesh(&NodeRef::from(&node));
        }
        let console = console::open(console, &node)?;
        let gateway = services.gateway.open(&node, trusts_loopback).await?;
        let summary =
            StartupSummary::new(&plan, &services.names(), &node, console.as_ref(), gateway.as_ref());
        let mut ports = OpenPorts { console, gateway };
        let default_ports = OpenPorts {
            console: ports.console.take_if(|_| has_default_console),
            gateway: ports.gateway.take_if(|_| has_default_gateway || trusts_loopback),
        };
        default_ports.close_at_second_host(&NodeRef::from(&node));
        // A service that is late or has failed is in the log, and the programs may not need it.
        let _late_or_failed = timeout(STORES_WAIT_MAX, node.ready()).await;
        Ok(Self { node, summary, _ports: ports, _stores_lock: stores_lock })
    }
}

// === impl ServiceArgs ===

impl ServiceArgs {
    fn check(&self) -> Result<(), Problem> {
        if self.no_mailboxes && !self.owner.is_empty() {
            return Err(Problem::usage(
                "--owner has no effect here: give it to the node that stores the mailboxes",
            ));
        }
        let is_stdio = |port: &PortAddress| matches!(port, PortAddress::Qtalk(listen) if listen.address == qmesh_qtalk::Address::Stdio);
        if self.gateway.addresses().iter().any(is_stdio) {
            return Err(Problem::usage(
                "standard output carries the programs' output: give --qtalk a socket",
            ));
        }
        Ok(())
    }

    fn serve(&self, node: NodeBuilder, node_name: &str, copies: &[ProgramCopy]) -> NodeBuilder {
        let node = if self.no_replicas { node } else { ReplicaService::new(Configured).serve(node) };
        if self.no_mailboxes {
            return node;
        }
        let mut mailboxes = dev::mailboxes_of(node_name);
        // The first copy owns these by its name.
        for ProgramCopy { program, name, .. } in copies.iter().filter(|copy| copy.name != copy.program) {
            let caller = format!("node/{name}");
            mailboxes = mailboxes.owners(&caller, program).owners(&caller, format!("{program}/*"));
        }
        for owners in &self.owner {
            mailboxes = mailboxes.owners(&owners.callers, &owners.mailboxes);
        }
        dev::serve_mailboxes(node, mailboxes)
    }

    fn names(&self) -> Vec<&'static str> {
        let of_mailboxes = dev::MAILBOX_SERVICES.into_iter().filter(|_| !self.no_mailboxes);
        of_mailboxes.chain(map::SERVICES.iter().copied().filter(|_| !self.no_replicas)).collect()
    }
}

// === impl OpenPorts ===

impl OpenPorts {
    /// Keeps the ports open while all nodes are on loopback. Any program can connect the mesh with other hosts.
    fn close_at_second_host(self, node: &NodeRef) {
        if self.console.is_none() && self.gateway.is_none() {
            return;
        }
        let ports = Arc::new(Mutex::new(Some(self)));
        let directory = node.directory().clone();
        drop(node.supervise("default-ports", move || {
            let ports = Arc::clone(&ports);
            let directory = directory.clone();
            async move {
                let mut changes = directory.watch();
                while directory
                    .snapshot()
                    .nodes()
                    .all(|record| record.addresses.iter().all(Address::is_loopback))
                {
                    changes.next().await;
                }
                *ports.lock().unwrap_or_else(PoisonError::into_inner) = None;
                tracing::warn!(
                    target: "qmesh::cli",
                    "the mesh now reaches other hosts, so the ports that admit every local user are closed; \
                     to keep them, use --console, and --gateway with --gateway-allow"
                );
            }
        }));
    }
}
