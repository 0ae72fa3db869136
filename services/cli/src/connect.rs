//! Connects a command to a node of the mesh: the node that `--node` names, or else any node of this
//! host or of the local network.

mod address_files;
pub(crate) mod authority;
pub(crate) mod identity;
mod local_network;
pub(crate) mod operator;
mod race;
mod vacancy;

use std::{net::IpAddr, path::Path, time::Duration};

use clap::Args;
use qmesh::{
    Address,
    diagnostics::{ControlClient, ControlError, NodeInfo},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{OutputFormat, notice},
    text,
};
use tokio::time::sleep;

use self::{
    identity::{DataDir, IdentityArgs, NamedIdentity},
    race::{Candidate, FailedAttempt},
};
use crate::{health, parse::names};

/// Flags that select the node to connect to.
#[derive(Clone, Debug, Args)]
pub(crate) struct Target {
    /// The node to connect to, by name or HOST:PORT (default: any node on this host, or else in the local
    /// network)
    #[arg(long, env = "QMESH_NODE", hide_env_values = true, value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
}

/// Ends the heading of the flags that are flattened before it. clap would put all later arguments under it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = None::<&str>)]
pub(crate) struct EndOfHeading;

/// Connection timeout for an explicitly named node.
const NAMED_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Connection timeout for a node on this host or in the local network.
const NEARBY_NODE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Head start for nodes on this host. If one responds within it, the local network is not searched.
const LOCAL_HEAD_START: Duration = Duration::from_millis(300);
/// Timeout for searching the local network, where the first response takes about a second.
const MDNS_SEARCH_TIMEOUT: Duration = Duration::from_millis(2500);

/// Minimum length of a node id prefix.
const ID_CHARS_MIN: usize = 4;

// === impl Target ===

impl Target {
    /// Targets `node` if it is given, or else any node in the data directory or the local network.
    pub(crate) const fn by_data_dir(node: Option<String>, data_dir: DataDir) -> Self {
        Self { node, identity: IdentityArgs::of_data_dir(data_dir) }
    }

    /// Connects to the node.
    ///
    /// # Errors
    /// A [`Problem`] that lists what was tried.
    pub(crate) async fn connect(&self) -> anyhow::Result<ControlClient> {
        self.connect_as(&identity::client_identity(&self.identity)?).await
    }

