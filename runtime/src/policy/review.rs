//! Compares a policy with the running mesh, to find names that match nothing. Pure.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::Role;
use serde::Serialize;

use crate::{
    call::{pattern::CallerPattern, submethod},
    description::Description,
    policy::model::{Policy, Scope, ServicePolicy, Setting},
    report::{
        ServiceInfo,
        names::{did_you_mean, find},
    },
};

/// A probable mistake in a policy, given the mesh as it is now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct Remark {
    /// The line in the file.
    pub line: usize,
    /// What is wrong.
    pub what: String,
    /// Whether the rule can never work, so that the policy should not be applied.
    pub is_error: bool,
}

/// What runs in a mesh.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    pub(crate) nodes: Vec<String>,
    pub(crate) services: Vec<ServiceInfo>,
    /// The descriptions that could be fetched, by service.
    pub(crate) descriptions: BTreeMap<String, Description>,
}

struct Review<'a> {
    mesh: &'a Inventory,
    remarks: Vec<Remark>,
}

impl Policy {
    /// Whether a rule may depend on the methods of this service.
    pub(crate) fn names(&self, service: &str) -> bool {
        let mut calls = self.scopes().flat_map(|scope| &scope.calls);
        self.services.contains_key(service)
            || calls.any(|it| it.service.matches(service) && it.method.0 != "*")
    }

    pub(crate) fn review(&self, mesh: &Inventory) -> Vec<Remark> {
        let mut review = Review { mesh, remarks: Vec::new() };
        self.scopes().for_each(|scope| review.scope(scope));
        self.services.iter().for_each(|(name, service)| review.service(name, service));
        let mut allowed = self.allow.iter().flat_map(|rule| &rule.callers);
        if let Some(first) = self.allow.first()
            && allowed.all(|callers| matches!(callers, CallerPattern::Named(Role::Client, _)))
        {
            review.warn(
                first.line,
                "no [[allow]] names a node, so calls between services are refused".to_owned(),
            );
        }
        review.remarks.sort();
        review.remarks
    }

    fn scopes(&self) -> impl Iterator<Item = &Scope> {
        let (denied, limited) =
            (self.deny.iter().map(|it| &it.scope), self.limits.iter().map(|it| &it.scope));
        self.allow.iter().chain(denied).chain(limited).chain(self.faults.iter().map(|it| &it.scope))
    }
}

