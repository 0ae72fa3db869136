//! `qmesh drain` and `qmesh undrain`: take a node, or one service on it, out of use and back.

mod mailboxes;

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use qmesh::{
    diagnostics::{ControlClient, ServiceInfo},
    policy::{Change, Drained, DrainedLoad, PolicyStatus},
};
use qmesh_services::mailbox;
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use tokio::time::{Instant, sleep};

use self::mailboxes::Location;
use super::policy::change::{Editor, STATUS_INTERVAL, exit_code, is_everywhere, report};
use crate::{
    connect::operator::OperatorArgs,
    parse::{durations, names},
};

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
    let services =
        if args.force { Vec::new() } else { check(&mut editor.node, &mut drained, output).await? };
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
    let (mut warning, mut is_unlisted) = (None, false);
    // A node may have mailboxes that it does not serve.
    if handing_over.is_empty() && drained.covers(&drained.node, mailbox::SERVICE) {
        match mailboxes::locate(&mut editor.node, &drained.node).await? {
            Location::OnNode if is_live(&status, &drained.node) => {
                handing_over.extend([mailbox::SERVICE.to_owned()])
            }
            Location::OnNode => warning = Some("its mailboxes have not moved".to_owned()),
            Location::Unknown(why) => warning = Some(format!("it may have mailboxes ({why})")),
            Location::Unlisted => is_unlisted = true,
            Location::Elsewhere => {}
        }
    }
    let is_done =
        wait_until_idle(&mut editor.node, &mut status, &drained, handing_over, args.timeout).await?;
    editor.node.close().await;
    report(has_changed, &status, output)?;
    if let Some(why) = status.too_old.get(&drained.node) {
        let what = format!("{} keeps its keys: {why}", drained.node);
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
    let mut records = status.store_records.get(&drained.node).into_iter().flatten();
    if is_unlisted && records.any(|it| it == mailbox::STORE_RECORD) {
        warning = Some("it has served mailboxes, and no running instance confirms their move".to_owned());
    }
    if let Some(why) = &warning {
        output::notice(&format!("warning: {}: keep its data, because {why}", drained.node), output);
    }
    if output == OutputFormat::Table {
        let service = drained.service.as_ref().map(|service| format!(" {service}")).unwrap_or_default();
        let undrain = format!("{} undrain {}{service}", text::program(), drained.node);
        let state = if is_live(&status, &drained.node) {
            if warning.is_some() { "has no calls" } else { "idle" }
        } else {
            "not running, so its stored data stays there"
        };
        output::line(format!("{drained} is drained and {state}; to put it back: {undrain}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Updates `status` until the instances are idle. Returns false after `timeout`.
///
/// An instance that disappears takes its calls with it, but only a report ends a handover: its own, or its peers'.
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
        if !is_live(status, &drained.node)
            && handing_over.contains(mailbox::SERVICE)
            && mailboxes::locate(node, &drained.node).await? == Location::Elsewhere
        {
            handing_over.remove(mailbox::SERVICE);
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
async fn check(
    node: &mut ControlClient,
    drained: &mut Drained,
    output: OutputFormat,
) -> anyhow::Result<Vec<String>> {
    let nodes: BTreeSet<_> = node.nodes().await?.into_iter().map(|node| node.name).collect();
    drained.node = names::resolve("node", &drained.node, &nodes)?;
    let (mut services, in_use) = (node.services().await?, node.policy_status().await?.in_use);
    services.retain(|service| service.nodes.contains(&drained.node));
    if let Some(typed) = &drained.service {
        let served = services.iter().map(|service| service.name.clone()).collect();
        drained.service = Some(names::resolve("service", typed, &served)?);
    }
    if services.iter().any(|it| it.name == mailbox::SERVICE && drained.covers(&drained.node, &it.name)) {
        mailboxes::check(node, &drained.node, output).await?;
    }
    let mut affected = Vec::new();
    // The routes of an HTTP service, for example, are in a companion that only instances with the same routes share.
    let is_companion = |name: &String| {
        let is_main =
            |main: &ServiceInfo| name.strip_prefix(&main.name).is_some_and(|it| it.starts_with('.'));
        services.iter().any(|it| it.name == *name && it.internal) && services.iter().any(is_main)
    };
    for (service, nodes) in in_use.into_iter().filter(|(service, _)| !is_companion(service)) {
        match nodes.iter().filter(|node| drained.covers(node, &service)).count() {
            0 => {}
            all if all == nodes.len() => return Err(last_instance(drained, &service).into()),
            _ => affected.push(service),
        }
    }
    Ok(affected)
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