    /// Connects to the node with this identity.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub(crate) async fn connect_as(&self, caller: &NamedIdentity) -> anyhow::Result<ControlClient> {
        match self.node.as_deref().map(str::trim).filter(|node| !node.is_empty()) {
            None => self.connect_to_any(caller).await,
            // Only an address can contain a colon.
            Some(text) if text.contains(':') => connect_to_address(caller, text).await,
            Some(name) => match self.connect_to_name(caller, name).await {
                // No node has this name, so try it as an IP address without a port.
                Err(_) if name.parse::<IpAddr>().is_ok() => connect_to_address(caller, name).await,
                found => found,
            },
        }
    }

    /// Connects directly to a node that the connected node does not know. Returns `None` if `--node` was
    /// given, since the user then asked for that node's view of the mesh.
    ///
    /// # Errors
    /// As [`connect`](Self::connect). The error includes what is known about the node `name`.
    pub(crate) async fn connect_to_unknown(&self, name: &str) -> Option<anyhow::Result<ControlClient>> {
        if self.node.is_some() {
            return None;
        }
        let caller = match identity::client_identity(&self.identity) {
            Ok(caller) => caller,
            Err(error) => return Some(Err(error)),
        };
        Some(self.connect_to_name(&caller, name).await)
    }

    /// Fails over to another node after the connection was lost, and prints a notice. There is no failover if
    /// the user named a node.
    ///
    /// # Errors
    /// As [`connect`](Self::connect). If the user named a node, returns the original error, `lost`.
    pub(crate) async fn reconnect(
        &self,
        lost: ControlError,
        output: OutputFormat,
    ) -> anyhow::Result<ControlClient> {
        self.reconnect_with(Box::pin(self.connect()), lost, output).await
    }

    async fn reconnect_with(
        &self,
        connecting: impl Future<Output = anyhow::Result<ControlClient>>,
        lost: ControlError,
        output: OutputFormat,
    ) -> anyhow::Result<ControlClient> {
        if self.node.is_some() {
            return Err(lost.into());
        }
        let found = connecting.await?;
        notice(&format!("{lost}; asking {} instead", found.node()), output);
        Ok(found)
    }

    async fn connect_to_any(&self, caller: &NamedIdentity) -> anyhow::Result<ControlClient> {
        let local = address_files::read(&self.identity.data_dir.path, None);
        let head_start = if local.is_empty() { Duration::ZERO } else { LOCAL_HEAD_START };
        let mut attempts = race::Attempts::new();
        attempts.spawn(race::connect(caller.clone(), local, NEARBY_NODE_TIMEOUT));
        attempts.spawn(connect_in_local_network(caller.clone(), head_start));
        race::first_success(attempts).await.map_err(|tried| {
            let what = format!("no node of mesh `{}` answers", caller.identity.mesh());
            let next = "start one with `qmesh dev`, or name one: --node HOST:PORT";
            no_node_error(what, &tried, next).into()
        })
    }

    /// Connects to a node of this host by its name, or to a node that any other node knows by this
    /// name.
    async fn connect_to_name(&self, caller: &NamedIdentity, name: &str) -> anyhow::Result<ControlClient> {
        let local = address_files::read(&self.identity.data_dir.path, Some(&name.to_lowercase()));
        let last_address = local.first().map(|candidate| candidate.address.clone());
        let refusal = match race::connect(caller.clone(), local, NEARBY_NODE_TIMEOUT).await {
            Ok(client) if client.node() == name.to_lowercase() => return Ok(client),
            // The node was killed, and another one listens at its address now.
            Ok(_other) => None,
            Err(tried) => refusal(&tried, "runs here, at"),
        };
        // Other nodes may know another address for this node. If connecting through them fails too, report
        // the refusal, which is more useful than "unknown node".
        match (self.connect_through_directory(caller, name, last_address).await, refusal) {
            (Err(_), Some(refusal)) => Err(refusal.into()),
            (found, _) => found,
        }
    }

    /// Looks up the named node's addresses through any node, and connects to one. `last_address` is its last
    /// recorded address, if it ran on this host.
    async fn connect_through_directory(
        &self,
        caller: &NamedIdentity,
        name: &str,
        last_address: Option<Address>,
    ) -> anyhow::Result<ControlClient> {
        let mut any = self.connect_to_any(caller).await?;
        let nodes = any.nodes().await?;
        let Some(node) = find_node(&nodes, name) else {
            let about = any.about().await.ok();
            // `about` is the queried node's report on itself. Its `gone` lists the dead nodes.
            let gone = about.as_ref().map(|about| &about.gone[..]).unwrap_or_default();
            let problem = match (find_node(gone, name), last_address) {
                (Some(gone), _) => unresponsive_node_error(gone),
                (None, Some(address)) => killed_node_error(name, &address),
                (None, None) => unknown_node_error(name, any.node(), &nodes),
            };
            let is_refusing = about.is_some_and(|about| health::count_refused([&about]) > 0);
            let refusal_hint = "a running node is refused by its peers: qmesh doctor says why";
            return Err(if is_refusing { problem.add_hint(refusal_hint) } else { problem }.into());
        };
        connect_to_known(caller, node, name).await
    }
}

/// Looks up the node `name` through `client`, and opens a new connection to it.
///
/// # Errors
/// The node is unknown, or does not respond.
pub(crate) async fn to_node_known_by(
    client: &mut ControlClient,
    caller: &NamedIdentity,
    name: &str,
) -> anyhow::Result<ControlClient> {
    let nodes = client.nodes().await?;
    let node = find_node(&nodes, name).ok_or_else(|| unknown_node_error(name, client.node(), &nodes))?;
    connect_to_known(caller, node, name).await
}

/// Connects to a node from the node directory. `name` is the name that the user typed.
async fn connect_to_known(
    caller: &NamedIdentity,
    node: &NodeInfo,
    name: &str,
) -> anyhow::Result<ControlClient> {
    let addresses = node.addresses.iter().filter_map(|address| address.parse().ok());
    let candidates = addresses.map(|address| Candidate { name: Some(node.name.clone()), address }).collect();
    let no_response = || Problem::new(Exit::NoNode, format!("node `{name}` does not answer"));
    match race::connect(caller.clone(), candidates, NAMED_NODE_TIMEOUT).await {
        Ok(client) if client.node() == node.name => Ok(client),
        Ok(other) => Err(no_response().hint(format!("{} answers at its address", other.node())).into()),
        Err(tried) => Err(refusal(&tried, "runs at")
            .unwrap_or_else(|| with_attempt_hints(no_response(), &tried))
            .into()),
    }
}

/// The addresses of the nodes of this host.
pub(crate) fn local_addresses(data_dir: &Path) -> Vec<Address> {
    address_files::read(data_dir, None).into_iter().map(|candidate| candidate.address).collect()
}

/// Returns an error if one of the attempts in `tried` reached a node, but either side refused the other.
/// `runs_at` is the wording between the node's name and its address in the message.
fn refusal(tried: &[FailedAttempt], runs_at: &str) -> Option<Problem> {
    let (Candidate { name, address }, reason) =
        tried.iter().find_map(|tried| Some((&tried.candidate, tried.refusal()?)))?;
    let name = name.as_deref().unwrap_or("a node");
    let hint = format!(
        "if {name} belongs to another mesh, ask with a certificate of that mesh: --cert FILE\n\
         if the authority or the clock of this host has changed since {name} started, restart {name}"
    );
    Some(Problem::new(Exit::NoNode, format!("{name} {runs_at} {address}, but {reason}")).hint(hint))
}

