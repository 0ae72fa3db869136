//! The routes that the catalog's contracts declare with `google.api.http`.

use std::{collections::BTreeMap, fmt, sync::Arc};

use qmesh_schema::{HttpRule, Method};

use super::{Service, Services};

/// One rule of one method. It is displayed as `SERVICE/METHOD`.
#[derive(Clone)]
pub(crate) struct HttpRoute {
    pub(crate) service: Arc<Service>,
    /// The method's index in the contract.
    method: usize,
    /// The rule's index in the method.
    rule: usize,
}

impl HttpRoute {
    pub(super) fn all_of(service: &Arc<Service>) -> impl Iterator<Item = Self> {
        service.contract.methods().iter().enumerate().flat_map(move |(method, declared)| {
            (0..declared.http.rules().len()).map(move |rule| Self {
                service: Arc::clone(service),
                method,
                rule,
            })
        })
    }

    pub(crate) fn method(&self) -> &Method {
        &self.service.contract.methods()[self.method]
    }

    pub(crate) fn rule(&self) -> &HttpRule {
        &self.method().http.rules()[self.rule]
    }

    pub(crate) fn has_same_method(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.service, &other.service) && self.method == other.method
    }
}

impl fmt::Display for HttpRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service.contract.name(), self.method().pascal_name)
    }
}

/// Logs the invalid and the conflicting rules of the contracts that are new since `old`, in one warning of
/// each kind per contract.
pub(super) fn warn_of_problems(old: &Services, new: &Services) {
    let is_new = |service: &&Arc<Service>| {
        !old.get(service.contract.name()).is_some_and(|known| Arc::ptr_eq(known, service))
    };
    let mut by_pattern = BTreeMap::<_, Vec<_>>::new();
    for route in new.http_routes() {
        by_pattern.entry(route.rule().pattern()).or_default().push(route);
    }
    for service in new.iter().filter(is_new) {
        let (name, methods) = (service.contract.name(), service.contract.methods().iter());
        let mut invalid = methods
            .flat_map(|method| method.http.problems().iter().map(move |why| (&method.pascal_name, why)));
        if let Some((method, why)) = invalid.next() {
            let others = invalid.count();
            tracing::warn!(
                target: "qmesh::gateway",
                service = name, method, why, others,
                "an HTTP route is invalid"
            );
        }
        let mut conflicts = HttpRoute::all_of(service).filter_map(|route| {
            let rival =
                by_pattern[&route.rule().pattern()].iter().find(|other| !other.has_same_method(&route))?;
            Some((route.rule().pattern(), format!("{route} and {rival}")))
        });
        if let Some((route, methods)) = conflicts.next() {
            let others = conflicts.count();
            tracing::warn!(target: "qmesh::gateway", route, methods, others, "HTTP routes conflict");
        }
    }
}
