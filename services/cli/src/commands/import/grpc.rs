//! Publishes the services of a gRPC server, as soon as the server is up.

use std::{
    collections::BTreeMap, convert::Infallible, future::pending, path::PathBuf, process::ExitCode,
    time::Duration,
};

use anyhow::Context as _;
use qmesh::{
    Codec, Context, Failure, NodeBuilder, NodeRef, Outcome, Reason, Server,
    description::Description,
    files,
    raw::{RawAnswer, RawCall, RawContract, RawError, RawServer, RawService},
    server::Served,
};
use qmesh_gateway::import::{Import, ImportError, ImportedService, Target};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::OutputFormat,
};
use tokio::time::timeout;

use super::Args;
use crate::{
    hosted_node::{HostedNode, NodeSpec},
    process::Process,
};

/// How long an import tries to discover its services before it starts its node without them.
const START_DELAY_MAX: Duration = Duration::from_secs(2);
/// Maximum length of the server's host in the default node name, which leaves space for a port and a number.
const HOST_CHARS_MAX: usize = 44;

/// The arguments that select and describe the services of a gRPC server.
#[derive(Debug, clap::Args)]
pub(super) struct GrpcArgs {
    /// A service to import, by its full name. Repeat it for several [default: all].
    #[arg(long = "service", value_name = "NAME")]
    services: Vec<String>,
    /// A .proto file to use instead of the server's reflection. Repeat it for several.
    #[arg(long = "proto", value_name = "FILE")]
    protos: Vec<PathBuf>,
    /// A directory to search for .proto files and their imports. Repeat it for several.
    #[arg(short = 'I', long = "proto-path", value_name = "DIR", requires = "protos")]
    proto_paths: Vec<PathBuf>,
    /// A descriptor set to use instead of the server's reflection, from `protoc --include_imports -o FILE`
    /// or `buf build -o FILE`.
    #[arg(long = "descriptor-set", value_name = "FILE")]
    descriptor_sets: Vec<PathBuf>,
    /// A message type that the server sends in an Any, and that no service's file imports.
    #[arg(long = "any-type", value_name = "NAME")]
    any_types: Vec<String>,
    /// A method without side effects, such as GetOrder or orders.v1.Orders/GetOrder. It is retried, and is a
    /// query in GraphQL.
    #[arg(long, value_name = "METHOD", value_delimiter = ',')]
    read_only: Vec<String>,
    /// Let external clients read the statuses UNKNOWN and INTERNAL, which servers send for an uncaught error.
    #[arg(long)]
    disclose_uncaught: bool,
}

/// The imported services, by their names in the mesh.
type Servers = BTreeMap<String, Server<RawContract, ImportedService>>;

/// A service without methods that never finishes warming up. It keeps the node from being ready.
struct Waiting;

/// Runs the node until a signal arrives.
///
/// # Errors
/// The services cannot be described, or the node does not start.
pub(super) async fn run(
    target: Target,
    args: Args,
    process: Process,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let mut discovery = Box::pin(discover(&target, import(&target, &args)?, args.service.clone()));
    let (found, name) =
        (timeout(START_DELAY_MAX, &mut discovery).await.ok().transpose()?, node_name(&target));
    let is_waiting = found.is_none();
    let servers = found.unwrap_or_default();
    let services: Vec<_> = servers.keys().cloned().collect();
    let services: Vec<_> = services.iter().map(String::as_str).collect();
    let spec = NodeSpec { name: &name, services: &services, gateway: &args.gateway };
    let serve = |node| servers.into_values().fold(args.instance.apply(node), NodeBuilder::serve);
    let mut hosted = Box::pin(HostedNode::start(args.node, process, spec, output, serve)).await?;
    if !is_waiting {
        return Box::pin(hosted.run()).await;
    }
    let node = NodeRef::from(&hosted.node);
    let waiting = Box::pin(node.serve_raw(waiting_server()?)).await?;
    hosted.announce()?;
    let ended = tokio::select! {
        biased;
        ended = Box::pin(hosted.wait_for_signal()) => ended,
        Err(error) = Box::pin(serve_when_found(&node, discovery, waiting)) => Err(error),
    };
    let code = Box::pin(hosted.shut_down_after(async {})).await;
    ended.map(|()| code)
}

