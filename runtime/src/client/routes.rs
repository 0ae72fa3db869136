//! The routes of a node's clients. All clients of one service with one contract and codec share one route.

use std::{any::Any, sync::Arc, time::Duration};

use dashmap::DashMap;
use qmesh_transport::NodeId;

use crate::{
    call::Method,
    client::{Route, RouteSpec},
    codec::Codec,
    node::{KeptRoutes, NodeInner, Target},
    wire::methods,
};

/// Routes that a node keeps while no client uses them. A program may make clients for any number of
/// names.
const UNUSED_MAX: usize = 256;

/// The routes, by the name of the service, the codec, and the target of a reference.
#[derive(Debug, Default)]
pub(crate) struct Routes(DashMap<RouteKey, Arc<Route>>);

#[derive(Debug, PartialEq, Eq, Hash)]
struct RouteKey {
    service: Arc<str>,
    codec: Codec,
    target: Option<Target>,
}

/// The route to a service, shared with the node's other clients of the same contract and codec.
pub(crate) fn route_of(
    node: &NodeInner,
    service: &str,
    target: Option<Target>,
    contract: &'static [Method],
    codec: Codec,
) -> Arc<Route> {
    let routes = node.routes().as_any().downcast_ref::<Routes>().expect("a node keeps the routes of clients");
    let requested = methods::to_request(contract);
    let idempotent: Vec<_> = contract.iter().map(|method| method.idempotent).collect();
    let is_same = |known: &Route| known.spec.methods == requested && known.spec.idempotent == idempotent;
    let key = RouteKey { service: service.into(), codec, target };
    let known = routes.0.get(&key).map(|route| Arc::clone(&route));
    if let Some(known) = known.filter(|known| is_same(known)) {
        return known;
    }
    let spec = RouteSpec {
        service: Arc::clone(&key.service),
        codec,
        methods: requested.clone(),
        idempotent: idempotent.clone(),
        guest: None,
        target,
    };
    let route = Arc::new(Route::new(spec, node.config().retries_per_second, node.config().retry_share));
    let kept = routes.keep(key, &route);
    // A second contract of the same name has a route of its own, which is not shared.
    if is_same(&kept) { kept } else { route }
}

impl Routes {
    /// Keeps a route, unless there is one for that key. Returns the one that is kept.
    fn keep(&self, key: RouteKey, route: &Arc<Route>) -> Arc<Route> {
        if self.0.len() >= UNUSED_MAX {
            self.0.retain(|_, route| Arc::strong_count(route) > 1);
        }
        Arc::clone(&self.0.entry(key).or_insert_with(|| Arc::clone(route)))
    }
}

// === impl Routes ===

impl KeptRoutes for Routes {
    fn retries_left(&self) -> Option<u64> {
        self.0.iter().map(|route| route.budget.left()).min()
    }

    fn are_used_for(&self, peer: NodeId, time: Duration) -> bool {
        self.0.iter().any(|route| route.leads_to(peer) && route.was_used_within(time))
    }

    fn clear(&self) {
        self.0.clear();
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
