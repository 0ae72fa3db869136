//! Connections to every instance of some durable services, and the commands that pause and resume them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use futures_util::future::join_all;
use qmesh::{
    diagnostics::{About, ControlClient, ControlError, NodeInfo, ServiceInfo},
    durable::STATE_PREFIX,
};
use qmesh_services::mailbox;
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::OutputFormat,
};
use serde_json::{Value, json};

use super::{
    connection::{Connection, explain_missing},
    print::report,
};
use crate::{
    connect::{self, Target, identity::client_identity},
    stock_calls::{TIMEOUTS, serving_nodes},
};

/// The flags of a command that needs every instance.
#[derive(Debug, clap::Args)]
pub(crate) struct MeshTarget {
    /// Continue without this node, which has stopped. Make sure that it no longer runs.
    #[arg(long, value_name = "NODE")]
    pub(crate) without: Vec<String>,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Arguments of `qmesh state pause` and `resume`.
#[derive(Debug, clap::Args)]
pub(super) struct PauseArgs {
    /// The durable services.
    #[arg(value_name = "SERVICE", required_unless_present = "all")]
    services: Vec<String>,
    /// All durable services, including maps and documents.
    #[arg(long, conflicts_with = "services")]
    all: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) struct Instances {
    /// The node whose directory lists the instances.
    pub(crate) entry: ControlClient,
    /// The nodes of each service. Each has at least one.
    pub(crate) services: BTreeMap<String, Vec<String>>,
    /// By node.
    connections: BTreeMap<String, Connection>,
}

pub(super) async fn pause(args: PauseArgs, is_paused: bool, output: OutputFormat) -> anyhow::Result<()> {
    let mut instances = Instances::connect(&args.target, (!args.all).then_some(&args.services)).await?;
    let names = Vec::from_iter(instances.services.keys().cloned());
    anyhow::ensure!(!names.is_empty(), Problem::new(Exit::NotSent, "no node serves a durable service"));
    if args.all {
        instances.require_all_stores(|service| service != mailbox::SERVICE).await?;
    }
    instances.set_paused(is_paused, false).await.context("only some of the services may have followed")?;
    instances.close().await;
    let done = if is_paused { "paused" } else { "resumed" };
    report(&json!({ done: names }), &format!("{done} {}", names.join(", ")), output)
}

/// The error of a command that needs all stores.
pub(crate) fn unusable_store(service: &str, node: &str) -> Problem {
    Problem::new(Exit::NotSent, format!("the store of {service} on {node} is not usable"))
        .hint("`qmesh doctor` says why; to go on without it, name the other services")
}

impl MeshTarget {
    /// Says how a command with these flags goes on without a node.
    pub(crate) fn remedy(node: &str) -> String {
        format!("add `--without {node}`")
    }
}

impl Instances {
    /// Connects to the instances of these services, or of all durable services.
    pub(crate) async fn connect(target: &Target, wanted: Option<&[String]>) -> anyhow::Result<Self> {
        let caller = client_identity(&target.identity)?;
        let entry = Box::pin(target.connect_as(&caller)).await?;
        let mut this = Self { entry, services: BTreeMap::new(), connections: BTreeMap::new() };
        let served = this.entry.services().await?;
        let all =
            served.iter().filter_map(|service| Some(service.name.strip_prefix(STATE_PREFIX)?.to_owned()));
        for service in wanted.map_or_else(|| all.collect(), <[_]>::to_vec) {
            let admin = format!("{STATE_PREFIX}{service}");
            let nodes = match serving_nodes(&mut this.entry, &admin, ".durable(store)").await {
                Ok(nodes) => nodes,
                Err(error) => return Err(explain_missing(&mut this.entry, &service, error).await?),
            };
            for node in nodes {
                if !this.connections.contains_key(&node) {
                    let client = Box::pin(connect::to_node_known_by(&mut this.entry, &caller, &node)).await?;
                    this.connections.insert(node.clone(), Connection { client, admin: admin.clone() });
                }
                let methods = this.at(&service, &node).client.methods(&admin, TIMEOUTS.answer).await?;
                let methods =
                    BTreeSet::from_iter(methods.map_err(Problem::from)?.into_iter().map(|it| it.name));
                // The name of an ordinary service may have the same prefix.
                if wanted.is_some() || ["show", "export"].iter().all(|it| methods.contains(*it)) {
                    let nodes = this.services.entry(service.clone()).or_default();
                    nodes.extend((!nodes.contains(&node)).then_some(node));
                }
            }
        }
        Ok(this)
    }

