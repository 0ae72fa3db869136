//! Parallel branches. A fork ends only after all its branches, so no operation outlives the code that began it.

use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};

use super::Flow;
use crate::{
    execution::mismatch,
    journal::{Entry, Kind, Outcome},
    operation::{Operation, Scope},
    stop::Stop,
};

/// An `async fn(&mut Flow, I) -> Result<T, Stop>`, or such an async closure, whose future is `Send`.
pub trait Function<'f, I, T>: Send {
    /// The future that it returns.
    type Future: Future<Output = Result<T, Stop>> + Send;

    /// Calls it.
    fn run(self, flow: &'f mut Flow, input: I) -> Self::Future;
}

/// Like [`Function`], without an input.
pub trait Branch<'f, T>: Send {
    /// The future that it returns.
    type Future: Future<Output = Result<T, Stop>> + Send;

    /// Calls it.
    fn run(self, flow: &'f mut Flow) -> Self::Future;
}

/// A branch that leaves its value in a variable of its caller.
type Erased<'a> = Box<dyn FnOnce(Flow) -> BoxFuture<'a, Result<(), Stop>> + Send + 'a>;

const HAS_VALUE: &str = "a branch that has succeeded has left its value";

impl Flow {
    /// Runs one branch for each item, concurrently, and returns their values in the order of the items. That order
    /// must be the same in each replay, so they must not come from a `HashMap`.
    ///
    /// The first error cancels the other branches, and is returned once they have ended.
    pub fn all<'a, I: Send + 'a, T: Send + 'a>(
        &'a mut self,
        name: &'a str,
        items: impl IntoIterator<Item = I>,
        branch: impl AsyncFnOnce(&mut Self, I) -> Result<T, Stop> + for<'f> Function<'f, I, T> + Clone + 'a,
    ) -> BoxFuture<'a, Result<Vec<T>, Stop>> {
        let items = Vec::from_iter(items);
        Box::pin(async move {
            let (mut values, mut branches) = (Vec::from_iter(items.iter().map(|_| None)), Vec::new());
            for (item, value) in items.into_iter().zip(&mut values) {
                branches.push(erase(WithItem(branch.clone(), item), value));
            }
            self.fork(Kind::All, name, branches).await?;
            Ok(values.into_iter().flatten().collect())
        })
    }

    /// Like [`all`](Self::all), for two different branches.
    #[expect(clippy::missing_panics_doc, reason = "the invariant is this module's own")]
    pub fn join<'a, A: Send + 'a, B: Send + 'a>(
        &'a mut self,
        name: &'a str,
        first: impl AsyncFnOnce(&mut Self) -> Result<A, Stop> + for<'f> Branch<'f, A> + 'a,
        second: impl AsyncFnOnce(&mut Self) -> Result<B, Stop> + for<'f> Branch<'f, B> + 'a,
    ) -> BoxFuture<'a, Result<(A, B), Stop>> {
        Box::pin(async move {
            let (mut one, mut other) = (None, None);
            self.fork(Kind::All, name, vec![erase(first, &mut one), erase(second, &mut other)]).await?;
            Ok(one.zip(other).expect(HAS_VALUE))
        })
    }

    /// Returns the value or the error of the branch that ends first. Nest races for more than two.
    ///
    /// The other branch is cancelled and [compensated](Self::undo) before this returns. Its running step is
    /// dropped, but a call that may have taken effect is repeated until it has a response.
    #[expect(clippy::missing_panics_doc, reason = "the invariant is this module's own")]
    pub fn race<'a, T: Send + 'a>(
        &'a mut self,
        name: &'a str,
        first: impl AsyncFnOnce(&mut Self) -> Result<T, Stop> + for<'f> Branch<'f, T> + 'a,
        second: impl AsyncFnOnce(&mut Self) -> Result<T, Stop> + for<'f> Branch<'f, T> + 'a,
    ) -> BoxFuture<'a, Result<T, Stop>> {
        Box::pin(async move {
            let (mut one, mut other) = (None, None);
            let winner =
                self.fork(Kind::Race, name, vec![erase(first, &mut one), erase(second, &mut other)]).await?;
            Ok(if winner == Some(0) { one } else { other }.expect(HAS_VALUE))
        })
    }

    /// Returns the winner of a race.
    async fn fork(&self, kind: Kind, name: &str, branches: Vec<Erased<'_>>) -> Result<Option<usize>, Stop> {
        let fork = self.begin(Entry { fingerprint: branches.len() as u64, ..Entry::new(kind, name) }).await;
        let (mut first, has_ended) = fork.read(|entry| (entry.first, entry.outcome.is_some()));
        let scope =
            Scope { cancelled: self.scope.cancelled.child_token(), lost: self.scope.lost.child_token() };
        let (mut result, mut ends) = (Ok(None), self.start(fork, &scope, branches));
        while let Some((index, ended)) = ends.next().await {
            let decides = kind == Kind::Race || ended.is_err();
            let contradicts_journal =
                if decides { has_ended && first.is_none() } else { first == Some(index) };
            if contradicts_journal {
                let what = format!("branch {index} of {kind} `{name}` ends differently than in the journal");
                return self.execution.block(mismatch(what)).await;
            }
            if decides && first.is_none() {
                fork.replayed().await;
                first = Some(fork.update(|entry| *entry.first.insert(index)));
            }
            if first == Some(index) {
                result = ended.map(|()| first);
                scope.cancelled.cancel();
                // A cancellation from outside still waits for running steps.
                if kind == Kind::Race && !self.scope.cancelled.is_cancelled() {
                    scope.lost.cancel();
                }
            }
        }
        if !has_ended {
            fork.replayed().await;
        }
        self.execution.inner.lock().branches += 1;
        if !has_ended {
            if kind == Kind::Race && !self.execution.cancelled.is_cancelled() {
                Box::pin(self.execution.undo(Some(fork.number))).await;
            }
            fork.end(result.clone().map_or_else(Outcome::Stopped, |_| Outcome::Done));
        }
        result
    }

    /// Runs each branch up to its first open operation. `FuturesUnordered` alone could yield before that.
    fn start<'a>(
        &self,
        fork: Operation<'_>,
        scope: &Scope,
        branches: Vec<Erased<'a>>,
    ) -> stream::BoxStream<'a, (usize, Result<(), Stop>)> {
        let (mut ended, running) = (Vec::new(), FuturesUnordered::new());
        self.execution.inner.lock().branches -= 1;
        for (index, branch) in branches.into_iter().enumerate() {
            self.execution.inner.lock().branches += 1;
            let (execution, scope) = (Arc::clone(&self.execution), scope.clone());
            let flow = Self { execution, branch: Some((fork.number, index)), scope };
            let mut branch = branch(flow).map(move |result| (index, result));
            match branch.poll_unpin(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(end) => ended.push(end),
                Poll::Pending => running.push(branch),
            }
        }
        stream::iter(ended).chain(running).boxed()
    }
}

