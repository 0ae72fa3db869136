//! `qmesh ca revoke`: revokes certificates, and distributes the revocation list.

use std::{process::ExitCode, time::Duration};

use qmesh::{
    Authority,
    diagnostics::{ControlClient, ControlError},
    identity::{RevocationList, Role},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, bold, notice},
    text,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{MeshArgs, inventory::Inventory};
use crate::parse::names::{self, Name};

/// Arguments of `qmesh ca revoke`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The node or client name that was passed to `ca issue` (default: only resend the revocation list to the
    /// mesh).
    #[arg(value_parser = names::parse_exact)]
    name: Option<Name>,
    /// Revoke the certificates of a client of that name, instead of a node.
    #[arg(long, requires = "name")]
    client: bool,
    #[command(flatten)]
    mesh: MeshArgs,
}

/// How long to wait until all nodes have the revocation list. When this time is up, the command names the
/// nodes that still lack the list.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between polls for whether the nodes have the list.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How far the revocation list has propagated.
#[derive(Debug, Default)]
struct Propagation {
    /// The nodes that already enforce the list.
    enforcing: Vec<String>,
    /// The nodes that do not enforce the list yet, with the reason.
    lagging: Vec<(String, String)>,
}

/// The result of a revocation, including its propagation.
struct Revocation<'a> {
    /// The name of the revoked node or client, or `None` if the list was only resent.
    name: Option<String>,
    /// Nodes that are revoked too, because they are the revoked host's programs, or its CA certified them.
    also_revoked: Vec<String>,
    role: Role,
    mesh: &'a str,
    list: &'a RevocationList,
    propagation: &'a Propagation,
}

/// Revokes the certificates, and distributes the list to the mesh.
///
/// # Errors
/// The list cannot be written, or no node responds. The message states what has taken effect.
pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let authority = args.mesh.authority.open()?;
    if authority.is_replaced() && authority.has_interrupted_replacement()? {
        return Err(Problem::new(Exit::Failed, "a replacement of this authority was interrupted")
            .hint("resume it first: qmesh ca rotate")
            .into());
    }
    let mut node = args.mesh.connect(&authority).await;
    if let Ok(node) = &mut node {
        adopt_newer_list(&authority, node, output).await?;
    }
    let role = if args.client { Role::Client } else { Role::Node };
    let name = args.name.as_ref().map(|name| names::get_with_notice(name, output));
    if let Some(name) = &name {
        // No problem with the records may prevent a revocation.
        match Inventory::collect(&authority, node.as_mut().ok()).await {
            Ok(inventory) => warn_if_unknown(&inventory, name, role, output),
            Err(error) => {
                notice(&format!("cannot check whether `{name}` has a certificate: {error}"), output)
            }
        }
    }
    let also_revoked = match (&mut node, &name) {
        (Ok(node), Some(name)) if role == Role::Node => {
            nodes_issued_by(node, name).await.unwrap_or_else(|error| {
                notice(&format!("cannot determine which other nodes this revokes: {error}"), output);
                Vec::new()
            })
        }
        _ => Vec::new(),
    };
    let list = match &name {
        Some(name) => authority.revoke(name, role)?,
        None => authority.revocations()?.ok_or_else(|| {
            Problem::usage("no certificates have been revoked")
                .hint("name a node or client: `qmesh ca revoke NAME`")
        })?,
    };
    let mut node = node.map_err(|error| distribution_error(&error, name.as_deref()))?;
    node.revoke(&list).await.map_err(|error| distribution_error(&error.into(), name.as_deref()))?;
    let propagation = wait_for_all(&mut node, &list).await?;
    node.close().await;
    let revocation = Revocation {
        name,
        also_revoked,
        role,
        mesh: authority.mesh(),
        list: &list,
        propagation: &propagation,
    };
    revocation.print(output)?;
    Ok(if propagation.lagging.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(Exit::Failed as u8) })
}

/// Adopts the mesh's revocation list if it is newer than this CA's list. That happens when another copy of
/// the CA issued the mesh's list. Without this step, the next list from this CA would omit the other copy's
/// revocations.
pub(super) async fn adopt_newer_list(
    authority: &Authority,
    node: &mut ControlClient,
    output: OutputFormat,
) -> anyhow::Result<()> {
    match node.revocations().await {
        Ok(lists) => {
            let ours = lists.iter().filter_map(|list| authority.read_revocations(list).ok());
            for list in ours {
                authority.take_revocations(&list)?;
            }
        }
        Err(error) => notice(&format!("cannot read the mesh's revocation list: {error}"), output),
    }
    Ok(())
}

