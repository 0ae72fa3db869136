//! Client-side load balancing, based on observed latency and failures. A node keeps statistics per service
//! and instance, shared by typed clients, gateways, tunnels and control clients.
//!
//! | | |
//! |---|---|
//! | Picking a version, and then an instance | `split.rs`, `pool.rs`, `tier.rs` |
//! | Tracking an attempt from pick to completion | `ticket.rs`, `instance.rs` |
//! | Latency, calls in flight, stalls | `latency.rs` |
//! | Outlier ejection and probes | `outliers.rs` |

mod instance;
mod latency;
mod outliers;
mod pool;
mod split;
mod ticket;
mod tier;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use qmesh_discovery::{NodeRecord, Snapshot};
use qmesh_transport::NodeId;

use self::instance::ServiceHealth;
pub use self::pool::Affinity;
pub(crate) use self::{
    instance::Instance,
    latency::{MethodSlot, STALL_MIN},
    pool::{Member, MemberEndpoint, PickRequest, Pool, RankedMember},
    split::{Group, Placement, Split},
    ticket::{AnswerKind, Basis, CountedCall, StreamTicket, Ticket},
    tier::Tier,
};
use crate::{node::NodeInner, policy::model, report::Ejection};

/// Statistics for each instance of the multi-instance services that this node calls. The directory limits the
/// number of services and instances.
#[derive(Debug, Default)]
pub(crate) struct Instances(Mutex<BTreeMap<Arc<str>, KnownService>>);

#[derive(Debug)]
struct KnownService {
    health: Arc<ServiceHealth>,
    instances: BTreeMap<NodeId, Arc<Instance>>,
}

impl Instances {
    /// Returns a service's instances on these nodes. An instance's statistics last until its node restarts or
    /// leaves.
    pub(crate) fn of<'a>(
        &self,
        node: &NodeInner,
        service: &Arc<str>,
        records: impl Iterator<Item = &'a NodeRecord>,
    ) -> Vec<Arc<Instance>> {
        let (mut services, snapshot) = (self.0.lock(), node.snapshot());
        if !services.contains_key(service) {
            services.retain(|name, _| !snapshot.endpoints(name).is_empty());
        }
        let KnownService { health, instances } = services.entry(Arc::clone(service)).or_insert_with(|| {
            KnownService { health: Arc::new(ServiceHealth::new(node, service)), instances: BTreeMap::new() }
        });
        let ejection = node.policy().policy.services.get(&**service).and_then(|policy| policy.ejection);
        health.with_outliers(|outliers, _| outliers.configure(ejection.unwrap_or(model::Ejection::DEFAULT)));
        instances
            .retain(|id, known| snapshot.node(*id).is_some_and(|record| known.is_same_incarnation(record)));
        let instance = |record: &NodeRecord| {
            Arc::clone(instances.entry(record.id).or_insert_with(|| Arc::new(Instance::new(health, record))))
        };
        records.map(instance).collect()
    }

    /// Returns the instances in the directory that are currently ejected.
    pub(crate) fn ejections(&self, snapshot: &Snapshot) -> Vec<Ejection> {
        let services = self.0.lock();
        let listed = services.iter().flat_map(|(name, service)| {
            let records = snapshot.endpoints(name).iter();
            records.filter_map(|record| {
                service.instances.get(&record.id).filter(|known| known.is_same_incarnation(record))
            })
        });
        listed.filter_map(|instance| instance.ejection()).collect()
    }
}
