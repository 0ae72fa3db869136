//! Parallel branches.

use std::{collections::BTreeMap, fmt, pin::pin, sync::Arc};

use futures_util::future::BoxFuture;
use serde::Serialize;

use super::{Flow, group::Erased};
use crate::{
    fingerprint::mix,
    journal::{Entry, Kind},
    stop::Stop,
    typed_hash,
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

/// The branches of [`Flow::each`]. Set their limit, then await them.
#[must_use = "no branch starts until this is awaited"]
pub struct Each<'a, T> {
    limit: Option<usize>,
    start: Box<dyn FnOnce(Option<usize>) -> Values<'a, T> + Send + 'a>,
}

type Values<'a, T> = BoxFuture<'a, Result<Vec<T>, Stop>>;

const HAS_VALUE: &str = "a branch that has succeeded has left its value";

impl Flow {
    /// Runs one branch for each item, concurrently, and returns their values in the order of the items. A replay with
    /// other items, or another order, blocks the run. So they must not come from a `HashMap`.
    ///
    /// The first error cancels the other branches. It is returned once all have ended and are
    /// [compensated](Self::undo).
    ///
    /// Branches may share state, since a replay hands them their results in the same order.
    pub fn each<'a, I: Serialize + Send + 'a, T: Send + 'a>(
        &'a mut self,
        name: &'a str,
        items: impl IntoIterator<Item = I>,
        branch: impl AsyncFnOnce(&mut Self, I) -> Result<T, Stop> + for<'f> Function<'f, I, T> + Clone + 'a,
    ) -> Each<'a, T> {
        let items = Vec::from_iter(items);
        let start = move |width| -> Values<'a, T> {
            match items.iter().map(typed_hash::of_value).collect::<Result<Vec<_>, _>>() {
                Ok(hashes) => {
                    let content = hashes.iter().copied().fold(0, mix) | 1;
                    let entry = Entry { content, width, ..Entry::new(Kind::All, name) };
                    self.fork_items(entry, labels(hashes).zip(items).collect(), branch)
                }
                Err(why) => {
                    Box::pin(self.execution.block(format!("an item of `{name}` cannot be encoded: {why}")))
                }
            }
        };
        Each { limit: None, start: Box::new(start) }
    }

    /// Like [`each`](Self::each), for two different branches.
    #[expect(clippy::missing_panics_doc, reason = "the invariant is this module's own")]
    pub fn join<'a, A: Send + 'a, B: Send + 'a>(
        &'a mut self,
        name: &'a str,
        first: impl AsyncFnOnce(&mut Self) -> Result<A, Stop> + for<'f> Branch<'f, A> + 'a,
        second: impl AsyncFnOnce(&mut Self) -> Result<B, Stop> + for<'f> Branch<'f, B> + 'a,
    ) -> BoxFuture<'a, Result<(A, B), Stop>> {
        Box::pin(async move {
            let (mut one, mut other) = (None, None);
            let branches = vec![erase(0, first, &mut one), erase(1, second, &mut other)];
            self.fork(Entry::new(Kind::All, name), branches).await?;
            Ok(one.zip(other).expect(HAS_VALUE))
        })
    }

    /// Returns the value or the error of the branch that ends first. Nest races for more than two.
    ///
    /// The other branch is cancelled and [compensated](Self::undo) before this returns, and after an error the first
    /// one too. The loser's running step is dropped, but a call that may have taken effect is repeated until it has a response.
    #[expect(clippy::missing_panics_doc, reason = "the invariant is this module's own")]
    pub fn race<'a, T: Send + 'a>(
        &'a mut self,
        name: &'a str,
        first: impl AsyncFnOnce(&mut Self) -> Result<T, Stop> + for<'f> Branch<'f, T> + 'a,
        second: impl AsyncFnOnce(&mut Self) -> Result<T, Stop> + for<'f> Branch<'f, T> + 'a,
    ) -> BoxFuture<'a, Result<T, Stop>> {
        Box::pin(async move {
            let (mut one, mut other) = (None, None);
            let branches = vec![erase(0, first, &mut one), erase(1, second, &mut other)];
            let winner = self.fork(Entry::new(Kind::Race, name), branches).await?;
            Ok(if winner == Some(0) { one } else { other }.expect(HAS_VALUE))
        })
    }

    /// Each item comes with the label of its branch.
    fn fork_items<'a, I: Send + 'a, T: Send + 'a>(
        &'a self,
        entry: Entry,
        items: Vec<(u64, I)>,
        branch: impl for<'f> Function<'f, I, T> + Clone + 'a,
    ) -> Values<'a, T> {
        Box::pin(async move {
            let (mut values, mut branches) = (Vec::from_iter(items.iter().map(|_| None)), Vec::new());
            for ((label, item), value) in items.into_iter().zip(&mut values) {
                branches.push(erase(label, WithItem(branch.clone(), item), value));
            }
            self.fork(entry, branches).await?;
            Ok(values.into_iter().flatten().collect())
        })
    }
}

/// Labels branches by the hashes of their items, and equal items by their order.
fn labels(hashes: Vec<u64>) -> impl Iterator<Item = u64> {
    let mut counts = BTreeMap::<u64, u64>::new();
    hashes.into_iter().map(move |hash| mix(hash, *counts.entry(hash).and_modify(|it| *it += 1).or_default()))
}

fn erase<'a, T: Send>(
    label: u64,
    branch: impl for<'f> Branch<'f, T> + 'a,
    value: &'a mut Option<T>,
) -> Erased<'a> {
    let run = move |mut flow: Flow| -> BoxFuture<'a, Result<(), Stop>> {
        Box::pin(async move {
            let state = Arc::clone(&flow.state);
            let result = state.unless_abandoned(pin!(branch.run(&mut flow))).await;
            flow.leave().await;
            result.map(|it| *value = Some(it))
        })
    };
    Erased { label, run: Box::new(run) }
}

// === impl Each ===

impl<T> Each<'_, T> {
    /// Runs at most this many branches at once, and starts them in the order of their items. A fork that has begun
    /// keeps its limit, even if the code changes.
    ///
    /// # Panics
    /// If `branches` is 0.
    pub const fn limit(mut self, branches: usize) -> Self {
        assert!(branches > 0, "at least one branch has to run");
        self.limit = Some(branches);
        self
    }
}

impl<'a, T> IntoFuture for Each<'a, T> {
    type Output = Result<Vec<T>, Stop>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        (self.start)(self.limit)
    }
}

impl<T> fmt::Debug for Each<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Each").field("limit", &self.limit).finish_non_exhaustive()
    }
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
