//! Decides whether every member may read a service's keys, error texts and logs.
//!
//! These outlive the service, so the node remembers the rules of the services that have ended.

use std::collections::VecDeque;

use crate::{node::NodeInner, service::Endpoint};

/// The policies that every node has: one for its lockout, and one for its rules.
const BUILT_IN_POLICIES: usize = 2;
/// Maximum ended services that a node remembers. A forgotten one counts as restricted.
const FORMER_SERVICES_MAX: usize = 1024;

/// A service's own reasons to withhold its data. The rules of the node and the mesh may change, and are not among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Privacy {
    /// It has a policy or a layer, either of which may refuse a member.
    has_rules: bool,
    /// Built-in services check the rights to each mailbox, map or document in their handlers.
    is_internal: bool,
}

/// The services that a node has stopped serving, in the order of their last end.
#[derive(Debug, Default)]
pub(super) struct FormerServices(VecDeque<(Box<str>, Privacy)>);

// === impl NodeInner ===

impl NodeInner {
    /// Whether every member may read the keys, error texts and logs of a service, or else of the node's other work.
    pub(crate) fn shows_causes(&self, service: Option<&str>) -> bool {
        let is_internal =
            || service.and_then(|name| self.privacy(name)).is_some_and(|known| known.is_internal);
        self.config().trace_causes.unwrap_or_else(|| !is_internal() && !self.may_refuse_members(service))
    }

    /// Like [`shows_causes`](Self::shows_causes), for spans and logs. Those outside all services, such as a consumer's,
    /// may quote any of them.
    pub(crate) fn shows_records(&self, service: Option<&str>) -> bool {
        if service.is_some() { self.shows_causes(service) } else { self.shows_all_causes() }
    }

    /// Whether every member may read what may quote any of the program's services, running or ended.
    fn shows_all_causes(&self) -> bool {
        let is_open = |privacy: Privacy| privacy.is_internal || !privacy.has_rules;
        self.config().trace_causes.unwrap_or_else(|| {
            !self.may_refuse_members(None)
                && self.own_service_names().iter().all(|name| self.privacy(name).is_some_and(is_open))
                && self.former_services().lock().0.iter().all(|(_, privacy)| is_open(*privacy))
        })
    }

    /// Whether every member may read the names of a service's own queues, such as mailboxes.
    pub(crate) fn shows_queues(&self, service: &str) -> bool {
        self.config().trace_causes.unwrap_or_else(|| !self.may_refuse_members(Some(service)))
    }

    /// Without a service, only the rules of the node and the mesh count.
    pub(super) fn may_refuse_members(&self, service: Option<&str>) -> bool {
        let has_own_rules = |service| self.privacy(service).is_none_or(|known| known.has_rules);
        service.is_some_and(has_own_rules) || !self.rules().is_empty() || self.policy().has_access_rules()
    }

    /// The data of a name may come from any service that has had it. `None` if the node knows none.
    fn privacy(&self, service: &str) -> Option<Privacy> {
        // In this order, a service that is just ending is found in at least one place.
        let running = self.privacy_of_running(service);
        let former = self.former_services().lock().get(service);
        running.into_iter().chain(former).reduce(Privacy::stricter)
    }
}

// === impl Privacy ===

impl Privacy {
    pub(super) fn of(endpoint: &Endpoint, is_internal: bool) -> Self {
        let has_rules = endpoint.core.policies.len() > BUILT_IN_POLICIES || endpoint.has_layers();
        Self { has_rules, is_internal }
    }

    const fn stricter(self, other: Self) -> Self {
        Self {
            has_rules: self.has_rules || other.has_rules,
            is_internal: self.is_internal || other.is_internal,
        }
    }
}

// === impl FormerServices ===

impl FormerServices {
    pub(super) fn add(&mut self, service: &str, privacy: Privacy) {
        let privacy = self.get(service).unwrap_or_default().stricter(privacy);
        self.0.retain(|(name, _)| **name != *service);
        self.0.push_back((service.into(), privacy));
        if self.0.len() > FORMER_SERVICES_MAX {
            // Services with rules go last, or a successor without rules would reveal their data.
            let without_rules = self.0.iter().position(|(_, known)| !known.has_rules);
            self.0.remove(without_rules.unwrap_or(0));
        }
    }

    fn get(&self, service: &str) -> Option<Privacy> {
        self.0.iter().find(|(name, _)| **name == *service).map(|(_, privacy)| *privacy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_services_without_rules_are_forgotten_first() {
        let open = Privacy::default();
        let restricted = Privacy { has_rules: true, ..open };
        let mut former = FormerServices::default();
        former.add("vault", restricted);
        former.add("vault", open);
        for number in 0..FORMER_SERVICES_MAX {
            former.add(&number.to_string(), open);
        }
        assert_eq!(former.0.len(), FORMER_SERVICES_MAX);
        assert_eq!(["vault", "0", "1"].map(|name| former.get(name)), [Some(restricted), None, Some(open)]);
    }
}
