//! A service's own reasons to withhold its keys, error texts and logs. These outlive the service, so the node remembers
//! the reasons of the services that have ended.

use std::collections::VecDeque;

use crate::service::Endpoint;

/// The policies that every node has: one for its lockout, and one for its rules.
const BUILT_IN_POLICIES: usize = 2;
/// Maximum ended services that a node remembers. A forgotten one counts as restricted.
const FORMER_SERVICES_MAX: usize = 1024;

/// A service's own reasons to withhold its data. The rules of the node and the mesh may change, and are not among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Privacy {
    /// It has a policy or a layer, either of which may refuse a member.
    pub(super) has_rules: bool,
    /// Built-in services check the rights to each mailbox, map or document in their handlers.
    pub(super) is_internal: bool,
}

/// The services that a node has stopped serving, in the order of their last end.
#[derive(Debug, Default)]
pub(super) struct FormerServices(VecDeque<(Box<str>, Privacy)>);

// === impl Privacy ===

impl Privacy {
    pub(super) fn of(endpoint: &Endpoint, is_internal: bool) -> Self {
        let has_rules = endpoint.core.policies.len() > BUILT_IN_POLICIES || endpoint.has_layers();
        Self { has_rules, is_internal }
    }

    pub(super) const fn stricter(self, other: Self) -> Self {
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

    pub(super) fn iter(&self) -> impl Iterator<Item = Privacy> {
        self.0.iter().map(|(_, privacy)| *privacy)
    }

    pub(super) fn get(&self, service: &str) -> Option<Privacy> {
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
