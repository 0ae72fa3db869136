//! Sleeps and signals.

use std::{
    marker::PhantomData,
    time::{Duration, SystemTime},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use serde::de::DeserializeOwned;

use super::Flow;
use crate::{
    inbox::Source,
    journal::{Entry, Kind, Outcome},
    operation::{Operation, Resumed, Scope},
    reading,
    stop::{Cause, Stop},
    value::{self, Fits},
    waits::Expected,
};

/// The wait for a [signal](Flow::signal).
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct Signal<'a, T> {
    flow: &'a Flow,
    name: String,
    timeout: Option<Duration>,
    puts_back: bool,
    value: PhantomData<fn() -> T>,
}

impl Flow {
    /// Waits for this long. A sleep that has begun keeps its end, even if the code changes.
    ///
    /// # Errors
    /// The run or the branch was cancelled.
    pub async fn sleep(&mut self, name: &str, time: Duration) -> Result<(), Stop> {
        self.sleep_until(name, value::system_time(value::later(self.execution.now(), time))).await
    }

    /// Like [`sleep`](Self::sleep), until a time on the node's clock.
    ///
    /// # Errors
    /// The run or the branch was cancelled.
    pub async fn sleep_until(&mut self, name: &str, time: SystemTime) -> Result<(), Stop> {
        let operation =
            self.begin(Entry { until: Some(value::unix_ms(time)), ..Entry::new(Kind::Sleep, name) }).await;
        if let Outcome::Stopped(stop) = self.finish(operation, operation.sleep(&self.scope).boxed()).await {
            Err(stop)
        } else {
            Ok(())
        }
    }

    /// Takes the oldest [signal](crate::Run::signal) with this name whose value is a `T`, and waits if there is none.
    pub fn signal<T: DeserializeOwned>(&mut self, name: &str) -> Signal<'_, T> {
        Signal { flow: self, name: name.to_owned(), timeout: None, puts_back: false, value: PhantomData }
    }
}

impl<T> Signal<'_, T> {
    /// Fails with a [timeout](Stop::is_timeout) if no signal arrives within this time.
    pub fn within(self, time: Duration) -> Self {
        Self { timeout: Some(time), ..self }
    }

    /// Returns the signal to the run's waiting signals if this branch loses a race, or belongs to a fork that fails.
    /// Otherwise a signal that a loser has taken is only [reported](crate::RunInfo::untaken_signals).
    pub fn put_back_if_lost(self) -> Self {
        Self { puts_back: true, ..self }
    }
}

impl<'a, T: DeserializeOwned + 'a> IntoFuture for Signal<'a, T> {
    type Output = Result<T, Stop>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { flow, name, timeout, puts_back, .. } = self;
        Box::pin(async move {
            let until = timeout.map(|time| value::later(flow.execution.now(), time));
            let operation = flow.begin(Entry { until, puts_back, ..Entry::new(Kind::Signal, &name) }).await;
            let waiting = operation.signal(&flow.scope, Fits::of::<T>());
            flow.finish_with_value(operation, waiting.boxed(), reading::decode).await
        })
    }
}

impl Operation<'_> {
    pub(super) async fn sleep(self, scope: &Scope) -> Outcome {
        match self.wait(None, scope).await {
            Resumed::Cancelled => Outcome::cancelled(),
            Resumed::Due | Resumed::Message(_) => Outcome::Done,
        }
    }

    pub(super) async fn signal(self, scope: &Scope, fits: Fits) -> Outcome {
        let expected = Expected { source: Source::Signal(self.read(|entry| entry.name.clone())), fits };
        match self.wait(Some(&expected), scope).await {
            Resumed::Message(value) => Outcome::Value(value),
            Resumed::Cancelled => Outcome::cancelled(),
            Resumed::Due => {
                let misfit =
                    self.execution.inner.lock().history.inbox.misfit(&expected.source, &expected.fits);
                let hint = misfit.map(|why| format!("; one has arrived, but does not fit its type: {why}"));
                let why = self.read(|entry| format!("{entry} timed out{}", hint.unwrap_or_default()));
                Outcome::Stopped(Stop::new(Cause::Timeout, why))
            }
        }
    }
}
