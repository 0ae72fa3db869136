//! Decides whether every member may read a service's keys, error texts and logs.

use crate::node::{NodeInner, privacy::Privacy};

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
                && self.former_services().lock().iter().all(is_open)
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
