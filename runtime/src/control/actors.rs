//! The actors of a node, with what its services run at the moment.

use crate::{node::NodeInner, supervisor::ActorInfo};

/// The supervision tree of the node, by path.
pub(crate) fn list(node: &NodeInner) -> Vec<ActorInfo> {
    let mut actors = node.tree().list();
    for endpoint in node.endpoints() {
        let Some(call) = endpoint.blocking_call().filter(|call| call.runs) else { continue };
        let end = format!("/service/{}", endpoint.name());
        if let Some(actor) =
            actors.iter_mut().find(|actor| actor.kind == "service" && actor.path.ends_with(&end))
        {
            actor.running = Some(call.method.to_owned());
        }
    }
    actors
}
