//! The mark of internal services. Logs, tables and the console fold them while they are healthy.

use qmesh_discovery::ServiceRecord;

use crate::{
    report::{
        Finding,
        rates::{EndpointRow, MeshRates, ServiceRow},
    },
    supervisor::{ActorInfo, ActorState},
};

/// The lower half of the fingerprint in an internal service's directory record: `intl` in ASCII.
const INTERNAL_MARK: u64 = 0x696e_746c;
/// A service whose oldest call has waited for more milliseconds than this is not folded.
const WAIT_MS_MAX: u64 = 1000;

/// Marks the fingerprint of a service as an internal one's.
pub(crate) const fn mark_internal(fingerprint: u64) -> u64 {
    (fingerprint >> 32 << 32) | INTERNAL_MARK
}

/// Whether the instance declares itself [internal](crate::Server::internal).
#[must_use]
pub const fn is_internal(service: &ServiceRecord) -> bool {
    service.fingerprint == mark_internal(service.fingerprint)
}

/// Returns the paths of the [internal](crate::Server::internal) services in a node's tree that need no attention:
/// they and their children run, have never failed, and keep no call waiting.
#[must_use]
pub fn foldable_actors(tree: &[ActorInfo]) -> Vec<String> {
    let unhealthy: Vec<_> = tree.iter().filter(|actor| !is_healthy_actor(actor)).collect();
    let paths = tree.iter().filter(|actor| actor.internal).map(|actor| &actor.path);
    paths.filter(|path| !unhealthy.iter().any(|actor| actor.is_within(path))).cloned().collect()
}

/// Returns the names of the [internal](crate::Server::internal) services that need no attention: no call fails or
/// waits, no finding is about them, and all instances are ready, in use, and have never restarted.
#[must_use]
pub fn foldable_services<'a>(rates: &'a MeshRates, findings: &[Finding]) -> Vec<&'a str> {
    let internal =
        rates.services.iter().filter(|row| row.endpoints.iter().any(|endpoint| endpoint.load.internal));
    let healthy = internal.filter(|row| is_healthy_service(row)).map(|row| row.service.as_str());
    let has_finding = |name: &str| findings.iter().any(|finding| finding.about == name);
    healthy.filter(|name| !has_finding(name)).collect()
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
    !has_errors && row.restarts == 0 && row.oldest_ms <= WAIT_MS_MAX && row.endpoints.iter().all(is_in_use)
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
        let path = format!("node/service/{name}");
        let actor = json!({"path": path, "kind": kind, "state": "running", "restarts": 0, "since_ms": 0});
        let internal = kind == "service" && name != "shop.Cart";
        ActorInfo { internal, ..serde_json::from_value(actor).unwrap() }
    }

    #[test]
    fn the_mark_keeps_its_bytes() {
        assert_eq!(mark_internal(0x0102_0304_0506_0708).to_be_bytes(), *b"\x01\x02\x03\x04intl");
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
        let load = ServiceLoad { ready: true, internal: true, ..ServiceLoad::default() };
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
