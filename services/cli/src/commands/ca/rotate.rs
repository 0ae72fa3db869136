//! `qmesh ca rotate`: replaces the root CA of a running mesh.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use qmesh::{Authority, ControlClient, diagnostics::CertificateReport};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    MeshArgs,
    inventory::{Inventory, State},
    revoke::adopt_newer_list,
};
use crate::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, bold, notice},
    text,
};

/// Arguments of `qmesh ca rotate`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Stop trusting the old CA, once every member has a certificate from the new one.
    #[arg(long)]
    finish: bool,
    /// Proceed although some members are not ready. After --finish, they have to join again.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    mesh: MeshArgs,
}

/// How long to wait for the running nodes to follow a step. Nodes that are still behind are then named.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between polls for whether the nodes have followed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The members that are behind, as `ROLE/NAME`, each with the reason.
type Lagging = BTreeMap<String, String>;

/// Begins, repeats or finishes the replacement.
///
/// # Errors
/// No node responds, the mesh is not ready for this step, or the CA's files cannot be written.
pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let authority = args.mesh.authority.open()?;
    let mut node = args.mesh.connect(&authority).await?;
    adopt_newer_list(&authority, &mut node, output).await?;
    if !args.force {
        let inventory = Inventory::collect(&authority, Some(&mut node)).await?;
        match (args.finish, authority.is_replacing()) {
            (false, false) => check_can_begin(&authority, &inventory)?,
            (true, true) => check_can_finish(&authority, &inventory)?,
            // The step is repeated.
            _ => {}
        }
    }
    let list = if args.finish { authority.finish_replacement()? } else { authority.begin_replacement()? };
    node.revoke(&list).await.map_err(|error| {
        Problem::new(
            Exit::NoNode,
            format!("the authority has changed here, but no node knows it yet: {error}"),
        )
        .hint("run this command again")
    })?;
    let authority = authority.current();
    let old = list.replaces().filter(|_| args.finish).map(|old| old.to_string());
    let (inventory, running) = wait_for_nodes(&authority, old.as_deref(), &mut node).await?;
    node.close().await;
    let mut lagging = if args.finish { Lagging::new() } else { outdated(&authority, &inventory) };
    let code = if running.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(Exit::Failed as u8) };
    lagging.extend(running);
    if output == OutputFormat::Json {
        output::json(&json!({
            "mesh": authority.mesh(), "authority": list.authority().to_string(), "finished": args.finish,
            "lagging": lagging, "gaps": inventory.gaps,
        }))?;
    } else {
        print(&args, authority.mesh(), &lagging)?;
        inventory.gaps.iter().for_each(|gap| notice(gap, output));
    }
    Ok(code)
}

/// Checks that all nodes can follow, and that one of them will have the new key.
fn check_can_begin(authority: &Authority, inventory: &Inventory) -> Result<(), Problem> {
    let silent = inventory.nodes.iter().filter_map(|(name, report)| Some((name, report.as_ref().err()?)));
    let silent: Lagging = silent.map(|(name, why)| (format!("node/{name}"), why.clone())).collect();
    if !silent.is_empty() {
        return Err(not_ready("not all nodes can follow a replacement of the authority", &silent)
            .add_hint("upgrade or repair them first: an older version would not enforce later revocations"));
    }
    let signer = authority.signer().to_string();
    let mut issuers = inventory.nodes.values().flatten().filter_map(|report| report.issuer.as_ref());
    if !issuers.any(|issuer| issuer.signer == signer) {
        return Err(Problem::new(
            Exit::Failed,
            "no running node has the root key, so none could issue the new certificates",
        )
        .hint(
            "start a node with this data directory, and keep it running until the replacement is finished",
        ));
    }
    Ok(())
}