fn import(target: &Target, args: &Args) -> anyhow::Result<Import> {
    if !args.methods.is_empty() || args.peer_format.is_given() {
        let what = "--method, --codec and --dialect apply only to a qtalk program, not to gRPC";
        return Err(Problem::usage(what).into());
    }
    let GrpcArgs { services, protos, proto_paths, descriptor_sets, any_types, read_only, disclose_uncaught } =
        &args.grpc;
    let mut import = Import::of(target.clone()).wait_for_server();
    import = services.iter().fold(import, Import::service);
    import = protos.iter().fold(import, Import::proto);
    import = proto_paths.iter().fold(import, Import::proto_path);
    import = descriptor_sets.iter().fold(import, Import::descriptor_set);
    import = any_types.iter().fold(import, Import::any_type);
    import = read_only.iter().fold(import, Import::read_only);
    if *disclose_uncaught {
        import = import.disclose_uncaught();
    }
    if let Some(period) = args.check_every {
        import = import.check_every(period);
    }
    if let Some(path) = &args.server_ca {
        let pem = files::read_text(path, files::BYTES_MAX)
            .with_context(|| format!("cannot read {}", path.display()))?;
        import = import.authorities(pem);
    }
    if let Some(path) = &args.server_token {
        import = import.token_file(path);
    }
    Ok(import)
}

/// Discovers the services. With a `name` in the mesh, there must be exactly one.
async fn discover(target: &Target, import: Import, name: Option<String>) -> anyhow::Result<Servers> {
    let found = match name {
        Some(name) => import.server(&name).await.map(|server| Servers::from([(name, server)])),
        None => import.servers().await,
    };
    found.map_err(|error| match error {
        ImportError::NoReflection => {
            let problem = Problem::new(Exit::Failed, format!("cannot import {target}: {error}"));
            problem.hint("describe the server with --proto FILE or --descriptor-set FILE").into()
        }
        other => anyhow::Error::new(other).context(format!("cannot import {target}")),
    })
}

/// Replaces the `waiting` service with the server's services.
async fn serve_when_found(
    node: &NodeRef,
    discovery: impl Future<Output = anyhow::Result<Servers>>,
    waiting: Served,
) -> anyhow::Result<()> {
    for (service, server) in discovery.await? {
        let _runs_until_shutdown =
            node.serve_raw(server).await.with_context(|| format!("cannot serve {service}"))?;
        tracing::info!(target: "qmesh::import", service, "the service is imported");
    }
    waiting.stop().await;
    Ok(())
}

fn waiting_server() -> anyhow::Result<Server<RawContract, Waiting>> {
    let description = Description { service: "qmesh.Import".to_owned(), ..Description::default() };
    let server = RawServer::new(description, &[Codec::Protobuf], || Waiting)?;
    Ok(server.ready_when(|_| pending::<Result<(), Infallible>>()))
}

/// The default node name, such as `import-localhost-50051`.
fn node_name(target: &Target) -> String {
    let legal =
        |it: char| if it.is_ascii_alphanumeric() || it == '.' { it.to_ascii_lowercase() } else { '-' };
    let host: String = target.host().chars().take(HOST_CHARS_MAX).map(legal).collect();
    format!("import-{host}-{}", target.port())
}

// === impl GrpcArgs ===

impl GrpcArgs {
    pub(super) fn program_name(&self, target: &Target) -> String {
        let named = [target.service().to_owned(), self.services.join("+")];
        named.into_iter().find(|name| !name.is_empty()).unwrap_or_else(|| node_name(target))
    }

    /// The first of these flags that is given.
    pub(super) fn first_given(&self) -> Option<&'static str> {
        let counts = [
            ("--service", self.services.len()),
            ("--proto", self.protos.len()),
            ("--descriptor-set", self.descriptor_sets.len()),
            ("--any-type", self.any_types.len()),
            ("--read-only", self.read_only.len()),
            ("--disclose-uncaught", self.disclose_uncaught.into()),
        ];
        counts.into_iter().find(|(_, count)| *count > 0).map(|(flag, _)| flag)
    }
}

// === impl Waiting ===

impl RawService for Waiting {
    async fn call(&self, _: &Context, _: RawCall) -> Result<RawAnswer, RawError> {
        Err(Failure::new(Outcome::NotExecuted, Reason::Unavailable, "the gRPC server is not up yet").into())
    }
}
