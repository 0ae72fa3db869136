//! Lists of nodes and services, as this node sees the mesh.

use std::collections::BTreeSet;

use qmesh_discovery::{NodeRecord, NodeState};
use qmesh_transport::{Address, NodeId};

use crate::{
    node::{NodeInner, ROOT},
    report::{NodeInfo, ServiceInfo},
    supervisor::ActorInfo,
    time::duration::micros,
};

impl NodeInner {
    /// The name of a peer, or its id if this node does not know the name.
    pub(crate) fn name_of(&self, id: NodeId) -> String {
        if let Some(record) = self.snapshot().node(id) {
            return record.name.clone();
        }
        let link = self.known_peer(id).and_then(|peer| peer.current());
        link.map_or_else(|| id.to_string(), |link| link.session().peer().name().to_owned())
    }

    pub(crate) fn node_infos(&self) -> Vec<NodeInfo> {
        let snapshot = self.snapshot();
        let mut infos: Vec<_> = snapshot.nodes().map(|record| self.node_info(record)).collect();
        infos.sort_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
        infos
    }

    pub(crate) fn node_info(&self, record: &NodeRecord) -> NodeInfo {
        let is_own = record.id == self.id();
        let peer = self.known_peer(record.id);
        let link = peer.as_ref().and_then(|peer| peer.current());
        let round_trip = link.as_ref().map(|link| link.session().stats().round_trip);
        let round_trip = round_trip.filter(|time| !time.is_zero());
        NodeInfo {
            name: record.name.clone(),
            id: record.id.to_string(),
            state: match record.state {
                NodeState::Ready if self.policy().is_node_drained(&record.name) => "drained".to_owned(),
                state => format!("{state:?}").to_lowercase(),
            },
            addresses: record.addresses.iter().map(Address::to_string).collect(),
            services: record.services.iter().map(|service| service.name.clone()).collect(),
            observed: self.translated_addresses(record, link.as_deref()),
            relay: link.as_ref().and_then(|link| match link.session().remote_address() {
                Address::Relay(name) => Some(name),
                _ => None,
            }),
            zone: record.zone.clone(),
            incarnation: record.incarnation,
            connected: is_own || link.is_some(),
            path: link.as_ref().map(|link| link.path_name().to_owned()),
            blocked: peer.map(|peer| peer.blocked_paths()).unwrap_or_default(),
            round_trip_us: round_trip.map(micros),
            gone_ms: None,
        }
    }

    pub(crate) fn service_infos(&self) -> Vec<ServiceInfo> {
        let snapshot = self.snapshot();
        let info = |name: &str| {
            let records = snapshot.endpoints(name);
            let mut nodes: Vec<_> = records.iter().map(|record| record.name.clone()).collect();
            nodes.sort_unstable();
            let versions = records.iter().filter_map(|record| Some(record.service(name)?.version.clone()));
            let versions = Vec::from_iter(versions.filter(|it| !it.is_empty()).collect::<BTreeSet<_>>());
            let warming = if self.is_warming(name) { vec![self.name().to_owned()] } else { Vec::new() };
            ServiceInfo {
                name: name.to_owned(),
                nodes,
                versions,
                warming,
                internal: self.knows_as_internal(name),
            }
        };
        let own = self.own_service_names();
        let mut names: BTreeSet<_> = snapshot.service_names().collect();
        names.extend(own.iter().map(String::as_str).filter(|name| self.is_warming(name)));
        names.into_iter().map(info).collect()
    }

    /// The supervision tree, with the marks of internal services.
    pub(crate) fn actor_infos(&self) -> Vec<ActorInfo> {
        let prefix = format!("{ROOT}/service/");
        let mut actors = self.tree().list();
        for actor in &mut actors {
            actor.internal = actor.path.strip_prefix(&prefix).is_some_and(|name| self.serves_internal(name));
        }
        actors
    }

    /// The actors of this node's services, by the name of the service.
    pub(crate) fn service_actors(&self) -> impl Iterator<Item = (String, ActorInfo)> {
        let prefix = format!("{ROOT}/service/");
        let actors = self.tree().list().into_iter().filter(|actor| actor.kind == "service");
        actors.filter_map(move |actor| Some((actor.path.strip_prefix(&prefix)?.to_owned(), actor)))
    }
}
