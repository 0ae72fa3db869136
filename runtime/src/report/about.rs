//! A node's status report, which is used to diagnose a mesh.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::report::{
    Ejection, FailingCalls, Finding, Inspected, NodeInfo, ServiceLoad, SessionLoad, StoreReport,
    UnusableStore, policy::NodePolicy,
};

/// A node's status report: its own state and its view of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct About {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub id: String,
    /// The name of the node's mesh.
    pub mesh: String,
    /// The node's version of qmesh.
    #[serde(rename = "release")]
    pub version: String,
    /// Always `0.1.0`. 0.1.4 requires this field, and its `doctor` warns if nodes differ in it. Remove it with 0.1.6.
    #[serde(rename = "version", default)]
    pub(crate) series: String,
    /// The node-to-node protocols in use: `qmesh/1`, `gossip/chitchat`.
    pub protocols: Vec<String>,
    /// The node's incarnation, which increases with each start.
    pub incarnation: u64,
    /// The node's clock, as Unix time in milliseconds.
    pub unix_ms: u64,
    /// The uptime in milliseconds.
    pub up_ms: u64,
    /// The addresses at which other nodes reach this node.
    pub addresses: Vec<String>,
    /// The expiry of the node's certificate, as Unix time in seconds.
    pub certificate_expires: u64,
    /// The start of the certificate's validity, as Unix time in seconds.
    pub certificate_begins: u64,
    /// Whether another tool, such as cert-manager, renews the certificate.
    #[serde(default)]
    pub renewed_externally: bool,
    /// The nodes whose intermediate CAs the certificate depends on. Revoking any of them invalidates the
    /// certificate. Empty if the root CA issued it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub issuing_hosts: Vec<String>,
    /// The latest expiry among the node's trusted CAs, as Unix time in seconds. After that time, peers still
    /// accept the certificates that the CA has issued, but the CA cannot issue new certificates.
    pub authority_expires: u64,
    /// The start of that CA's validity, as Unix time in seconds.
    pub authority_begins: u64,
    /// The Unix time in seconds until which the node can issue certificates, or 0 if it has no CA.
    pub issues_until: u64,
    /// The names of the live nodes in the directory, including this node.
    pub knows: Vec<String>,
    /// The node's sessions with its peers.
    pub sessions: Vec<SessionLoad>,
    /// The live nodes and configured seeds that are unreachable.
    pub unreachable: Vec<UnreachableInfo>,
    /// The instances that the node has ejected.
    #[serde(default)]
    pub ejections: Vec<Ejection>,
    /// The node's calls that failed within the last 30 seconds.
    #[serde(default)]
    pub failing: Vec<FailingCalls>,
    /// The queues of the node's services.
    pub queues: Vec<ServiceLoad>,
    /// The services that failed too often and were stopped, with their last failures.
    pub given_up: BTreeMap<String, String>,
    /// The number of rejected gossip announcements, by reason.
    pub rejected: BTreeMap<String, u64>,
    /// The dead nodes, with their last records. A node is listed until it returns, is replaced, or is
    /// [forgotten](crate::Node::forget).
    #[serde(default)]
    pub gone: Vec<NodeInfo>,
    /// The most recent nodes that left gracefully, or were replaced or forgotten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) departures: Vec<Departure>,
    /// The names of the live nodes that are draining.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) draining: Vec<String>,
    /// The live nodes that this node needs a session with, but that did not respond to a ping. Only a
    /// diagnosis sends these pings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unresponsive: Vec<String>,
    /// Milliseconds since the node last saw another host, if it has joined a mesh or has seen other hosts
    /// before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alone_ms: Option<u64>,
    /// The peers that are missing while the node is alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing: Vec<String>,
    /// The actors that are failing repeatedly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) restart_loops: Vec<RestartLoop>,
    /// The nodes whose connections this node rejects repeatedly.
    #[serde(default)]
    pub refused: Vec<RefusedInfo>,
    /// The numbers of the node's revocation lists, by CA key id.
    #[serde(default)]
    pub revocations: BTreeMap<String, u64>,
    /// Whether the node knows that its own certificate was revoked.
    #[serde(default)]
    pub revoked: bool,
    /// The services that the node called within the last minute, but that no node offers.
    #[serde(default)]
    pub unserved: Vec<String>,
    /// For each unserved service, the local services whose handlers called it. Empty if it was called only
    /// from outside handlers.
    #[serde(default)]
    pub unserved_callers: BTreeMap<String, Vec<String>>,
    /// The entities that could not be saved, by service.
    #[serde(default)]
    pub unsaved: BTreeMap<String, UnsavedEntities>,
    /// For each service with hanging handlers, the oldest one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) hung: Vec<HungHandler>,
    /// Set while the program blocks all worker threads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stall: Option<StallReport>,
    /// The errors of the certificates, tokens and keys that the node cannot reload, by subject.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) failed_reloads: BTreeMap<String, String>,
    /// The problems that the node's services report themselves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<Warning>,
    /// The node's services that can be inspected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) inspected: Vec<Inspected>,
    /// Whether the node still trusts a root CA that has a successor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) trusts_replaced_root: bool,
    /// The schema digests of the node's imported services, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) schemas: BTreeMap<String, String>,
    /// Whether the memory budget has rejected an external client within the last 30 seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_budget_exhausted: bool,
    /// The stores of the node's durable services, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) stores: BTreeMap<String, StoreReport>,
    /// The stores that are unusable, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unusable_stores: BTreeMap<String, UnusableStore>,
    /// The ids of the stores that are older copies, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) rolled_back_stores: BTreeMap<String, String>,
    /// The services whose stores have standbys that may lack confirmed writes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) asynchronous_stores: BTreeSet<String>,
    /// The node's traffic policy.
    #[serde(default)]
    pub(crate) policy: NodePolicy,
    /// Why the node refuses all calls, if it lacks its policy or revocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lockout: Option<Warning>,
    /// Recent packet loss in UDP buffers that are smaller than requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dropped_packets: Option<Warning>,
    /// The actors and task groups that have panicked in the last minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) panics: Vec<Warning>,
    /// The problems found in the node's history and exporters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) findings: Vec<Finding>,
}

