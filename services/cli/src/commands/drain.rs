//! `qmesh drain` and `qmesh undrain`: take a node, or one service on it, out of use and back.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use qmesh::{
    ControlClient,
    policy::{Change, Drained, DrainedLoad, PolicyStatus},
};
use qmesh_services::mailbox;
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use tokio::time::{Instant, sleep};

use super::policy::change::{Editor, STATUS_INTERVAL, exit_code, is_everywhere, report};
use crate::{
    connect::operator::OperatorArgs,
    parse::{durations, names},
};

/// Timeout for the reports of the mailbox instances.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `qmesh drain`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Callers stop choosing the instances, and their keys and mailboxes move to other instances. Calls and streams \
in progress go on. A drain lasts until `qmesh undrain`, also if the node restarts."
)]
pub(crate) struct Args {
    #[command(flatten)]
    instances: Instances,
    /// Drain also the last instance of a service, or a node that is not running.
    #[arg(long)]
    force: bool,
    /// How long to wait for calls, streams, entities and mailboxes to leave. Exits with code 9 if some remain.
    #[arg(long, default_value = "60s", value_parser = durations::parse_seconds, value_name = "DURATION")]
    timeout: Duration,
}

/// Arguments that select instances.
#[derive(Debug, clap::Args)]
pub(crate) struct Instances {
    /// The name of the node.
    #[arg(value_name = "NAME", value_parser = names::parse_exact)]
    name: names::Name,
    /// One service of the node (default: all).
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    #[command(flatten)]
    mesh: OperatorArgs,
}

/// Drains the instances, and waits until they are idle.
///
/// # Errors
/// There is no such instance, it is the last one, or it stays busy.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut drained = args.instances.selected(output);
    let mut editor = Editor::connect(&args.instances.mesh).await?;
    let services = if args.force { Vec::new() } else { check(&mut editor.node, &mut drained).await? };
    // The node may fail before its first report, so assume that its mailboxes have to move.
    let mut handing_over = served(&mut editor.node, &drained).await?;
    handing_over.retain(|service| service == mailbox::SERVICE);
    let (has_changed, mut status) = editor.change(Change::Drain(drained.clone())).await?;
    // A concurrent drain may have taken the other instances since the check.
    if let Some(service) =
        services.iter().find(|service| has_changed && !status.in_use.contains_key(*service))
    {
        editor.change(Change::Undrain(drained.clone())).await?;
        return Err(last_instance(&drained, service).into());
    }
    if handing_over.is_empty()
        && is_live(&status, &drained.node)
        && has_unserved_mailboxes(&mut editor.node, &drained, output).await?
    {
        handing_over.insert(mailbox::SERVICE.to_owned());
    }
    let is_done =
        wait_until_idle(&mut editor.node, &mut status, &drained, handing_over, args.timeout).await?;
    editor.node.close().await;
    report(has_changed, &status, output)?;
    if let Some(why) = status.too_old.get(&drained.node) {
        let what = format!("{} keeps its keys, and only newer callers avoid it: {why}", drained.node);
        return Err(Problem::new(Exit::Failed, what).into());
    }
    if !is_done {
        let mut problem =
            Problem::new(Exit::InProgress, format!("{drained} is draining, but is not known to be idle"));
        if remaining(&status, &drained).is_empty() {
            let why = status
                .lagging
                .get(&drained.node)
                .map_or("the node or its service has stopped, or is unreachable", String::as_str);
            problem = problem
                .hint(format!("{}: {why}", drained.node))
                .add_hint("keep its data, bring it back, and repeat this command");
        }
        return Err(remaining(&status, &drained).into_iter().fold(problem, Problem::add_hint).into());
    }
    if output == OutputFormat::Table {
        let service = drained.service.as_ref().map(|service| format!(" {service}")).unwrap_or_default();
        let undrain = format!("{} undrain {}{service}", text::program(), drained.node);
        let state = if is_live(&status, &drained.node) {
            "idle"
        } else {
            "not running, so its stored data stays there"
        };
        output::line(format!("{drained} is drained and {state}; to put it back: {undrain}"))?;
    }
    Ok(exit_code(!status.is_minority()))
}

/// Updates `status` until the instances are idle. Returns false after `timeout`.
///
/// An instance that disappears takes its calls with it, but only its own report ends a handover.
async fn wait_until_idle(
    node: &mut ControlClient,
    status: &mut PolicyStatus,
    drained: &Drained,
    mut handing_over: BTreeSet<String>,
    timeout: Duration,
) -> anyhow::Result<bool> {
    let started = Instant::now();
    loop {
        let is_lagging = status.lagging.contains_key(&drained.node);
        if is_live(status, &drained.node) && !is_lagging {
            if !handing_over.is_empty() {
                handing_over = &handing_over - &served(node, drained).await?;
            }
            let busy = status.busy.iter().filter(|it| drained.covers(&it.node, &it.service));
            handing_over.extend(busy.filter(|it| it.hand_over.is_some()).map(|it| it.service.clone()));
        }
        let is_idle = !is_lagging && handing_over.is_empty() && remaining(status, drained).is_empty();
        if is_idle || started.elapsed() >= timeout {
            return Ok(is_idle);
        }
        sleep(STATUS_INTERVAL).await;
        *status = node.policy_status().await?;
    }
}

/// The services of the drained instances that are in the directory.
async fn served(node: &mut ControlClient, drained: &Drained) -> anyhow::Result<BTreeSet<String>> {
    let services = node.services().await?.into_iter();
    Ok(services
        .filter(|it| it.nodes.iter().any(|node| drained.covers(node, &it.name)))
        .map(|it| it.name)
        .collect())
}

