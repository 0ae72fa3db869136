//! The API equivalents of `qmesh policy`, `qmesh drain` and `qmesh canary`.

use std::sync::Arc;

use qmesh_transport::Authority;

use crate::{
    control::{diagnosis::LocalSource, policy, policy_change, query::Query, questions},
    handle::Node,
    policy::{Change, ChangeError, ChangeRequest, PolicyStatus},
};

impl Node {
    /// [Submits](Self::submit_change) a [forced](ChangeRequest::force) change, signed by the root CA.
    ///
    /// # Errors
    /// [`ChangeError`]. The policy is unchanged.
    pub async fn change_policy(
        &self,
        authority: &Authority,
        change: &Change,
    ) -> Result<Option<u64>, ChangeError> {
        self.submit_change(ChangeRequest { force: true, ..ChangeRequest::new(authority, change) }).await
    }

    /// Changes the mesh's [traffic policy](crate::policy). When this returns, this node
    /// obeys the change. The other nodes follow within a few round trips.
    ///
    /// Returns the number of the new policy, or `None` if there was nothing to change.
    ///
    /// # Errors
    /// [`ChangeError`]. The policy is unchanged.
    pub async fn submit_change(&self, request: ChangeRequest<'_>) -> Result<Option<u64>, ChangeError> {
        let node = self.inner();
        let mut source = LocalSource { node: Arc::clone(node), caller: node.as_caller() };
        Box::pin(policy_change::change(&mut source, request, node.clock().now_ms())).await
    }

    /// Queries all nodes for the policy that they obey, the canaries that they judge, and the work of their
    /// drained instances. An unresponsive node delays the result by two seconds.
    pub async fn policy_status(&self) -> PolicyStatus {
        policy::status(self.inner(), questions::everywhere(self.inner(), &Query::PolicyOfNode).await)
    }
}