impl About {
    /// The number of the node's newest policy, or 0 if it has none.
    #[must_use]
    pub const fn policy_number(&self) -> u64 {
        self.policy.latest()
    }

    /// The node's durable services, and any other service whose store is unusable, whether or not they accept calls.
    pub fn services_with_stores(&self) -> impl Iterator<Item = &str> {
        let others = self.unusable_stores.keys().filter(|service| !self.stores.contains_key(*service));
        self.stores.keys().chain(others).map(String::as_str)
    }

    /// Whether the node spreads the state of a durable service over several databases.
    #[must_use]
    pub fn has_shards(&self, service: &str) -> bool {
        self.stores.get(service).is_some_and(|store| store.is_sharded)
    }

    /// The durable services that an operator has paused.
    pub fn paused_services(&self) -> impl Iterator<Item = &str> {
        self.stores.iter().filter(|(_, store)| store.is_paused).map(|(service, _)| &**service)
    }

    /// Describes each store that keeps the node from being ready, because it is refused or keeps failing.
    #[must_use]
    pub fn store_problems(&self) -> Vec<String> {
        let stores = self.unusable_stores.iter();
        stores.map(|(service, store)| format!("the store of {service} is unusable: {}", store.why)).collect()
    }

    /// Returns the reason why the node is excluded from the mesh. A node is excluded if it has no session,
    /// and a handshake with a responding node was rejected by either side. A node that has merely not found
    /// any peer yet is not excluded.
    #[must_use]
    pub fn reason_shut_out(&self) -> Option<&str> {
        let refusal = self.unreachable.iter().find(|other| other.refused)?;
        self.sessions.is_empty().then_some(&refusal.why)
    }
}

/// What a node knows of the data that a backup of the whole mesh should have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupCheck {
    /// The services with stored data that no node serves now, each with the node that served it last, until that is
    /// [forgotten](crate::Node::forget).
    pub absent_stores: BTreeMap<String, String>,
    /// The node's own services whose stores are unusable. The directory may never have had them.
    pub unusable_stores: Vec<String>,
}

/// An incarnation of a node that left gracefully, or was replaced or forgotten. Its absence is not a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Departure {
    pub(crate) name: String,
    pub(crate) incarnation: u64,
    /// The node's addresses, retained while it may be restarting.
    pub(crate) addresses: Vec<String>,
}

/// A `&mut self` handler or a job that has blocked its service or entity for a long time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HungHandler {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) key: Option<String>,
    pub(crate) for_ms: u64,
    /// `false` while it waits for `&self` handlers.
    pub(crate) has_started: bool,
    /// The number of other entities with a hanging handler.
    pub(crate) others: u64,
}

/// A time in which the program blocks all worker threads of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StallReport {
    pub(crate) for_ms: u64,
    /// The methods that the threads are running, as `service/method`.
    pub(crate) methods: Vec<String>,
}

/// An actor that is failing repeatedly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestartLoop {
    /// The name of a service, or the path of another actor.
    pub(crate) actor: String,
    pub(crate) failures: u64,
    /// The last failure.
    pub(crate) why: String,
}

/// The entities of a service whose `stopping` hook is failing. They stay active, and retry the hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnsavedEntities {
    /// The number of entities.
    pub count: u64,
    /// The last error from one of their hooks.
    pub why: String,
}

/// A node or seed that cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnreachableInfo {
    /// The node's name, or `None` for a seed that is known only by address.
    pub peer: Option<String>,
    /// The addresses that were dialled.
    pub addresses: Vec<String>,
    /// What went wrong.
    pub why: String,
    /// Whether the dial got no response at all.
    pub silent: bool,
    /// Whether a node responded, but one side rejected the other.
    #[serde(default)]
    pub refused: bool,
}

/// A node whose connections are rejected repeatedly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RefusedInfo {
    /// The source address.
    pub address: String,
    /// The node's name, if its certificate was verified.
    pub peer: Option<String>,
    /// The reason for the rejection.
    pub why: String,
    /// The number of rejections.
    pub times: u64,
    /// Whether the node is rejected because another process, which started later, uses the same certificate.
    pub same_key: bool,
}

/// A problem for `qmesh doctor` to report. See [`Reporter::add_check`](crate::diagnostics::Reporter::add_check).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// What is affected, such as a service.
    pub about: String,
    /// A description of the problem.
    pub what: String,
    /// The suggested fix.
    pub advice: String,
}