    /// The nodes that have stopped responding.
    pub(crate) async fn dead_nodes(&mut self) -> Result<Vec<NodeInfo>, ControlError> {
        Ok(self.entry.about().await?.gone)
    }

    /// Fails if a node with one of the covered services has stopped responding. It may still write to a shared
    /// store, or have the only copy of its data. `remedy` says how to go on without a node.
    pub(crate) async fn require_all_nodes(
        &mut self,
        without: &[String],
        is_covered: impl Fn(&str) -> bool,
        remedy: impl Fn(&str) -> String,
    ) -> anyhow::Result<()> {
        for node in self.dead_nodes().await? {
            if let Some(service) = node.services.iter().find(|service| is_covered(service))
                && !without.contains(&node.name)
            {
                let name = &node.name;
                let service = service.trim_start_matches(STATE_PREFIX);
                let hint = format!("start it, or make sure that it no longer runs and {}", remedy(name));
                let what = format!("{name} served {service}, and has stopped responding");
                return Err(Problem::new(Exit::NotSent, what).hint(hint).into());
            }
        }
        Ok(())
    }

    /// Fails if one of the covered services is missing from the directory, because its store has not opened.
    pub(crate) async fn require_all_stores(
        &mut self,
        is_covered: impl Fn(&str) -> bool,
    ) -> anyhow::Result<()> {
        for (node, about) in self.entry.abouts().await? {
            // The directory still has the services of a node that does not answer.
            let mut services = about.iter().flat_map(About::services_with_stores);
            if let Some(service) = services.find(|it| is_covered(it) && !self.services.contains_key(*it)) {
                return Err(unusable_store(service, &node).into());
            }
        }
        Ok(())
    }

    /// An instance that has joined the directory since the connections were made, as `SERVICE on NODE`.
    pub(crate) async fn find_new(&mut self) -> anyhow::Result<Option<String>> {
        Ok(self.entry.services().await?.iter().find_map(|ServiceInfo { name, nodes, .. }| {
            let (service, known) = self.services.get_key_value(name.strip_prefix(STATE_PREFIX)?)?;
            let node = nodes.iter().find(|node| !known.contains(node))?;
            Some(format!("{service} on {node}"))
        }))
    }

    pub(super) fn at(&mut self, service: &str, node: &str) -> &mut Connection {
        self.connections.get_mut(node).expect("each instance has a connection").of(service)
    }

    /// The connection to one instance of a service.
    pub(crate) fn any(&mut self, service: &str) -> &mut Connection {
        let node = self.services[service][0].clone();
        self.at(service, &node)
    }

    pub(crate) async fn set_paused(&mut self, is_paused: bool, is_restore: bool) -> anyhow::Result<()> {
        for (service, nodes) in self.services.clone() {
            for node in nodes {
                let arguments = json!({ "is_paused": is_paused, "is_restore": is_restore });
                let paused = self.at(&service, &node).call::<()>("pause", arguments);
                paused.await.with_context(|| format!("{service} on {node}"))?;
            }
        }
        Ok(())
    }

    /// Holds back or releases the commits of all instances. Returns the commit count of each `SERVICE on NODE`.
    /// Two equal counts prove that the instance has not committed between them.
    pub(crate) async fn hold(&mut self, is_held: bool) -> anyhow::Result<BTreeMap<String, Value>> {
        let services = &self.services;
        let nodes = self.connections.iter_mut().map(async |(node, connection)| {
            let mut commits = Vec::new();
            for (service, _) in services.iter().filter(|(_, nodes)| nodes.contains(node)) {
                let instance = format!("{service} on {node}");
                let count = connection.of(service).call("hold", json!({ "is_held": is_held })).await;
                commits.push((instance.clone(), count.context(instance)?));
            }
            anyhow::Ok(commits)
        });
        let mut commits = BTreeMap::new();
        for of_node in join_all(nodes).await {
            commits.extend(of_node?);
        }
        Ok(commits)
    }

    pub(crate) async fn close(self) {
        let clients = self.connections.into_values().map(|it| it.client).chain([self.entry]);
        join_all(clients.map(ControlClient::close)).await;
    }
}