/// Warns if no certificate of this name and role is known, since the name is then probably mistyped.
fn warn_if_unknown(inventory: &Inventory, name: &str, role: Role, output: OutputFormat) {
    let owners = inventory.issued().map(|info| (info.name.as_str(), info.role == "client"));
    let owners: Vec<_> = owners.chain(inventory.nodes.keys().map(|node| (node.as_str(), false))).collect();
    let is_client = role == Role::Client;
    if owners.contains(&(name, is_client)) {
        return;
    }
    let advice = match (owners.contains(&(name, !is_client)), is_client) {
        (true, true) => "; to revoke the node of that name, leave out --client".to_owned(),
        (true, false) => "; to revoke the client of that name, add --client".to_owned(),
        (false, _) => names::did_you_mean(names::find(name, owners.iter().map(|(known, _)| *known))),
    };
    notice(&format!("warning: no certificate of a {role} `{name}` is known{advice}"), output);
    inventory.gaps.iter().for_each(|gap| notice(gap, output));
}

/// Returns the nodes whose certificates were issued by the intermediate CA on host `name`. Call this before
/// revoking `name`, since these nodes are unreachable afterwards.
async fn nodes_issued_by(node: &mut ControlClient, name: &str) -> Result<Vec<String>, ControlError> {
    // An `About` is a node's report on itself. `abouts` collects one from every node.
    let abouts = node.abouts().await?.into_iter();
    let depends = |about: &qmesh::diagnostics::About| {
        about.node != name && about.issuing_hosts.iter().any(|host| host == name)
    };
    Ok(abouts.filter(|(_, about)| about.as_ref().is_ok_and(depends)).map(|(node, _)| node).collect())
}

/// Waits, with a timeout, until all nodes enforce the list.
async fn wait_for_all(node: &mut ControlClient, list: &RevocationList) -> anyhow::Result<Propagation> {
    let (deadline, authority) = (Instant::now() + PROPAGATION_TIMEOUT, list.authority().to_string());
    loop {
        let mut propagation = Propagation::default();
        for (name, about) in node.abouts().await? {
            let why = match about.map(|about| about.revocations) {
                Ok(lists) if lists.get(&authority) >= Some(&list.number()) => {
                    propagation.enforcing.push(name);
                    continue;
                }
                Ok(_) => "it has an older list".to_owned(),
                Err(failure) => failure.to_string(),
            };
            propagation.lagging.push((name, why));
        }
        if propagation.lagging.is_empty() || Instant::now() >= deadline {
            return Ok(propagation);
        }
        sleep(POLL_INTERVAL).await;
    }
}

// === impl Revocation ===

impl Revocation<'_> {
    fn print(&self, output: OutputFormat) -> anyhow::Result<()> {
        let Self { name, also_revoked, role, mesh, list, propagation } = self;
        if output == OutputFormat::Json {
            let lagging: serde_json::Map<_, _> =
                propagation.lagging.iter().map(|(node, why)| (node.clone(), why.clone().into())).collect();
            output::json(&json!({
                "name": name, "role": name.as_ref().map(|_| role.to_string()), "mesh": mesh,
                "also_revoked": also_revoked,
                "number": list.number(), "refused_by": propagation.enforcing, "not_by": lagging,
            }))?;
            return Ok(());
        }
        if let Some(name) = name {
            let (name, mesh) = (bold(name), bold(mesh));
            output::line(format!("all certificates of {role} {name} in mesh {mesh} are revoked"))?;
            if !also_revoked.is_empty() {
                output::line(format!(
                    "the certificates of {} depend on {name}: they are revoked as well, and need a \
                     new token: qmesh ca invite NAME",
                    also_revoked.join(", ")
                ))?;
            }
        }
        let (enforcing, all) =
            (propagation.enforcing.len(), propagation.enforcing.len() + propagation.lagging.len());
        let by = format!("{enforcing} of {}", text::count(all, "node"));
        output::line(format!("revoked certificates are refused by {by}"))?;
        for (node, why) in &propagation.lagging {
            output::line(format!("  {node} does not: {why}"))?;
        }
        Ok(())
    }
}

/// The error for a revocation that did not reach the mesh.
fn distribution_error(error: &anyhow::Error, name: Option<&str>) -> Problem {
    let what = match name {
        Some(name) => format!("{name} is revoked here, but no node knows it yet: {error}"),
        None => format!("no node got the list: {error}"),
    };
    Problem::new(Exit::NoNode, what).hint(
        "send the list to any node, which distributes it: qmesh ca revoke --node HOST:PORT\n\
         nodes that use this data directory read the list when they start",
    )
}
