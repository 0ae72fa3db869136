//! What a tool needs to show the views of services, and to run their actions.

use std::time::Duration;

use crate::{
    call::CallError,
    client::{DynamicError, ServiceError},
    codec::Json,
    control::{
        client::{ControlClient, ControlError, REPLY_TIMEOUT},
        diagnosis::Source,
        inspection,
        query::{Answer, InstanceCall, Query},
    },
    report::Inspected,
    time::duration::millis,
};

impl ControlClient {
    /// Lists the services that have [views](crate::inspect) on the nodes that respond.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn inspected(&mut self) -> Result<Vec<Inspected>, ControlError> {
        let answers = self.ask_all(Query::Inspected).await?;
        for (node, _) in answers.iter().filter(|(_, answer)| !matches!(answer, Answer::Inspected(_))) {
            tracing::warn!(target: "qmesh::runtime", "{node} did not answer, so its services are left out");
        }
        Ok(inspection::with_views(answers))
    }

    /// Calls the instance on `node`, given by name or id. The client's key, idempotency key and version are for
    /// [`call`](Self::call), and do not apply.
    ///
    /// # Errors
    /// See [`call`](Self::call).
    pub async fn call_at(
        &mut self,
        node: &str,
        service: &str,
        method: &str,
        arguments: Json,
        timeout: Duration,
    ) -> Result<Result<Json, DynamicError<Json>>, ControlError> {
        let [node, service, method] = [node, service, method].map(str::to_owned);
        let calls = vec![InstanceCall { node, service, method, arguments }];
        let query = Query::CallEach { calls, timeout_ms: millis(timeout) };
        let answer = match self.ask(&query, timeout.saturating_add(REPLY_TIMEOUT)).await? {
            Answer::Each(mut answers) if answers.len() == 1 => answers.remove(0),
            other => other,
        };
        match answer {
            Answer::Value(value) => Ok(Ok(value)),
            Answer::ServiceError(error) => Ok(Err(CallError::Service(ServiceError(error)))),
            Answer::Failed(failure) => Ok(Err(failure.into())),
            other => Err(self.unexpected(&other)),
        }
    }
}
