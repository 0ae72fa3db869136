//! Liveness and readiness checks, based on a node's own status report.

use crate::supervisor::{ActorInfo, ActorState};

/// The kinds of actors that every node needs. They are restarted indefinitely, unlike services, which can
/// fail permanently.
const CORE_ACTOR_KINDS: [&str; 6] = ["node", "gossip", "seeds", "peers", "renewal", "listener"];

/// Whether the node itself is healthy, ignoring its services and peers.
#[must_use]
pub fn is_alive(tree: &[ActorInfo]) -> bool {
    tree.iter().any(|actor| actor.kind == "node")
        && tree.iter().filter(|actor| is_core_actor(actor)).all(is_running)
}

/// The reasons why the node or any of its services does not accept calls. Empty if all are ready.
#[must_use]
pub fn reasons_not_ready(state: &str, tree: &[ActorInfo]) -> Vec<String> {
    let node_reason = (state != "ready").then(|| format!("the node is {state}"));
    let needed = tree.iter().filter(|actor| is_core_actor(actor) || actor.kind == "service");
    node_reason.into_iter().chain(needed.filter(|actor| !is_running(actor)).map(describe)).collect()
}

fn is_core_actor(actor: &ActorInfo) -> bool {
    CORE_ACTOR_KINDS.contains(&actor.kind.as_str())
}

fn is_running(actor: &ActorInfo) -> bool {
    actor.state == ActorState::Running
}

fn describe(actor: &ActorInfo) -> String {
    let what = match actor.state {
        ActorState::Warming => "is warming up",
        ActorState::Failed => "has failed permanently",
        ActorState::Unknown => "is in a state that this version does not know",
        _ => "is restarting",
    };
    let why = actor.last_failure.as_ref().map(|why| format!(": {why}"));
    format!("{} {what}{}", actor.path, why.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn actor(path: &str, kind: &str, state: &str) -> ActorInfo {
        let why = (state == "failed").then_some("it panicked");
        let info = json!({
            "path": path, "kind": kind, "state": state, "restarts": 0, "since_ms": 0, "last_failure": why,
            "queue_depth": null, "oldest_ms": null
        });
        serde_json::from_value(info).unwrap()
    }

    fn node(gossip: &str, service: &str, connection: &str) -> Vec<ActorInfo> {
        vec![
            actor("node", "node", "running"),
            actor("node/gossip", "gossip", gossip),
            actor("node/service/a.B", "service", service),
            actor("node/peer/b", "connection", connection),
        ]
    }

    #[test]
    fn a_node_is_alive_while_its_core_actors_run() {
        for (gossip, service, connection, alive) in [
            ("running", "running", "running", true),
            ("running", "failed", "restarting", true),
            ("restarting", "running", "running", false),
        ] {
            assert_eq!(is_alive(&node(gossip, service, connection)), alive, "{gossip} {service}");
        }
        assert!(!is_alive(&[]), "a stopped node is not alive");
    }

    #[test]
    fn the_reasons_for_not_being_ready_are_listed() {
        let healthy = node("running", "running", "restarting");
        assert!(
            reasons_not_ready("ready", &healthy).is_empty(),
            "a restarting connection does not affect readiness"
        );
        assert_eq!(reasons_not_ready("draining", &healthy), ["the node is draining"]);
        let reasons = reasons_not_ready("ready", &node("restarting", "failed", "running"));
        assert_eq!(
            reasons,
            ["node/gossip is restarting", "node/service/a.B has failed permanently: it panicked"]
        );
        assert_eq!(
            reasons_not_ready("ready", &node("running", "warming", "running")),
            ["node/service/a.B is warming up"]
        );
    }
}
