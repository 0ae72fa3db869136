//! Routes for calls by name. A route holds a service's endpoints and the channels to them. Each route here is
//! for one method, whose signature the caller does not know.

use std::{borrow::Cow, sync::Arc, time::Duration};

use dashmap::DashMap;
use heck::ToSnakeCase as _;

use crate::{
    call::{Caller, Failure, key::CallKey, submethod::SEPARATOR},
    client::{
        CallOptions, Route, RouteSpec,
        retry::attempts::CallAttempts,
        routing::{routes, selection::Selection},
    },
    codec::Codec,
    node::{NodeInner, Target},
    wire::messages::OpenMethod,
};

/// Maximum methods for which an untyped client keeps channels open. When this limit is exceeded, all the
/// channels are closed, and each is reopened on demand.
const METHODS_MAX: usize = 256;

/// Routes by the names of their methods.
#[derive(Debug, Default)]
pub(crate) struct MethodRoutes(DashMap<String, Arc<Route>>);

impl MethodRoutes {
    /// Returns the route for a method, creating it if needed.
    pub(crate) fn get_or(&self, method: &str, make: impl FnOnce() -> Arc<Route>) -> Arc<Route> {
        if let Some(route) = self.0.get(method) {
            return Arc::clone(&route);
        }
        if self.0.len() >= METHODS_MAX {
            self.0.clear();
        }
        Arc::clone(&self.0.entry(method.to_owned()).or_insert_with(make))
    }
}

/// Creates the retry state for a JSON call on behalf of this node or a control client (`guest`).
pub(crate) fn attempts_by_name(
    node: &Arc<NodeInner>,
    guest: Option<Caller>,
    service: &str,
    methods: Vec<OpenMethod>,
    key: Option<&str>,
    timeout: Duration,
) -> Result<CallAttempts, Failure> {
    let mut route = route(node, guest, service, None, Codec::Json, methods);
    if let Some(key) = key {
        route = Arc::new(route.subset(Selection::Key(CallKey::new(key))));
    }
    let terms = CallOptions { timeout: Some(timeout), ..CallOptions::NONE }.terms_on(node, &route, 0)?;
    Ok(CallAttempts::new(Arc::clone(node), route, terms))
}

/// Creates a route for calls of one method. `guest` is the external caller on whose behalf this node calls,
/// or `None` if the node calls for itself.
pub(crate) fn route_to_method(
    node: &NodeInner,
    guest: Option<Caller>,
    service: &str,
    target: Option<Target>,
    codec: Codec,
    method: &str,
) -> Arc<Route> {
    let method = OpenMethod { name: in_snake_case(method).into_owned(), signature: String::new() };
    route(node, guest, service, target, codec, vec![method])
}

/// Creates a route for calls of a method whose signature is known.
pub(crate) fn route_to_signature(
    node: &NodeInner,
    guest: Option<Caller>,
    service: &str,
    codec: Codec,
    method: OpenMethod,
) -> Arc<Route> {
    route(node, guest, service, None, codec, vec![method])
}

/// Creates a route for calls of a submethod of the only method of `parent`.
pub(super) fn route_to_submethod(node: &NodeInner, parent: &Arc<Route>, name: &str) -> Arc<Route> {
    let RouteSpec { service, codec, methods, guest, target, .. } = &*parent.spec;
    let method = OpenMethod { name: format!("{}{SEPARATOR}{name}", methods[0].name), ..methods[0].clone() };
    let spec = spec(guest.clone(), service, *target, *codec, vec![method]);
    Arc::new(Route::below(Some(parent), spec, routes::create_budget(node)))
}

fn route(
    node: &NodeInner,
    guest: Option<Caller>,
    service: &str,
    target: Option<Target>,
    codec: Codec,
    methods: Vec<OpenMethod>,
) -> Arc<Route> {
    routes::create(node, spec(guest, service, target, codec, methods))
}

fn spec(
    guest: Option<Caller>,
    service: &str,
    target: Option<Target>,
    codec: Codec,
    methods: Vec<OpenMethod>,
) -> RouteSpec {
    RouteSpec {
        service: service.into(),
        codec,
        contract: &[],
        // Without a contract, treat all methods as idempotent on this side, so that only the service's
        // declaration counts.
        idempotent: vec![true; methods.len()],
        methods,
        guest,
        target,
    }
}

/// Converts a method name to Rust's spelling, since other systems write `Say` for `say`. A name that starts
/// with a lowercase letter, such as `getUser`, is unchanged.
fn in_snake_case(method: &str) -> Cow<'_, str> {
    if method.starts_with(|c: char| c.is_ascii_uppercase()) {
        method.to_snake_case().into()
    } else {
        method.into()
    }
}