/// Whether other instances report that the node's file has mailboxes, although it does not serve them.
async fn has_unserved_mailboxes(
    node: &mut ControlClient,
    drained: &Drained,
    output: OutputFormat,
) -> anyhow::Result<bool> {
    if !drained.covers(&drained.node, mailbox::SERVICE)
        || node.services().await?.iter().all(|it| it.name != mailbox::SERVICE)
    {
        return Ok(false);
    }
    // To drain a node without the service needs neither rights to it nor a working instance.
    let reports = mailbox_reports(node).await?.unwrap_or_else(|why| {
        output::notice(
            &format!("warning: cannot check whether {} has mailboxes: {why}", drained.node),
            output,
        );
        Vec::new()
    });
    Ok(reports.iter().any(|it| it.is_shared != Some(true) && it.away.contains(&drained.node)))
}

/// The reports of all mailbox instances, or why the call has failed.
async fn mailbox_reports(
    node: &mut ControlClient,
) -> anyhow::Result<Result<Vec<mailbox::NodeReport>, String>> {
    Ok(match node.call(mailbox::SERVICE, "overview", serde_json::json!({}), OVERVIEW_TIMEOUT).await? {
        Ok(overview) => Ok(serde_json::from_value(overview)?),
        Err(why) => Err(why.to_string()),
    })
}

fn is_live(status: &PolicyStatus, node: &str) -> bool {
    status.in_force.iter().chain(status.lagging.keys()).chain(status.too_old.keys()).any(|it| it == node)
}

/// Ends a drain.
///
/// # Errors
/// The CA cannot sign, or no node responds.
pub(crate) async fn undo(instances: Instances, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let drained = instances.selected(output);
    let mut editor = Editor::connect(&instances.mesh).await?;
    let (has_changed, status) = editor.change(Change::Undrain(drained.clone())).await?;
    editor.node.close().await;
    if !has_changed && !status.drained.is_empty() {
        let all: Vec<_> = status.drained.iter().map(ToString::to_string).collect();
        output::notice(&format!("warning: {drained} is not drained; drained: {}", all.join(", ")), output);
    }
    report(has_changed, &status, output)?;
    Ok(exit_code(is_everywhere(&status)))
}

/// Checks that the instances exist, and that each of their services keeps another one. Returns the services.
async fn check(node: &mut ControlClient, drained: &mut Drained) -> anyhow::Result<Vec<String>> {
    let nodes: BTreeSet<_> = node.nodes().await?.into_iter().map(|node| node.name).collect();
    drained.node = names::resolve("node", &drained.node, &nodes)?;
    let (mut services, in_use) = (node.services().await?, node.policy_status().await?.in_use);
    services.retain(|service| service.nodes.contains(&drained.node));
    if let Some(typed) = &drained.service {
        let served = services.iter().map(|service| service.name.clone()).collect();
        drained.service = Some(names::resolve("service", typed, &served)?);
    }
    if services.iter().any(|it| it.name == mailbox::SERVICE && drained.covers(&drained.node, &it.name)) {
        check_mailboxes(node, &drained.node).await?;
    }
    let mut affected = Vec::new();
    for (service, nodes) in in_use {
        match nodes.iter().filter(|node| drained.covers(node, &service)).count() {
            0 => {}
            all if all == nodes.len() => return Err(last_instance(drained, &service).into()),
            _ => affected.push(service),
        }
    }
    Ok(affected)
}

/// Checks that the instances whose cooperation a handover needs respond, and are new enough.
async fn check_mailboxes(node: &mut ControlClient, drained: &str) -> anyhow::Result<()> {
    let unchecked = |why: &str| {
        Problem::new(Exit::Failed, format!("cannot check that the mailboxes of {drained} can move: {why}"))
            .hint("the rules must let this client call mailbox.Mailbox/overview, and those nodes call mailbox.Mailbox/*")
            .add_hint("--force skips all checks")
    };
    let reports = mailbox_reports(node).await?.map_err(|why| unchecked(&why))?;
    let has_successor = reports.iter().any(|it| it.node != drained && it.silent.is_none());
    if let Some(why) =
        reports.iter().filter(|it| it.node == drained || !has_successor).find_map(|it| it.silent.as_ref())
    {
        return Err(unchecked(why).into());
    }
    let mut needed = reports.iter().filter(|it| it.node == drained || it.is_shared == Some(true));
    let Some(old) = needed.find(|it| it.silent.is_none() && !it.follows_drains) else { return Ok(()) };
    let what = format!("the version of qmesh on {} does not move mailboxes in a drain", old.node);
    let hint = format!("upgrade it, or stop {drained} instead, which hands them over");
    Err(Problem::new(Exit::Failed, what).hint(hint).into())
}

fn last_instance(drained: &Drained, service: &str) -> Problem {
    let what = format!("{} has the last instance of {service} that is in use", drained.node);
    Problem::new(Exit::Failed, what).hint("start another instance, or add --force")
}

/// Describes the work that the instances still have.
fn remaining(status: &PolicyStatus, drained: &Drained) -> Vec<String> {
    let describe =
        |DrainedLoad { service, calls, streams, entities, hand_over, .. }: &DrainedLoad| match hand_over {
            Some(what) => format!("{service}: {what}"),
            None => format!("{service}: calls {calls}, streams {streams}, active entities {entities}"),
        };
    status.busy.iter().filter(|load| drained.covers(&load.node, &load.service)).map(describe).collect()
}

impl Instances {
    fn selected(&self, output: OutputFormat) -> Drained {
        let node = names::get_with_notice(&self.name, output);
        self.service.as_ref().map_or_else(|| Drained::node(&node), |service| Drained::service(&node, service))
    }
}
