//! Calls within the mesh, as operations and as compensations.

use std::fmt;

use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::{
    Backoff, Failure, Reason,
    durable::{Storable, StoredCall},
};

use super::Flow;
use crate::{
    attempts::Policy,
    fingerprint,
    journal::{Entry, Kind, Outcome},
    limit::Limit,
    loss::Loss,
    value::{self, VALUE_BYTES_MAX},
};

/// A [call](Flow::call) of a run. Set its policy, then await it.
#[must_use = "a call does nothing until it is awaited"]
pub struct FlowCall<'a, C> {
    flow: &'a Flow,
    name: String,
    policy: Policy,
    call: C,
}

impl Flow {
    /// Repeats a call until it has a response, and records that. The service's own error is a response.
    ///
    /// The call takes effect **once** at a durable receiver, and at least once at any other. It keeps its key and
    /// options, but not its client's layers or codec. If it returns a [`Failure`], it has had no effect, unless a handler
    /// that is not durable has panicked halfway, or an operator has skipped the call.
    pub fn call<C: Storable>(&mut self, name: &str, call: C) -> FlowCall<'_, C> {
        FlowCall { flow: self, name: name.to_owned(), policy: Policy::DEFAULT, call }
    }

    /// Registers a call that is made if the run fails or is cancelled, or if its branch loses a race or belongs to a fork that fails. Such
    /// *compensations* run one by one, latest first.
    ///
    /// Register it right after the call that it undoes. To undo a step, register it before, since a step can have
    /// an effect without a result; it must then tolerate that the step has not happened.
    pub fn undo(&mut self, name: &str, call: impl Storable) {
        self.enter(self.call_entry(Kind::Undo, name, call.store()));
    }

    fn call_entry(&self, kind: Kind, name: &str, call: Result<StoredCall, Failure>) -> Entry {
        let (entry, call) = (Entry::new(kind, name), call.map_err(|failure| failure.detail().to_owned()));
        match call.and_then(|it| value::check_size(it.arguments().len(), VALUE_BYTES_MAX).map(|()| it)) {
            Ok(call) => Entry { fingerprint: fingerprint::of_call(&call), call: Some(call.into()), ..entry },
            Err(why) => {
                self.execution.inner.lock().block(format!("{entry} cannot be stored: {why}"));
                entry
            }
        }
    }
}

impl<C> FlowCall<'_, C> {
    /// Returns the failure of the last of this many attempts, if none of them can have taken effect (default: no
    /// limit).
    ///
    /// # Panics
    /// If `count` is 0.
    pub const fn attempts(mut self, count: u32) -> Self {
        assert!(count > 0, "a call needs at least one attempt");
        self.policy.attempts = count;
        self
    }

    /// Sets the delays between attempts (default: from 1 s to 1 min).
    pub const fn backoff(mut self, backoff: Backoff) -> Self {
        self.policy.backoff = backoff;
        self
    }

    /// Limits how many calls with this name run at once, among all runs of the workflow on one instance.
    ///
    /// # Panics
    /// If `limit` is 0.
    pub const fn concurrency(mut self, limit: usize) -> Self {
        assert!(limit > 0, "the concurrency of a call is at least 1");
        self.policy.concurrency = Some(limit);
        self
    }

    /// Lets each attempt wait for a limit that holds for the whole mesh. A call can have several.
    pub fn limit(mut self, limit: Limit) -> Self {
        self.policy.add_limit(limit);
        self
    }
}

impl<'a, C: Storable + 'a> IntoFuture for FlowCall<'a, C> {
    type Output = C::Output;
    type IntoFuture = BoxFuture<'a, C::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { flow, name, policy, call } = self;
        Box::pin(async move {
            let operation = flow.begin(flow.call_entry(Kind::Call, &name, call.store())).await;
            let calling = async { operation.check_size(operation.call(&flow.scope, &policy).await).await };
            let why = match flow.finish(operation, calling.boxed()).await {
                Outcome::Response(response) => {
                    let loss = call.reencode(&response).map(|kept| Loss::between(&response.body, &kept));
                    let decoded = call.decode(&response).map_err(|why| why.detail().to_owned());
                    match decoded.and_then(|it| operation.check_loss(&loss.unwrap_or_default()).map(|()| it))
                    {
                        Ok(output) => return output,
                        Err(why) => why,
                    }
                }
                Outcome::Failure(failure) => return C::failed(failure),
                Outcome::Stopped(stop) => {
                    return C::failed(Failure::new(
                        qmesh::Outcome::NotSent,
                        Reason::Cancelled,
                        stop.message(),
                    ));
                }
                Outcome::Done | Outcome::Value(_) => "it is no response".to_owned(),
            };
            operation.unreadable(why).await
        })
    }
}

impl<C> fmt::Debug for FlowCall<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FlowCall").field(&self.name).finish()
    }
}
