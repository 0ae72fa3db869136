//! Finds an upgraded node in a mesh of mixed versions. An older node knows only part of the policy, and drops newer
//! fields from the reports of others, including their version. So each node is asked over a connection of its own.

use std::{cmp::Reverse, future::pending, pin::pin};

use futures_util::{StreamExt as _, stream};
use qmesh::{ControlClient, ControlError, NodeInfo};
use tokio::time::sleep;

use super::{NEARBY_NODE_TIMEOUT, connect_to_known, identity::NamedIdentity};
use crate::release::Release;

/// Maximum concurrent connection attempts.
const ATTEMPTS_MAX: usize = 32;

/// How far a search goes if no node is as new as this command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extent {
    /// The [`ATTEMPTS_MAX`] nodes that started last, for [`NEARBY_NODE_TIMEOUT`].
    Brief,
    /// Each node, until it answers or its attempt times out.
    AllNodes,
}

/// Returns the newest node that answers, if it is newer than `connected`. The search stops at the first node that is as
/// new as this command.
///
/// # Errors
/// `connected` does not answer.
pub(crate) async fn search(
    connected: &mut ControlClient,
    caller: &NamedIdentity,
    extent: Extent,
) -> Result<Option<ControlClient>, ControlError> {
    let mut release = Release::of(&connected.about().await?);
    if !release.is_outdated() {
        return Ok(None);
    }
    let nodes = candidates(connected.nodes().await?, connected.node(), extent);
    let attempts = stream::iter(nodes).map(|node| ask(caller, node)).buffer_unordered(ATTEMPTS_MAX);
    let mut answers = pin!(attempts.take_until(async {
        match extent {
            Extent::Brief => sleep(NEARBY_NODE_TIMEOUT).await,
            Extent::AllNodes => pending().await,
        }
    }));
    let mut newest = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Some((newer, client)) if !newer.is_outdated() => return Ok(Some(client)),
            Some((newer, client)) if newer > release => (release, newest) = (newer, Some(client)),
            _not_newer => {}
        }
    }
    Ok(newest)
}

/// The nodes to ask, in order. An upgrade restarts a node, and its incarnation is the time of its start.
fn candidates(mut nodes: Vec<NodeInfo>, connected: &str, extent: Extent) -> Vec<NodeInfo> {
    nodes.retain(|node| node.name != connected);
    nodes.sort_by_key(|node| Reverse(node.incarnation));
    if matches!(extent, Extent::Brief) {
        nodes.truncate(ATTEMPTS_MAX);
    }
    nodes
}

/// Returns the node's release and the connection to it, if it answers.
async fn ask(caller: &NamedIdentity, node: NodeInfo) -> Option<(Release, ControlClient)> {
    let asking = async {
        let mut client = connect_to_known(caller, &node, &node.name).await?;
        anyhow::Ok((Release::of(&client.about().await?), client))
    };
    let log = |error: &anyhow::Error| {
        tracing::debug!(target: "qmesh::cli", %error, "the version of {} is unknown", node.name);
    };
    Box::pin(asking).await.inspect_err(log).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_nodes_that_started_last_are_asked_first() {
        let nodes = Vec::from_iter((0..100).map(|start| {
            let node = json!({
                "name": format!("n{start}"), "id": "", "state": "ready", "addresses": [], "services": [],
                "zone": null, "incarnation": start, "connected": true, "round_trip_us": null,
            });
            serde_json::from_value::<NodeInfo>(node).unwrap()
        }));
        let starts =
            |extent| Vec::from_iter(candidates(nodes.clone(), "n99", extent).iter().map(|it| it.incarnation));
        assert_eq!(starts(Extent::Brief), Vec::from_iter((67..99).rev()));
        assert_eq!(starts(Extent::AllNodes), Vec::from_iter((0..99).rev()));
    }
}
