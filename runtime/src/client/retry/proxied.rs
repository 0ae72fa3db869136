//! How the attempts differ for a call that carries a request to an unchanged program.

use std::{sync::Arc, time::Duration};

use qmesh_discovery::NodeState;
use qmesh_transport::NodeId;

use crate::{
    client::{balance::Affinity, retry::budget::RetryBudget, routing::routes::create_budget},
    node::NodeInner,
};

/// Time that a proxied request waits while no instance can be reached, whatever its timeout.
const INSTANCE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The same while a node is starting, which may bring one.
const STARTING_INSTANCE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The settings of one [proxied call](crate::raw::RawMethod::proxy).
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ProxyTerms {
    /// Applies unless the request or the policy sets a timeout, or the node's
    /// [`call_timeout`](crate::Config::call_timeout) was changed.
    pub default_timeout: Option<Duration>,
    /// Whether the request may run twice. This replaces what the service declares for the method.
    pub is_idempotent: bool,
    /// The sticky session that the request belongs to.
    pub affinity: Option<Affinity>,
    /// Whether a server fault at the session's instance would say nothing about that instance, and so does not count
    /// towards its ejection. A canary's judge still counts it.
    pub excuses_fault: bool,
}

/// The state of a proxied call.
#[derive(Debug)]
pub(crate) struct Proxied {
    pub(crate) terms: ProxyTerms,
    pub(crate) budgets: Arc<RerunBudgets>,
    /// The node that has replied. A session stays where it was if another node has only repeated its request.
    pub(crate) instance: Option<NodeId>,
}

/// One method may stand for a whole application, in which some requests always fail. Each cause of a retry therefore has
/// its own budget. The route's is left to the requests that have not run.
#[derive(Debug)]
pub(crate) struct RerunBudgets {
    pub(crate) unknown_outcomes: Arc<RetryBudget>,
    pub(crate) hedges: Arc<RetryBudget>,
}

impl RerunBudgets {
    pub(crate) fn new(node: &NodeInner) -> Self {
        Self { unknown_outcomes: create_budget(node), hedges: create_budget(node) }
    }

    pub(crate) fn deposit(&self) {
        self.unknown_outcomes.deposit();
        self.hedges.deposit();
    }
}

/// How long a proxied call waits for an instance.
pub(super) fn instance_wait(node: &NodeInner) -> Duration {
    let is_any_starting = node.snapshot().nodes().any(|record| record.state == NodeState::Starting);
    if is_any_starting { STARTING_INSTANCE_WAIT_MAX } else { INSTANCE_WAIT_MAX }
}
