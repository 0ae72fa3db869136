//! A node's reports of panics. Every member can read them, so they omit the data of restricted services.

use std::sync::Arc;

use futures_util::FutureExt as _;
use qmesh_transport::SessionClosed;

use crate::{node::NodeInner, wire::link::Link};

/// The policies that every node has: one for its lockout, and one for its rules.
const BUILT_IN_POLICIES: usize = 2;

impl NodeInner {
    /// Reports the panic that has closed a session, if one has.
    pub(crate) fn report_driver_panic(&self, link: &Link) {
        if let Some(SessionClosed::Panicked(message)) = link.session().closed().now_or_never() {
            self.tree().group("sessions").report_panic(&message);
        }
    }

    pub(crate) fn restrict_panic_messages(self: &Arc<Self>) {
        let node = Arc::downgrade(self);
        let is_restricted = move |path: &str| node.upgrade().is_none_or(|node| node.is_restricted(path));
        self.tree().panics.is_restricted.get_or_init(|| Box::new(is_restricted));
    }

    /// Whether the actor belongs to a service that may refuse some member. A layer may do that too.
    fn is_restricted(&self, path: &str) -> bool {
        let Some(below) = path.strip_prefix("node/service/") else {
            return path.starts_with("node/callback/");
        };
        self.may_refuse_members(below.split('/').next())
    }

    /// Whether every member may read the keys, error texts and logs of a service, or else of the node's other work.
    pub(crate) fn shows_causes(&self, service: Option<&str>) -> bool {
        // Built-in services check the rights to each mailbox, map or document in their handlers.
        let is_internal = || service.is_some_and(|service| self.serves_internal(service));
        self.config().trace_causes.unwrap_or_else(|| !is_internal() && !self.may_refuse_members(service))
    }

    /// Whether every member may read the names of a service's own queues, such as mailboxes.
    pub(crate) fn shows_queues(&self, service: &str) -> bool {
        self.config().trace_causes.unwrap_or_else(|| !self.may_refuse_members(Some(service)))
    }

    /// Without a service, only the rules of the node and the mesh count.
    fn may_refuse_members(&self, service: Option<&str>) -> bool {
        let has_own_rules = |service| {
            let endpoint = self.endpoint_with_keys(service);
            endpoint.is_none_or(|endpoint| {
                endpoint.core.policies.len() > BUILT_IN_POLICIES || endpoint.has_layers()
            })
        };
        service.is_some_and(has_own_rules) || !self.rules().is_empty() || self.policy().has_access_rules()
    }
}
