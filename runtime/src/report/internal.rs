//! Which services are qmesh's own. Logs, tables and the console fold them while they are healthy.

use crate::{
    report::{
        Finding,
        rates::{EndpointRow, MeshRates, ServiceRow},
    },
    supervisor::{ActorInfo, ActorState},
};

/// The services of mailboxes, replicas and topics. They are known by name, because older nodes mark none.
const BUILT_IN: [&str; 15] = [
    "mailbox.Backup",
    "mailbox.Inspect",
    "mailbox.Mailbox",
    "mailbox.Messages",
    "replica.Changes",
    "replica.DocumentOwner",
    "replica.Documents",
    "replica.Inspect",
    "replica.MapOwner",
    "replica.Maps",
    "replica.Presence",
    "replica.PresenceOwner",
    "replica.Writes",
    "topics.Inspect",
    "topics.Topics",
];
/// What the companions of durable services and of workflows put before the name of their main service.
const COMPANION_PREFIXES: [&str; 2] = ["state.", "workflow."];
/// A service whose oldest call has waited for more milliseconds than this is not folded.
const WAIT_MS_MAX: u64 = 1000;
/// The start of a service's path in the supervision tree.
const SERVICE_PATH: &str = "node/service/";

/// Whether `name` is one of qmesh's own services, as opposed to the application's. These are the services of
/// mailboxes, topics and replicas, and `state.NAME` and `workflow.NAME` if `NAME` is among `services`.
#[must_use]
pub fn is_internal_service(name: &str, services: &[impl AsRef<str>]) -> bool {
    let main = COMPANION_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
    BUILT_IN.contains(&name) || main.is_some_and(|main| services.iter().any(|known| known.as_ref() == main))
}

/// Returns the paths of the [internal](is_internal_service) services in a node's tree that need no attention:
/// they and their children run, have never failed, and keep no call waiting.
#[must_use]
pub fn foldable_actors(tree: &[ActorInfo]) -> Vec<String> {
    let unhealthy: Vec<_> = tree.iter().filter(|actor| !is_healthy_actor(actor)).collect();
    let mut paths = internal_actors(tree);
    paths.retain(|path| !unhealthy.iter().any(|actor| actor.is_within(path)));
    paths
}

/// Returns the paths of the internal services among a node's actors.
pub(super) fn internal_actors(actors: &[ActorInfo]) -> Vec<String> {
    let services = actors.iter().filter(|actor| actor.kind == "service");
    let names: Vec<_> = services.filter_map(|actor| actor.path.strip_prefix(SERVICE_PATH)).collect();
    let internal = names.iter().filter(|name| is_internal_service(name, &names));
    internal.map(|name| format!("{SERVICE_PATH}{name}")).collect()
}

/// Returns the names of the [internal](is_internal_service) services that need no attention: no call fails or
/// waits, no finding is about them, and all instances are ready, in use, and have never restarted.
#[must_use]
pub fn foldable_services<'a>(rates: &'a MeshRates, findings: &[Finding]) -> Vec<&'a str> {
    let names: Vec<_> = rates.services.iter().map(|row| row.service.as_str()).collect();
    let healthy = rates.services.iter().filter(|row| is_healthy_service(row)).map(|row| row.service.as_str());
    let has_finding = |name: &str| findings.iter().any(|finding| finding.about == name);
    healthy.filter(|name| is_internal_service(name, &names) && !has_finding(name)).collect()
}

fn is_healthy_actor(actor: &ActorInfo) -> bool {
    actor.state == ActorState::Running
        && actor.restarts == 0
        && actor.last_failure.is_none()
        && actor.oldest_ms.is_none_or(|oldest| oldest <= WAIT_MS_MAX)
}

fn is_healthy_service(row: &ServiceRow) -> bool {
    let is_in_use = |endpoint: &EndpointRow| endpoint.load.ready && endpoint.ejected_by.is_empty();
    let has_errors = row.called.errors > 0.0 || row.served.errors > 0.0;
    !has_errors
        && row.restarts == 0
        && row.oldest_ms <= WAIT_MS_MAX
        && !row.endpoints.is_empty()
        && row.endpoints.iter().all(is_in_use)
}

impl ActorInfo {
    /// Whether this is the actor at `path`, or one of its descendants.
    #[must_use]
    pub fn is_within(&self, path: &str) -> bool {
        self.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::ServiceLoad;

    fn actor(name: &str, kind: &str) -> ActorInfo {
        let path = format!("{SERVICE_PATH}{name}");
        let actor = json!({"path": path, "kind": kind, "state": "running", "restarts": 0, "since_ms": 0});
        serde_json::from_value(actor).unwrap()
    }

    #[test]
    fn an_applications_service_is_not_internal_for_its_prefix() {
        let own =
            ["shop.Cart", "state.Machine", "workflow.Engine", "mailbox.Spam", "replica.Rights", "echo.Echo"];
        assert!(own.iter().all(|name| !is_internal_service(name, &own)));
        for name in ["state.shop.Cart", "workflow.shop.Cart", "state.state.Machine", "mailbox.Mailbox"] {
            assert!(is_internal_service(name, &own), "{name}");
        }
    }

    #[test]
    fn a_service_with_an_unhealthy_actor_is_not_folded() {
        let faults: [fn(&mut ActorInfo); 5] = [
            |actor| actor.state = ActorState::Warming,
            |actor| actor.state = ActorState::Failed,
            |actor| actor.restarts = 1,
            |actor| actor.last_failure = Some("panicked".to_owned()),
            |actor| actor.oldest_ms = Some(WAIT_MS_MAX + 1),
        ];
        let healthy = [
            actor("replica.PresenceOwner", "service"),
            actor("replica.PresenceOwner/sweep", "loop"),
            actor("replica.Presence", "service"),
            actor("shop.Cart", "service"),
        ];
        assert_eq!(foldable_actors(&healthy).len(), 2);
        for (fault, index) in faults.iter().flat_map(|fault| [(fault, 0), (fault, 1)]) {
            let mut tree = healthy.clone();
            fault(&mut tree[index]);
            assert_eq!(foldable_actors(&tree), ["node/service/replica.Presence"]);
        }
    }

    #[test]
    fn a_service_with_unhealthy_rates_or_a_finding_is_not_folded() {
        let faults: [fn(&mut ServiceRow); 7] = [
            |row| row.called.errors = 0.001,
            |row| row.served.errors = 0.001,
            |row| row.restarts = 1,
            |row| row.oldest_ms = WAIT_MS_MAX + 1,
            |row| row.endpoints.clear(),
            |row| row.endpoints[0].load.ready = false,
            |row| row.endpoints[0].ejected_by.push("hall".to_owned()),
        ];
        let load = ServiceLoad { ready: true, ..ServiceLoad::default() };
        let endpoints = vec![EndpointRow { load, ..EndpointRow::default() }];
        let row = ServiceRow { service: "topics.Topics".to_owned(), endpoints, ..ServiceRow::default() };
        let healthy = MeshRates { services: vec![row], ..MeshRates::default() };
        assert_eq!(foldable_services(&healthy, &[]), ["topics.Topics"]);
        for fault in faults {
            let mut rates = healthy.clone();
            fault(&mut rates.services[0]);
            assert!(foldable_services(&rates, &[]).is_empty(), "{rates:?}");
        }
        let finding =
            json!({"severity": "error", "kind": "hung", "about": "topics.Topics", "what": "", "advice": ""});
        assert!(foldable_services(&healthy, &[serde_json::from_value(finding).unwrap()]).is_empty());
    }
}
