//! `qmesh ca rotate`: replaces the root CA of a running mesh.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use qmesh::{
    Authority,
    diagnostics::{CertificateReport, ControlClient},
    policy::Change,
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, bold, notice},
    text,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    MeshArgs,
    inventory::{Inventory, State},
    revoke::adopt_newer_list,
};

/// Arguments of `qmesh ca rotate`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Stop trusting the old CA, once every member has a certificate from the new one.
    #[arg(long)]
    finish: bool,
    /// Begin despite the reported risks. With --finish, shut out all members that have not moved and are not
    /// running. Running nodes are always checked.
    #[arg(long)]
    force: bool,
    /// Finish although the records of issued certificates are incomplete. Known members are still checked.
    #[arg(long, requires = "finish")]
    ignore_gaps: bool,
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
    let mut authority = args.mesh.authority.open()?;
    // Resume first: the mesh may already have the new root's list, which the old key cannot adopt.
    if authority.has_interrupted_replacement()? {
        authority.begin_replacement()?;
        authority = authority.current();
        notice("resumed an interrupted replacement of the authority", output);
    }
    let mut node = args.mesh.connect(&authority).await?;
    adopt_newer_list(&authority, &mut node, output).await?;
    let inventory = Inventory::collect(&authority, Some(&mut node)).await?;
    match (args.finish, authority.is_replacing()) {
        (false, false) => check_can_begin(&args, &authority, &inventory)?,
        (true, true) => {
            check_can_finish(&args, &authority, &inventory)?;
            renew_policy(&authority, &mut node).await?;
        }
        // The step is repeated.
        _ => {}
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

/// Signs the mesh's policy with the new root, while nodes still accept the old signature.
async fn renew_policy(authority: &Authority, node: &mut ControlClient) -> anyhow::Result<()> {
    if node.policy_status().await?.number > 0 {
        node.change_policy(authority, &Change::Renew).await.map_err(|error| {
            Problem::new(Exit::Failed, format!("cannot sign the policy with the new authority: {error}"))
        })?;
    }
    Ok(())
}

/// Checks that all nodes can follow, that one of them will have the new key, and that external clients will
/// accept the new chains.
fn check_can_begin(args: &Args, authority: &Authority, inventory: &Inventory) -> anyhow::Result<()> {
    let unable = unable_to_follow(inventory, authority.replacement_chain_growth()?);
    if !unable.is_empty() {
        return Err(not_ready("not all nodes can follow a replacement of the authority", &unable)
            .add_hint("upgrade, repair or stop them first")
            .into());
    }
    // Report these together, because one flag overrides them.
    let mut risks = Vec::new();
    let signer = authority.signer().to_string();
    let mut issuers = inventory.nodes.values().flatten().filter_map(|report| report.issuer.as_ref());
    if !issuers.any(|issuer| issuer.signer == signer) {
        risks.push(
            "no running node has the root key, so none could issue the new certificates: start a node with \
             this data directory, and keep it running until the replacement is finished"
                .to_owned(),
        );
    }
    risks.extend(beyond_path_length(authority, inventory).map(|nodes| {
        format!(
            "the old root's path length does not allow a cross certificate: external clients such as curl \
             will reject {nodes} until they have the new authority.pem"
        )
    }));
    if risks.is_empty() || args.force {
        return Ok(());
    }
    let problem = Problem::new(Exit::Failed, "replacing the authority now may interrupt service");
    Err(risks.iter().fold(problem, Problem::add_hint).add_hint("to accept that, add --force").into())
}

/// The running nodes that gave no report, or whose gossip record cannot grow by `growth` bytes.
fn unable_to_follow(inventory: &Inventory, growth: usize) -> Lagging {
    let unable = inventory.nodes.iter().filter_map(|(name, report)| {
        let why = match report {
            Err(silent) => silent.clone(),
            Ok(report) if report.spare_record_bytes < growth => format!(
                "its gossip record has {} bytes left, and the new chain needs {growth}: move services to \
                 another node",
                report.spare_record_bytes
            ),
            Ok(_) => return None,
        };
        Some((format!("node/{name}"), why))
    });
    unable.collect()
}

/// Describes the nodes whose new chains will be longer than the old root allows, if there are any.
fn beyond_path_length(authority: &Authority, inventory: &Inventory) -> Option<&'static str> {
    let root = authority.root_id().to_string();
    let mut usable = inventory.issued().filter(|info| State::of(info, &root).is_usable());
    match authority.root_path_length()? {
        0 => Some("all nodes"),
        1 if usable.any(|info| info.role == "authority" || info.issued_by.is_some()) => {
            Some("the nodes under intermediate CAs")
        }
        _ => None,
    }
}

/// Checks that no member depends on the old CA. No flag skips the check of the running nodes.
fn check_can_finish(args: &Args, authority: &Authority, inventory: &Inventory) -> Result<(), Problem> {
    let running = lagging_nodes(authority, None, inventory);
    let absent = if args.force { Lagging::new() } else { outdated(authority, inventory) };
    let gaps: Vec<_> = inventory.gaps.iter().filter(|_| !args.force && !args.ignore_gaps).collect();
    let advice = if !running.is_empty() {
        "make running nodes retry with `qmesh ca rotate`, or stop or revoke them"
    } else if !absent.is_empty() {
        "revoke members that are gone, or shut them out: qmesh ca rotate --finish --force"
    } else if !gaps.is_empty() {
        "all known members have moved; to shut out unknown ones: qmesh ca rotate --finish --ignore-gaps"
    } else {
        return Ok(());
    };
    let lagging: Lagging = absent.into_iter().chain(running).collect();
    let problem = not_ready("members may still depend on the old authority", &lagging);
    Err(gaps.into_iter().fold(problem, Problem::add_hint).add_hint(advice))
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

/// The owners of valid or renewable certificates from the old root.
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
