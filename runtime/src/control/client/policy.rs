//! Control queries for the traffic policy.

use qmesh_transport::Authority;

use crate::{
    control::{
        client::{ControlClient, ControlError, REPLY_TIMEOUT},
        policy_change,
        query::{Answer, Query},
    },
    policy::{Change, ChangeError, ChangeRequest, Policy, PolicyStatus, Remark, SavedPolicy},
    time::WallClock,
};

impl ControlClient {
    /// Like [`Node::change_policy`](crate::Node::change_policy), through the connected node.
    ///
    /// # Errors
    /// [`ChangeError`]. If the node did not respond, it may have made the change.
    pub async fn change_policy(
        &mut self,
        authority: &Authority,
        change: &Change,
    ) -> Result<Option<u64>, ChangeError> {
        self.submit_change(ChangeRequest { force: true, ..ChangeRequest::new(authority, change) }).await
    }

    /// Like [`Node::submit_change`](crate::Node::submit_change), through the connected node.
    ///
    /// # Errors
    /// [`ChangeError`]. If the node did not respond, it may have made the change.
    pub async fn submit_change(&mut self, request: ChangeRequest<'_>) -> Result<Option<u64>, ChangeError> {
        policy_change::change(self, request, WallClock::default().now_ms()).await
    }

    /// Like [`Node::policy_status`](crate::Node::policy_status).
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn policy_status(&mut self) -> Result<PolicyStatus, ControlError> {
        match self.ask(&Query::PolicyStatus, REPLY_TIMEOUT).await? {
            Answer::PolicyStatus(status) => Ok(*status),
            other => Err(self.unexpected(&other)),
        }
    }

    /// Returns the policy of the connected node with its state, for a backup. `None` if it has none.
    ///
    /// # Errors
    /// The node did not respond, or this client cannot verify or read its policy.
    pub async fn saved_policy(&mut self) -> Result<Option<SavedPolicy>, ChangeError> {
        let credentials = self.credentials.clone();
        policy_change::save(self, &credentials, WallClock::default().now_ms()).await
    }

    /// Returns the names in a policy that match nothing in the mesh now, and the rules that cannot work.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn review_policy(&mut self, policy: &Policy) -> Result<Vec<Remark>, ControlError> {
        policy_change::review(self, policy).await
    }
}
