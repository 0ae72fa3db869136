//! `qmesh ca revoke` and `qmesh ca list`: revoke certificates, and list revocations.

use std::{process::ExitCode, time::Duration};

use qmesh::{__cli::local_time, Authority, ControlClient, ControlError, Identity, RevocationList, Role};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::AuthorityArgs;
use crate::{
    connect::{Target, identity::NamedIdentity},
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, bold, notice},
    parse::names::{self, Name},
    text,
};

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
    /// The node that distributes the list, by name or HOST:PORT (default: any node on this host, or else in
    /// the local network).
    #[arg(long, env = "QMESH_NODE", hide_env_values = true, value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    authority: AuthorityArgs,
}

/// The client name that this command connects with.
const CLIENT_NAME: &str = "ca";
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
    /// Nodes that are revoked too, because the revoked host's intermediate CA issued their certificates.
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
    let authority = args.authority.open()?;
    let target = Target::by_data_dir(args.node.clone(), args.authority.data_dir);
    let caller = NamedIdentity { identity: Identity::issued_by(&authority), name: CLIENT_NAME.to_owned() };
    let mut node = target.connect_as(&caller).await;
    if let Ok(node) = &mut node {
        adopt_newer_list(&authority, node, output).await?;
    }
    let role = if args.client { Role::Client } else { Role::Node };
    let name = args.name.as_ref().map(|name| names::get_with_notice(name, output));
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
async fn adopt_newer_list(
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
        Err(error) => notice(&format!("{error}: the node may be running an older version"), output),
    }
    Ok(())
}

/// Returns the nodes whose certificates were issued by the intermediate CA on host `name`. Call this before
/// revoking `name`, since these nodes are unreachable afterwards.
async fn nodes_issued_by(node: &mut ControlClient, name: &str) -> Result<Vec<String>, ControlError> {
    // An `About` is a node's report on itself. `abouts` collects one from every node.
    let abouts = node.abouts().await?.into_iter();
    let depends =
        |about: &qmesh::About| about.node != name && about.issuing_hosts.iter().any(|host| host == name);
    Ok(abouts.filter(|(_, about)| about.as_ref().is_ok_and(depends)).map(|(node, _)| node).collect())
}

/// Waits, with a timeout, until all nodes enforce the list.
async fn wait_for_all(node: &mut ControlClient, list: &RevocationList) -> anyhow::Result<Propagation> {
    let (deadline, authority) = (Instant::now() + PROPAGATION_TIMEOUT, list.authority().to_string());
    loop {
        let mut propagation = Propagation::default();
        for (name, about) in node.abouts().await? {
            let why = match about.map(|about| about.revocations) {
                Ok(Some(lists)) if lists.get(&authority) >= Some(&list.number()) => {
                    propagation.enforcing.push(name);
                    continue;
                }
                Ok(Some(_)) => "it has an older list".to_owned(),
                Ok(None) => "its version of qmesh does not enforce revocations: upgrade it".to_owned(),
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
                    "the authority on {name} issued the certificates of {}: they are revoked as well, and each node needs a \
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

/// Lists the nodes and clients whose certificates were revoked.
///
/// # Errors
/// The list cannot be read.
pub(super) fn list(authority: &AuthorityArgs, output: OutputFormat) -> anyhow::Result<()> {
    let authority = authority.open()?;
    let list = authority.revocations()?;
    let revoked: Vec<_> = list.iter().flat_map(RevocationList::revoked).collect();
    if output == OutputFormat::Json {
        // A `RevokedOwner` is a revoked node or client. Its `number` is the revocation time, in Unix ms.
        let owner = |owner: &qmesh::RevokedOwner| json!({"name": owner.name, "role": owner.role.to_string(), "number": owner.number});
        let number = list.as_ref().map(RevocationList::number);
        let revoked: Vec<_> = revoked.iter().map(owner).collect();
        output::json(&json!({"mesh": authority.mesh(), "number": number, "revoked": revoked}))?;
        return Ok(());
    }
    if revoked.is_empty() {
        output::line(format!("mesh {} has no revoked certificates", bold(authority.mesh())))?;
        return Ok(());
    }
    let mut table = Table::new(["NAME", "ROLE", "REVOKED"]);
    for owner in revoked {
        table.row([
            TableCell::new(owner.name, Shade::Name),
            TableCell::new(owner.role.to_string(), Shade::Plain),
            TableCell::new(local_time::second(owner.number), Shade::Plain),
        ]);
    }
    table.print()?;
    output::line("\nCertificates that were issued before that time are refused, later ones are not.")?;
    Ok(())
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
