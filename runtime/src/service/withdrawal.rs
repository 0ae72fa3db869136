//! Aborts a streaming call whose permission is revoked while it is in flight.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use crate::{
    call::{Failure, Outcome, stream::Receiver},
    service::{CallScope, DrainedCall, Settled, rights::ChannelRights},
};

/// Aborts one streaming call when the policies revoke its permission. Clones refer to the same call.
#[derive(Clone)]
pub struct Withdrawal(Arc<Inner>);

struct Inner {
    scope: Arc<CallScope>,
    rights: Arc<ChannelRights>,
    /// The number and the name of the service's method.
    method: usize,
    name: &'static str,
    /// The cached failure. It ensures that the denial is counted once, although it aborts both streams and
    /// the response.
    why: OnceLock<Failure>,
}

impl Withdrawal {
    pub(super) fn new(
        scope: &Arc<CallScope>,
        rights: &Arc<ChannelRights>,
        method: usize,
        name: &'static str,
    ) -> Self {
        let (scope, rights) = (Arc::clone(scope), Arc::clone(rights));
        Self(Arc::new(Inner { scope, rights, method, name, why: OnceLock::new() }))
    }

    /// Resolves when the policies forbid the call, with the failure for the streams' other ends. Cancel safe.
    pub(crate) async fn begun(&self) -> Failure {
        let Inner { scope, rights, method, name, why } = &*self.0;
        rights.withdrawn(*method).await;
        why.get_or_init(|| scope.refuse(name).with_outcome(Outcome::Unknown)).clone()
    }

    /// Resolves when the policies or a drain abort the streams, with the failure for their other ends. Cancel
    /// safe.
    pub(super) async fn cut(&self, drained: &DrainedCall) -> Failure {
        tokio::select! {
            biased;
            why = drained.cut() => why,
            why = self.begun() => why,
        }
    }

    /// Waits for the handler's response. Drops the handler if the policies forbid the call.
    pub(crate) async fn cut_answer<T>(&self, answer: impl Future<Output = Settled<T>>) -> Settled<T> {
        tokio::select! {
            biased;
            answer = answer => answer,
            why = self.begun() => Settled::without_retries(Err(why)),
        }
    }

    /// Wraps a local stream so that it is aborted when the policies forbid the call.
    pub(super) fn cut_stream<T: Send + 'static>(&self, items: Receiver<T>) -> Receiver<T> {
        let (for_check, for_wait) = (self.clone(), self.clone());
        let is_aborted = move || !for_check.0.rights.allows(for_check.0.method);
        items.abort_when(is_aborted, async move { for_wait.begun().await })
    }
}

impl fmt::Debug for Withdrawal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Withdrawal").field("method", &self.0.name).finish_non_exhaustive()
    }
}