impl Review<'_> {
    fn warn(&mut self, line: usize, what: String) {
        self.remarks.push(Remark { line, what, is_error: false });
    }

    fn unknown<'a>(&mut self, line: usize, what: &str, name: &str, known: impl IntoIterator<Item = &'a str>) {
        self.warn(line, format!("`{name}` matches no {what}{}", did_you_mean(find(name, known))));
    }

    fn scope(&mut self, Scope { line, callers, calls }: &Scope) {
        let Inventory { services, descriptions, .. } = self.mesh;
        self.callers(*line, callers);
        for pattern in calls {
            let names = || services.iter().map(|service| &*service.name);
            let matching: Vec<_> = names().filter(|name| pattern.service.matches(name)).collect();
            let described: Option<Vec<_>> = matching.iter().map(|name| descriptions.get(*name)).collect();
            if matching.is_empty() {
                self.unknown(*line, "running service", &pattern.service.0, names());
            } else if let Some(described) = described.filter(|_| pattern.method.0 != "*") {
                let methods = || described.iter().flat_map(|it| &it.methods).map(|method| &*method.name);
                if !methods().any(|method| pattern.matches_method(method)) {
                    self.unknown(
                        *line,
                        &format!("method of {}", pattern.service.0),
                        &pattern.method.0,
                        methods(),
                    );
                }
            }
        }
    }

    /// Clients come and go, so only the names of nodes are checked.
    fn callers(&mut self, line: usize, callers: &[CallerPattern]) {
        let nodes = &self.mesh.nodes;
        for pattern in callers {
            if let CallerPattern::Named(Role::Node, name) = pattern
                && !nodes.iter().any(|node| name.matches(node))
            {
                self.unknown(line, "running node", &name.0, nodes.iter().map(String::as_str));
            }
        }
    }

    fn service(&mut self, name: &str, policy: &ServicePolicy) {
        let Inventory { services, descriptions, .. } = self.mesh;
        let Some(ServiceInfo { nodes, versions, .. }) = services.iter().find(|it| it.name == name) else {
            return self.unknown(policy.line, "running service", name, services.iter().map(|it| &*it.name));
        };
        if let Some(Setting { line, value }) = &policy.testers {
            self.callers(*line, value);
        }
        if let Some(Setting { line, value }) = &policy.weights {
            if nodes.iter().all(|node| value.get(node) == Some(&0)) {
                self.warn(*line, format!("all instances of {name} have weight 0, so its calls will fail"));
            }
            for node in value.keys().filter(|node| !nodes.contains(node)) {
                self.unknown(*line, &format!("node with {name}"), node, nodes.iter().map(String::as_str));
            }
        }
        if let Some(Setting { line, value }) = &policy.canary
            && value
                .deadline
                .is_some_and(|deadline| deadline <= value.steps.iter().map(|_| value.hold).sum::<Duration>())
        {
            self.warn(
                *line,
                "the steps last longer than `deadline`, so only a command can promote the canary".to_owned(),
            );
        }
        let canary = policy.canary.iter().map(|it| (it.line, &it.value.version));
        let split = policy.split.iter().flat_map(|it| it.value.keys().map(|version| (it.line, version)));
        for (line, version) in canary.chain(split).filter(|(_, version)| !versions.contains(version)) {
            let running = if versions.is_empty() { "none".to_owned() } else { versions.join(", ") };
            self.warn(
                line,
                format!("no instance of {name} has the version `{version}`; versions: {running}"),
            );
        }
        if let Some(description) = descriptions.get(name) {
            self.methods(policy, description);
            self.streams(policy, description);
        }
    }

    /// Warns of defaults that do less for a streaming method than their author probably expects.
    fn streams(&mut self, policy: &ServicePolicy, description: &Description) {
        for method in description.methods.iter().filter(|it| it.download || it.upload.is_some()) {
            let (name, own) = (&method.name, policy.methods.get(&method.name));
            if method.download
                && method.upload.iter().chain([&method.answer]).filter(|it| it.rust == "Bytes").count() == 2
            {
                let all = own.into_iter().chain([&policy.defaults]);
                for line in
                    all.flat_map(|it| [it.timeout.map(|it| it.line), it.retries.map(|it| it.line)]).flatten()
                {
                    let what = "this applies to connecting, and not to the requests inside";
                    self.warn(line, format!("`{name}` carries bytes: {what}"));
                }
            } else if let Some(retries) = own.and_then(|own| own.retries) {
                self.warn(
                    retries.line,
                    format!("`{name}` has streams, so it is not retried once it is sent"),
                );
            }
        }
    }

    fn methods(&mut self, policy: &ServicePolicy, description: &Description) {
        let Description { service, methods, .. } = description;
        let routing = [policy.canary.as_ref().map(|it| it.line), policy.split.as_ref().map(|it| it.line)];
        let routing = routing.into_iter().chain([policy.weights.as_ref().map(|it| it.line)]).flatten();
        for line in routing.filter(|_| description.has_entities()) {
            let what = format!(
                "{service} has entities, whose calls go to the owner of their key: deploy one instance at a time"
            );
            self.remarks.push(Remark { line, what, is_error: true });
        }
        let hedged = policy.hedge.iter().flat_map(|it| it.value.iter().map(|name| (it.line, name, true)));
        for (line, name, is_hedged) in
            hedged.chain(policy.methods.keys().map(|name| (policy.line, name, false)))
        {
            let named = methods.iter().filter(|it| submethod::names(&it.name).any(|own| own == name));
            match named.min_by_key(|method| !method.idempotent) {
                None => self.unknown(
                    line,
                    &format!("method of {service}"),
                    name,
                    methods.iter().map(|it| &*it.name),
                ),
                Some(it)
                    if is_hedged
                        && (!it.idempotent || it.exclusive || it.download || it.upload.is_some()) =>
                {
                    let what = format!(
                        "`{name}` cannot be hedged: that needs an #[idempotent] `&self` method without streams"
                    );
                    self.remarks.push(Remark { line, what, is_error: true });
                }
                Some(_) => {}
            }
        }
    }
}
