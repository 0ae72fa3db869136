//! `qmesh map serve`: runs a node that owns and stores maps, presence and documents.

use std::process::ExitCode;

use qmesh::{__cli::args::NodeArgs, Rules};
use qmesh_gateway::__cli::GatewayArgs;
use qmesh_replicas::{ReplicaService, Right};
use qmesh_services::store::Configured;
use qmesh_terminal::output::OutputFormat;

use crate::{
    hosted_node::{HostedNode, NodeSpec},
    process::Process,
};

/// The services that users call.
pub(crate) const SERVICES: [&str; 2] = ["replica.Maps", "replica.Presence"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Let callers read these names: 'flags' for all callers, 'client/*=room-*' for some. May be repeated. With
    /// --read or --write, callers have no other rights, so include the nodes that clients use: --write 'node/*=*'.
    #[arg(long, value_name = "[CALLERS=]NAMES", value_parser = Grant::parse)]
    read: Vec<Grant>,
    /// Let callers read and write these names. May be repeated (default: all callers, all names).
    #[arg(long, value_name = "[CALLERS=]NAMES", value_parser = Grant::parse)]
    write: Vec<Grant>,
    /// A service whose method `check` decides the right of each client, within what --read and --write allow.
    #[arg(long, value_name = "SERVICE", value_parser = parse_service)]
    authorizer: Option<String>,
    /// The memory for the open maps and documents that this node owns, in MiB (default: 1024, or a quarter of its
    /// memory if that is less).
    #[arg(long, value_name = "MIB")]
    owner_memory: Option<usize>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
}

/// Patterns for callers and names.
#[derive(Clone, Debug)]
struct Grant {
    callers: String,
    names: String,
}

impl Grant {
    fn parse(text: &str) -> Result<Self, String> {
        let (callers, names) = text.split_once('=').unwrap_or(("*", text));
        let (callers, names) = (callers.trim().to_owned(), names.trim().to_owned());
        if callers.starts_with("id/") || names.is_empty() || Rules::new().allow([&*callers], ["*"]).is_err() {
            return Err(
                "write NAMES, or CALLERS=NAMES with node/NAME, client/NAME or *, in lower case".to_owned()
            );
        }
        Ok(Self { callers, names })
    }

    fn matches(&self, caller: &str, name: &str) -> bool {
        Rules::pattern_matches(&self.callers, caller) && Rules::pattern_matches(&self.names, name)
    }
}

fn parse_service(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && !text.contains(['/', ':', ' ']);
    is_name
        .then(|| text.to_owned())
        .ok_or("name a service, such as app.Rights; `qmesh import` adds a gRPC server")
}

pub(super) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let Args { read, write, authorizer, owner_memory, node, gateway } = args;
    let mut service = ReplicaService::new(Configured);
    if let Some(mib) = owner_memory {
        service = service.memory_max(mib.saturating_mul(1 << 20));
    }
    if !read.is_empty() || !write.is_empty() {
        service = service.access(move |caller, name| {
            let grants = |grants: &[Grant]| grants.iter().any(|grant| grant.matches(caller, name));
            match (grants(&write), grants(&read)) {
                (true, _) => Right::Write,
                (false, true) => Right::Read,
                (false, false) => Right::None,
            }
        });
    }
    let service = authorizer.into_iter().fold(service, ReplicaService::authorizer);
    let spec = NodeSpec { name: "replicas", services: &SERVICES, gateway: &gateway };
    Box::pin(HostedNode::start(node, process, spec, output, |node| service.serve(node))).await?.run().await
}