/// Hint for a node that was killed.
const RESTART_HINT: &str = "check whether its process still runs, and restart it if not";

/// The error for a node that was recently alive.
fn unresponsive_node_error(gone: &NodeInfo) -> Problem {
    let since = text::duration_ms(gone.gone_ms.unwrap_or_default());
    Problem::new(Exit::NoNode, format!("{} stopped responding {since} ago", gone.name)).hint(RESTART_HINT)
}

/// The error for a node that ran on this host and exited without shutting down.
fn killed_node_error(name: &str, address: &Address) -> Problem {
    let what = format!("{name} ran here, at {address}, and no longer answers");
    Problem::new(Exit::NoNode, what).hint(RESTART_HINT)
}

/// The error for an unknown node name.
fn unknown_node_error(name: &str, queried_node: &str, nodes: &[NodeInfo]) -> Problem {
    let known = || nodes.iter().map(|node| node.name.as_str());
    let suggestion = names::did_you_mean(names::find(name, known()));
    let what = format!("{queried_node} knows no node `{name}`{suggestion}");
    let problem = Problem::new(Exit::NoNode, what).hint(format!("it knows {}", names::join(known())));
    let is_host = name == "localhost" || name.contains('.');
    if is_host { problem.add_hint(format!("an address needs a port: --node {name}:4433")) } else { problem }
}

/// The error for attempts that reached no node. If the command's own certificate is unusable, the error names
/// that cause instead of `what` and the advice `next`.
fn no_node_error(what: String, tried: &[FailedAttempt], next: &str) -> Problem {
    match tried.iter().find_map(FailedAttempt::certificate_problem) {
        Some(problem) => Problem::new(Exit::NoNode, problem),
        None => with_attempt_hints(Problem::new(Exit::NoNode, what), tried).add_hint(next),
    }
}

/// Adds a line for each node that was tried.
fn with_attempt_hints(problem: Problem, tried: &[FailedAttempt]) -> Problem {
    tried.iter().fold(problem, |problem, tried| problem.add_hint(tried.to_string()))
}

/// Finds a node by case-insensitive name or by id prefix. There is no fuzzy matching: the name may belong to
/// a node that is down, and another node must not respond in its place.
pub(crate) fn find_node<'a>(nodes: &'a [NodeInfo], typed: &str) -> Option<&'a NodeInfo> {
    let typed = typed.trim().to_lowercase();
    let mut by_id = nodes.iter().filter(|node| typed.len() >= ID_CHARS_MIN && node.id.starts_with(&typed));
    let unique_id_match = by_id.next().filter(|_| by_id.next().is_none());
    nodes.iter().find(|node| node.name == typed).or(unique_id_match)
}

/// Connects to any node that multicast DNS finds. Without multicast DNS, it finds none.
async fn connect_in_local_network(
    caller: NamedIdentity,
    head_start: Duration,
) -> Result<ControlClient, Vec<FailedAttempt>> {
    sleep(head_start).await;
    let found = local_network::search(&caller, MDNS_SEARCH_TIMEOUT).await.unwrap_or_else(|error| {
        tracing::debug!(target: "qmesh::cli", error, "no multicast DNS");
        Vec::new()
    });
    race::connect(caller, found, NEARBY_NODE_TIMEOUT).await
}

async fn connect_to_address(caller: &NamedIdentity, text: &str) -> anyhow::Result<ControlClient> {
    let address = text.parse::<Address>().map_err(|error| Problem::usage(error.to_string()))?;
    let candidate = Candidate { name: None, address: address.clone() };
    race::connect(caller.clone(), vec![candidate], NAMED_NODE_TIMEOUT).await.map_err(|tried| {
        let what = format!("no node of mesh `{}` answers at {address}", caller.identity.mesh());
        no_node_error(what, &tried, "list the running nodes: qmesh nodes").into()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_different_node_is_never_mistaken_for_the_requested_one() {
        let known = ["rack-1-12", "lobby"].map(|name| {
            let id = format!("{name}0123").replace('-', "");
            let node = json!({
                "name": name, "id": id, "state": "ready", "addresses": [], "services": [], "zone": null,
                "incarnation": 1, "connected": true, "round_trip_us": null,
            });
            serde_json::from_value::<NodeInfo>(node).unwrap()
        });
        let found = |typed| find_node(&known, typed).map(|node| node.name.as_str());
        for typed in ["Rack-1-12", " rack-1-12", "rack1120"] {
            assert_eq!(found(typed), Some("rack-1-12"), "{typed}");
        }
        for typed in ["rack-11-2", "rack-1_12", "rack 1 12", "lob", "löbby", ""] {
            assert_eq!(found(typed), None, "{typed}");
        }
    }
}