fn erase<'a, T: Send>(branch: impl for<'f> Branch<'f, T> + 'a, value: &'a mut Option<T>) -> Erased<'a> {
    Box::new(move |mut flow| {
        Box::pin(async move {
            let result = branch.run(&mut flow).await;
            flow.leave().await;
            result.map(|it| *value = Some(it))
        })
    })
}

// === impl Function, Branch ===

struct WithItem<F, I>(F, I);

impl<'f, I: Send, T, F: Function<'f, I, T>> Branch<'f, T> for WithItem<F, I> {
    type Future = F::Future;

    fn run(self, flow: &'f mut Flow) -> F::Future {
        self.0.run(flow, self.1)
    }
}

impl<'f, I, T, F, R> Function<'f, I, T> for F
where
    F: FnOnce(&'f mut Flow, I) -> R + Send,
    R: Future<Output = Result<T, Stop>> + Send,
{
    type Future = R;

    fn run(self, flow: &'f mut Flow, input: I) -> R {
        self(flow, input)
    }
}

impl<'f, T, F, R> Branch<'f, T> for F
where
    F: FnOnce(&'f mut Flow) -> R + Send,
    R: Future<Output = Result<T, Stop>> + Send,
{
    type Future = R;

    fn run(self, flow: &'f mut Flow) -> R {
        self(flow)
    }
}
