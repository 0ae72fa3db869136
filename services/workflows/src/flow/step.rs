//! Steps: any code with effects, retried until it has a result.

use std::{fmt, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use qmesh::Backoff;
use serde::{Serialize, de::DeserializeOwned};

use super::Flow;
use crate::{
    attempts::{Attempt, Body, Policy},
    execution::UndoStep,
    journal::{Entry, Kind, Outcome},
    limit::Limit,
    operation::{Decode, Operation, Scope},
    reading,
    stop::Stop,
    typed_hash, value,
};

/// A [step](Flow::step). Set its policy, then await it.
#[must_use = "a step does nothing until it is awaited"]
pub struct Step<'a, T> {
    flow: &'a Flow,
    name: String,
    policy: Policy,
    body: Body<'a>,
    /// Their hash, or 0.
    arguments: Result<u64, String>,
    decode: Decode<T>,
}

impl Flow {
    /// Runs `body` until it succeeds, and records its result. Any error but a [permanent](Stop::permanent) one is
    /// retried.
    ///
    /// The body runs **at least once**: it is repeated if its node crashes before the result is stored. Pass
    /// [`Attempt::id`] to the system that it changes.
    pub fn step<'a, T, E, F>(
        &'a mut self,
        name: &str,
        body: impl FnMut(Attempt) -> F + Send + 'a,
    ) -> Step<'a, T>
    where
        T: Serialize + DeserializeOwned,
        E: Into<Stop>,
        F: Future<Output = Result<T, E>> + Send + 'a,
    {
        Step {
            flow: self,
            name: name.to_owned(),
            policy: Policy::DEFAULT,
            body: erase(body),
            arguments: Ok(0),
            decode: reading::decode_result::<T>,
        }
    }

    /// Like [`undo`](Self::undo), with the body of a step. It outlives the function, so it must own its values.
    pub fn undo_step<E, F>(&mut self, name: &str, body: impl FnMut(Attempt) -> F + Send + 'static)
    where
        E: Into<Stop>,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        if let Some(number) = self.enter(Entry::new(Kind::Undo, name)) {
            self.keep_undo_step(number, erase(body));
        }
    }

    /// Like [`undo_step`](Self::undo_step), but each attempt gets a clone of `owned`, such as a client. So the body can
    /// be an async closure.
    pub fn undo_step_with<C, E, F>(
        &mut self,
        name: &str,
        owned: C,
        mut body: impl FnMut(C, Attempt) -> F + Send + 'static,
    ) where
        C: Clone + Send + 'static,
        E: Into<Stop>,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        self.undo_step(name, move |attempt| body(owned.clone(), attempt));
    }

    /// Keeps the body of the compensation that has this entry.
    pub(super) fn keep_undo_step(&self, number: usize, body: Body<'static>) {
        let step: UndoStep = Box::new(move |execution| {
            Box::pin(async move {
                let operation = Operation { execution, number };
                let outcome = operation.step(&Scope::default(), &Policy::DEFAULT, body).await;
                if let Outcome::Stopped(stop) = outcome { Err(stop) } else { Ok(()) }
            })
        });
        self.execution.inner.lock().undo_steps.insert(number, step);
    }
}

fn erase<'a, T: Serialize, E: Into<Stop>, F: Future<Output = Result<T, E>> + Send + 'a>(
    mut body: impl FnMut(Attempt) -> F + Send + 'a,
) -> Body<'a> {
    Box::new(move |attempt| {
        let running = body(attempt);
        Box::pin(async move { running.await.map(|value| value::encode(&value)).map_err(Into::into) })
    })
}

impl<T> Step<'_, T> {
    /// Declares the values that decide the step's effect. A replay with other ones blocks the run, and they
    /// determine [`Attempt::id`], whichever branch makes the step.
    ///
    /// Declare them if they come from state that branches share, or from a call or a child. Otherwise the id may name
    /// another effect after a restore.
    pub fn arguments(self, arguments: &(impl Serialize + ?Sized)) -> Self {
        Self { arguments: typed_hash::of_value(arguments), ..self }
    }

    /// Returns the error once this many attempts have failed (default: no limit). An interrupted one does not count.
    ///
    /// # Panics
    /// If `count` is 0.
    pub const fn attempts(mut self, count: u32) -> Self {
        assert!(count > 0, "a step needs at least one attempt");
        self.policy.attempts = count;
        self
    }

    /// Sets the delays between attempts (default: from 1 s to 1 min).
    pub const fn backoff(mut self, backoff: Backoff) -> Self {
        self.policy.backoff = backoff;
        self
    }

    /// Drops an attempt after this time, and counts it as failed (default: 5 min, or none with a heartbeat timeout).
    pub const fn timeout(mut self, time: Duration) -> Self {
        self.policy.timeout = Some(time);
        self
    }

    /// Drops an attempt that sends no [heartbeat](Attempt::heartbeat) for this long, and counts it as failed.
    pub const fn heartbeat_timeout(mut self, time: Duration) -> Self {
        self.policy.heartbeat_timeout = Some(time);
        self
    }

    /// Lets each attempt wait for a limit that holds for the whole mesh. A step can have several.
    pub fn limit(mut self, limit: Limit) -> Self {
        self.policy.add_limit(limit);
        self
    }

    /// Limits how many steps with this name run at once, among all runs of the workflow on one instance.
    ///
    /// # Panics
    /// If `limit` is 0.
    pub const fn concurrency(mut self, limit: usize) -> Self {
        assert!(limit > 0, "the concurrency of a step is at least 1");
        self.policy.concurrency = Some(limit);
        self
    }
}

impl<'a, T: DeserializeOwned + 'a> IntoFuture for Step<'a, T> {
    type Output = Result<T, Stop>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { flow, name, policy, body, arguments, decode } = self;
        Box::pin(async move {
            let operation = match arguments {
                Ok(content) => flow.begin(Entry { content, ..Entry::new(Kind::Step, &name) }).await,
                Err(why) => {
                    flow.execution
                        .block(format!("the arguments of step `{name}` cannot be encoded: {why}"))
                        .await
                }
            };
            let step = async { operation.check_size(operation.step(&flow.scope, &policy, body).await).await };
            flow.finish_with_value(operation, step.boxed(), decode).await
        })
    }
}

impl<T> fmt::Debug for Step<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Step").field(&self.name).finish()
    }
}