/// Checks that no known member depends on the old CA.
fn check_can_finish(authority: &Authority, inventory: &Inventory) -> Result<(), Problem> {
    let mut lagging = outdated(authority, inventory);
    lagging.extend(lagging_nodes(authority, None, inventory));
    if lagging.is_empty() && inventory.gaps.is_empty() {
        return Ok(());
    }
    let problem = not_ready("members may still depend on the old authority", &lagging);
    Err(inventory.gaps.iter().fold(problem, Problem::add_hint).add_hint(
        "make running nodes retry: qmesh ca rotate\n\
         or revoke members that are gone, or shut them out: qmesh ca rotate --finish --force",
    ))
}

fn not_ready(what: &str, lagging: &Lagging) -> Problem {
    let problem = Problem::new(Exit::Failed, what).facts(json!({"lagging": lagging}));
    lagging.iter().fold(problem, |problem, (member, why)| problem.add_hint(format!("{member}: {why}")))
}

/// Waits, with a timeout, until no running node is behind. Returns the last inventory, and such nodes.
async fn wait_for_nodes(
    authority: &Authority,
    retired: Option<&str>,
    node: &mut ControlClient,
) -> anyhow::Result<(Inventory, Lagging)> {
    let deadline = Instant::now() + FOLLOW_TIMEOUT;
    loop {
        let inventory = Inventory::collect(authority, Some(node)).await?;
        let lagging = lagging_nodes(authority, retired, &inventory);
        if lagging.is_empty() || Instant::now() >= deadline {
            return Ok((inventory, lagging));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The running nodes that have no certificate from the new root, or still trust the `retired` root.
fn lagging_nodes(authority: &Authority, retired: Option<&str>, inventory: &Inventory) -> Lagging {
    let root = authority.root_id().to_string();
    let why = |report: &CertificateReport| {
        if !report.trusted.contains(&root) {
            Some("it does not trust the new authority: if its files are read-only, renew and replace them")
        } else if report.authority.as_ref() != Some(&root) {
            Some("it has not renewed its certificate: `qmesh events` gives the reason")
        } else if report.trusted.iter().any(|trusted| Some(trusted.as_str()) == retired) {
            Some("it still trusts the old authority: if its files are read-only, replace authority.pem")
        } else if report.issuer.as_ref().is_some_and(|issuer| issuer.is_replaced) {
            Some("its own authority is still the old one: a copy of the root needs the new authority.key.pem")
        } else {
            None
        }
    };
    let lagging = inventory.nodes.iter().filter_map(|(name, report)| {
        let why = report.as_ref().map_or_else(|silent| Some(silent.as_str()), why)?;
        Some((format!("node/{name}"), why.to_owned()))
    });
    lagging.collect()
}

/// The owners of valid certificates from the old root.
fn outdated(authority: &Authority, inventory: &Inventory) -> Lagging {
    let root = authority.root_id().to_string();
    let outdated = inventory.issued().filter(|info| State::of(info, &root) == State::Outdated);
    let why = |role: &str| match role {
        "client" => "run any command as this client, or renew its files with `qmesh ca issue NAME --renew`",
        _ => "start the node, or renew its files with `qmesh ca issue NAME --renew`",
    };
    outdated.map(|info| (format!("{}/{}", info.role, info.name), why(&info.role).to_owned())).collect()
}

fn print(args: &Args, mesh: &str, lagging: &Lagging) -> anyhow::Result<()> {
    let mesh = bold(mesh);
    if args.finish {
        output::line(format!("mesh {mesh} has retired its old authority"))?;
    } else {
        let dir = text::path(&args.mesh.authority.dir());
        output::line(format!("mesh {mesh} has a new authority, and still trusts the old one"))?;
        output::line(format!("Back up {dir}, which has the new key."))?;
    }
    if !lagging.is_empty() {
        output::line(format!("\nNot done yet: {}", text::count(lagging.len(), "member")))?;
    }
    for (member, why) in lagging {
        output::line(format!("  {member}: {why}"))?;
    }
    if !args.finish {
        let next = format!("{} ca rotate --finish{}", text::program(), args.mesh.authority.flags());
        output::line(format!("\nNext, when all members have moved:\n\n  {}", bold(&next)))?;
    }
    Ok(())
}
