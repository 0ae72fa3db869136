//! Hands recorded outcomes to the branches of a replay one by one, in the order in which they first arrived. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    task::{Poll, Waker},
};

/// The place of an outcome in that order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// 0.1.3 has stored no order. It follows from the time of the outcome, and then from the number of the
    /// entry that its branch has added next.
    Inferred {
        ended: u64,
        next: usize,
    },
    Recorded(u32),
}

/// All collections hold the numbers of journal entries.
#[derive(Default)]
pub(crate) struct Order {
    waiting: BTreeMap<usize, Waker>,
    unreleased: BTreeSet<(Rank, usize)>,
    released: BTreeSet<usize>,
    /// Whether outcomes without a recorded order return at once, as in a replay by 0.1.3.
    pub(crate) is_by_branch: bool,
}

impl Order {
    /// The number of operations that wait for their turn.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn poll_turn(&mut self, number: usize, rank: Rank, waker: &Waker) -> Poll<()> {
        if self.released.remove(&number) || (self.is_by_branch && matches!(rank, Rank::Inferred { .. })) {
            self.waiting.remove(&number);
            return Poll::Ready(());
        }
        if self.waiting.insert(number, waker.clone()).is_none() {
            self.unreleased.insert((rank, number));
        }
        Poll::Pending
    }

    /// Lets the earliest waiting operation return. Returns `false` if there is none.
    pub(crate) fn release_next(&mut self) -> bool {
        let Some((_, number)) = self.unreleased.pop_first() else { return false };
        self.released.insert(number);
        self.waiting.get(&number).inspect(|waker| waker.wake_by_ref());
        true
    }
}
