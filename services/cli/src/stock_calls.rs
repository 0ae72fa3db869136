//! Helpers for calling the built-in ("stock") services that have their own commands.

use std::time::Duration;

use anyhow::Context as _;
use qmesh::{
    Receiver,
    calls::{DynamicError, StreamAnswer},
    diagnostics::{ControlClient, MethodInfo, StreamTimes},
};
use qmesh_terminal::exit::{Exit, Problem};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::connect::{self, Target, identity::NamedIdentity};

/// How long to wait for a service that the node does not know yet.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeouts of a streaming call: `answer` limits the wait for the service's response.
pub(crate) const TIMEOUTS: StreamTimes = StreamTimes { answer: Duration::from_secs(15), idle: None };

/// Makes an error's hint suggest `start`, the command that runs a node with the service.
pub(crate) fn suggest_start_command(error: anyhow::Error, start: &str) -> anyhow::Error {
    error.downcast::<Problem>().map_or_else(|other| other, |problem| problem.suggest_command(start).into())
}

/// Returns the nodes that serve `service`. If there are none, the error suggests `start`, the command that
/// runs such a node.
///
/// # Errors
/// No node serves the service, or the connected node does not respond.
pub(crate) async fn serving_nodes(
    client: &mut ControlClient,
    service: &str,
    start: &str,
) -> anyhow::Result<Vec<String>> {
    let deadline = Instant::now() + DISCOVERY_TIMEOUT;
    loop {
        let known = client.services().await?.into_iter().find(|known| known.name == service);
        match known {
            Some(known) if !known.nodes.is_empty() => return Ok(known.nodes),
            // Wait longer for a service that is warming up, since its store may be recovering from a crash.
            Some(known) if !known.warming.is_empty() && Instant::now() < deadline + TIMEOUTS.answer => {}
            _ if Instant::now() < deadline => {}
            _ => {
                let hint =
                    format!("start one with `{start}`; if one runs, `qmesh doctor` says what is wrong");
                return Err(Problem::new(Exit::NotSent, format!("no node serves {service}"))
                    .hint(hint)
                    .into());
            }
        }
        sleep(DISCOVERY_TIMEOUT / 20).await;
    }
}

/// Connects directly to a node that serves `service`. See [`serving_nodes`] for `start`.
///
/// # Errors
/// No such node can be reached.
pub(crate) async fn connect_to_server(
    target: &Target,
    caller: &NamedIdentity,
    service: &str,
    start: &str,
) -> anyhow::Result<ControlClient> {
    let mut client = target.connect_as(caller).await.map_err(|error| suggest_start_command(error, start))?;
    let nodes = serving_nodes(&mut client, service, start).await?;
    let Some(node) = nodes.first().filter(|_| !nodes.iter().any(|node| node == client.node())) else {
        return Ok(client);
    };
    let serving = connect::to_node_known_by(&mut client, caller, node).await;
    client.close().await;
    serving
}

/// Fetches the description of a service's method.
///
/// # Errors
/// The node or the service does not respond.
pub(crate) async fn describe(
    client: &mut ControlClient,
    service: &str,
    method: &str,
) -> anyhow::Result<MethodInfo> {
    let methods = client.methods(service, TIMEOUTS.answer).await?.map_err(Problem::from)?;
    methods
        .into_iter()
        .find(|known| known.name == method)
        .with_context(|| format!("{service} has no method {method}"))
}

/// Calls a method that returns a stream.
///
/// # Errors
/// The outer error means that [`describe`] failed, or that the method returns no stream. The inner error is
/// the failure of the call.
pub(crate) async fn open_stream(
    client: &mut ControlClient,
    service: &str,
    method: &str,
    arguments: &Value,
) -> anyhow::Result<Result<Receiver<Value>, DynamicError>> {
    let described = describe(client, service, method).await?;
    match client.call_with_streams(&described, arguments, None, TIMEOUTS).await {
        Ok(StreamAnswer::Items(items)) => Ok(Ok(items)),
        Ok(StreamAnswer::Value(_)) => anyhow::bail!("{service}/{method} returns no stream"),
        Err(error) => Ok(Err(error)),
    }
}
