//! Runs the branches of a fork. It ends only after all of them, so no operation outlives the code that began it.

use std::{
    collections::VecDeque,
    iter::Enumerate,
    sync::Arc,
    task::{Context, Poll, Waker},
    vec,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};

use super::{Flow, state::BranchState};
use crate::{
    execution::mismatch,
    fingerprint::mix,
    journal::{Abandoned, Entry, Kind, Outcome},
    operation::{Operation, Scope},
    stop::Stop,
};

/// A branch that leaves its value in a variable of its caller.
pub(super) struct Erased<'a> {
    /// Tells it from the other branches in the ids of its operations.
    pub(super) label: u64,
    pub(super) run: Box<dyn FnOnce(Flow) -> BoxFuture<'a, Result<(), Stop>> + Send + 'a>,
}

/// The branches of one fork.
struct Group<'f, 'a> {
    parent: &'f Flow,
    fork: Operation<'f>,
    scope: Scope,
    unstarted: Enumerate<vec::IntoIter<Erased<'a>>>,
    /// How many more branches may run now.
    room: usize,
    /// Whether the journal has the hash of the items. A fork that `Flow::all` of 0.1.4 has stored lacks it, and its
    /// branches are labelled by position, like those of a `join`.
    has_items: bool,
    /// The branches that have ended in their first poll.
    ended: VecDeque<Ended>,
    running: FuturesUnordered<BoxFuture<'a, Ended>>,
}

struct Ended {
    index: usize,
    result: Result<(), Stop>,
    lineage: u64,
}

impl Flow {
    /// Returns the winner of a race.
    pub(super) async fn fork(&self, entry: Entry, branches: Vec<Erased<'_>>) -> Result<Option<usize>, Stop> {
        let kind = entry.kind;
        let fork = self.begin(Entry { fingerprint: branches.len() as u64, ..entry }).await;
        let (mut first, has_ended) = fork.read(|entry| (entry.first, entry.outcome.is_some()));
        let mut group = Group::new(self, fork, branches);
        // The lineages of all branches, or else that of the one that decides.
        let (mut decided, mut lineage) = (None, 0_u64);
        self.execution.inner.lock().branches -= 1;
        while let Some(Ended { index, result, lineage: own }) = group.next(decided.is_none()).await {
            let decides = kind == Kind::Race || result.is_err();
            let contradicts_journal =
                if decides { has_ended && first.is_none() } else { first == Some(index) };
            if contradicts_journal {
                let what =
                    fork.read(|it| format!("branch {index} of {it} ends differently than in the journal"));
                return self.execution.block(mismatch(what)).await;
            }
            if decides && first.is_none() {
                fork.replayed().await;
                first = Some(fork.update(|entry| *entry.first.insert(index)));
            }
            if first == Some(index) {
                (decided, lineage) = (Some(result), own);
                group.scope.cancelled.cancel();
                // A cancellation from outside still waits for running steps.
                if kind == Kind::Race && !self.scope.cancelled.is_cancelled() {
                    group.scope.lost.cancel();
                }
            } else if decided.is_none() {
                lineage = lineage.wrapping_add(own);
            }
        }
        let result = decided.map_or(Ok(None), |result| result.map(|()| first));
        let outcome = result.clone().map_or_else(Outcome::Stopped, |_| Outcome::Done);
        self.state.lineage.add(lineage);
        self.state.observe(&outcome);
        if has_ended {
            self.execution.inner.lock().branches += 1;
            fork.turn().await;
        } else {
            fork.replayed().await;
            self.execution.inner.lock().branches += 1;
            Box::pin(self.compensate_branches(fork, &outcome)).await;
            fork.end(outcome);
        }
        result
    }

    /// Compensates the losers of a race, or all branches of a fork that has failed, since its caller may go on.
    async fn compensate_branches(&self, fork: Operation<'_>, outcome: &Outcome) {
        let has_failed = matches!(outcome, Outcome::Stopped(stop) if stop.restart.is_none())
            && !self.scope.cancelled.is_cancelled();
        let (kind, first) = fork.read(|entry| (entry.kind, entry.first));
        if (kind != Kind::Race && !has_failed) || self.execution.cancelled.is_cancelled() {
            return;
        }
        let abandoned = Abandoned { fork: fork.number, winner: first.filter(|_| !has_failed) };
        self.execution.inner.lock().compensating_forks += usize::from(has_failed);
        self.execution.undo(Some(abandoned)).await;
        let mut inner = self.execution.inner.lock();
        inner.compensating_forks -= usize::from(has_failed);
        inner.release_signals(abandoned);
    }
}

impl<'f, 'a> Group<'f, 'a> {
    fn new(parent: &'f Flow, fork: Operation<'f>, branches: Vec<Erased<'a>>) -> Self {
        let Scope { cancelled, lost } = &parent.scope;
        Self {
            parent,
            fork,
            scope: Scope { cancelled: cancelled.child_token(), lost: lost.child_token() },
            unstarted: branches.into_iter().enumerate(),
            // A replay has to start the branches at the same moments, whatever the code says now.
            room: fork.read(|entry| entry.width).unwrap_or(usize::MAX),
            has_items: fork.read(|entry| entry.content != 0),
            ended: VecDeque::new(),
            running: FuturesUnordered::new(),
        }
    }

    /// Starts the branches for which there is room, if it `may_start`, and waits until one has ended.
    async fn next(&mut self, may_start: bool) -> Option<Ended> {
        while may_start
            && self.room > 0
            && let Some((index, branch)) = self.unstarted.next()
        {
            self.room -= 1;
            self.start(index, branch);
        }
        if self.ended.is_empty() {
            self.fork.branches_started().await;
            self.ended.push_back(self.running.next().await?);
        }
        self.room += 1;
        self.ended.pop_front()
    }

    /// Runs a branch up to its first operation. `FuturesUnordered` alone could yield before that.
    fn start(&mut self, index: usize, Erased { label, run }: Erased<'a>) {
        let execution = &self.parent.execution;
        let label = if self.has_items { label } else { index as u64 };
        let state = BranchState::new(mix(self.parent.state.lineage.get(), label));
        let flow = Flow {
            execution: Arc::clone(execution),
            branch: Some((self.fork.number, index)),
            scope: self.scope.clone(),
            state: Arc::clone(&state),
        };
        let mut branch =
            run(flow).map(move |result| Ended { index, result, lineage: state.lineage.get() }).boxed();
        {
            let mut inner = execution.inner.lock();
            inner.branches += 1;
            inner.starting += 1;
        }
        let polled = branch.poll_unpin(&mut Context::from_waker(Waker::noop()));
        execution.inner.lock().starting -= 1;
        match polled {
            Poll::Ready(ended) => self.ended.push_back(ended),
            Poll::Pending => self.running.push(branch),
        }
    }
}
