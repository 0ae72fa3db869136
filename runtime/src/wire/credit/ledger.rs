//! Decides how many bytes each stream of a session may send. Each stream has its own window, and may *borrow*
//! further bytes from a *budget* that all streams share (see `credit.rs`).

use std::{
    collections::BTreeMap,
    task::{Context, Poll, Waker},
};

use qmesh_transport::ChannelId;

use super::OWN_WINDOW_BYTES;

/// Until the receiver has consumed this many bytes of a stream, the stream may borrow only from the first
/// half of the budget. A stalled receiver never reaches this number, so the second half stays free for active
/// streams.
const PROBATION_BYTES: u64 = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The total bytes that the streams may borrow. `None` until the peer announces its budget.
    budget: Option<u64>,
    /// The bytes that all streams together have borrowed from the budget.
    borrowed: u64,
    streams: BTreeMap<ChannelId, Account>,
}

#[derive(Debug, Default)]
struct Account {
    sent: u64,
    consumed: u64,
    /// Wakes the stream's sending task when a report arrives.
    sender: Option<Waker>,
}

impl Ledger {
    pub(super) const fn set_budget(&mut self, bytes: u64) {
        self.budget = Some(bytes);
    }

    pub(super) const fn has_budget(&self) -> bool {
        self.budget.is_some()
    }

    /// Counts up to `wanted` bytes as sent. A stream borrows at most half of the budget that other streams
    /// leave free.
    pub(super) fn poll_take(&mut self, cx: &Context<'_>, channel: ChannelId, wanted: u64) -> Poll<u64> {
        let account = self.streams.entry(channel).or_default();
        let others = self.borrowed - account.borrowed();
        let budget = self.budget.unwrap_or(u64::MAX);
        let budget = if account.consumed < PROBATION_BYTES { budget / 2 } else { budget };
        let window = OWN_WINDOW_BYTES + budget.saturating_sub(others) / 2;
        // Grant credit in steps, because the channel's window may accept far less than a large item.
        let taken = window.saturating_sub(account.sent - account.consumed).min(wanted).min(OWN_WINDOW_BYTES);
        if taken == 0 {
            return account.wait(cx);
        }
        account.sent += taken;
        self.borrowed = others + account.borrowed();
        Poll::Ready(taken)
    }

    pub(super) fn poll_repaid(&mut self, cx: &Context<'_>, channel: ChannelId) -> Poll<()> {
        match self.streams.get_mut(&channel) {
            Some(account) if self.budget.is_some() && account.borrowed() > 0 => account.wait(cx),
            _ => Poll::Ready(()),
        }
    }

    /// Applies a report from the peer, which may be stale or wrong.
    pub(super) fn consumed(&mut self, channel: ChannelId, bytes: u64) {
        let Some(account) = self.streams.get_mut(&channel) else { return };
        self.borrowed -= account.borrowed();
        account.consumed = bytes.clamp(account.consumed, account.sent);
        self.borrowed += account.borrowed();
        if let Some(sender) = account.sender.take() {
            sender.wake();
        }
    }

    pub(super) fn remove(&mut self, channel: ChannelId) {
        self.borrowed -= self.streams.remove(&channel).map_or(0, |account| account.borrowed());
    }
}

impl Account {
    const fn borrowed(&self) -> u64 {
        (self.sent - self.consumed).saturating_sub(OWN_WINDOW_BYTES)
    }

    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.sender = Some(cx.waker().clone());
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const BUDGET: u64 = 32 << 20;
    const CX: Context<'static> = Context::from_waker(Waker::noop());

    /// Sends until the stream has no credit left, and returns the number of bytes sent.
    fn fill(ledger: &mut Ledger, channel: u64) -> u64 {
        let mut sent = 0;
        while let Poll::Ready(taken) = ledger.poll_take(&CX, ChannelId(channel), u64::MAX) {
            sent += taken;
        }
        sent
    }

    #[test]
    fn unread_streams_leave_a_large_window_for_an_active_stream() {
        let mut ledger = Ledger { budget: Some(BUDGET), ..Ledger::default() };
        assert!((1..=4096).all(|stalled| fill(&mut ledger, stalled) >= OWN_WINDOW_BYTES));
        for _round_trip in 0..8 {
            fill(&mut ledger, 0);
            ledger.consumed(ChannelId(0), u64::MAX);
        }
        assert!(fill(&mut ledger, 0) > BUDGET / 4);
    }

    #[test]
    fn streams_never_wait_if_the_peer_announces_no_budget() {
        let mut ledger = Ledger::default();
        assert!((0..10_000).all(|_| ledger.poll_take(&CX, ChannelId(0), u64::MAX).is_ready()));
        assert!(ledger.poll_repaid(&CX, ChannelId(0)).is_ready());
    }

    proptest! {
        #[test]
        fn streams_stay_within_the_budget_for_any_reports(steps in vec((0..3, 0..8_u64, 0..BUDGET), 0..60)) {
            let mut ledger = Ledger { budget: Some(BUDGET), ..Ledger::default() };
            for (step, channel, bytes) in steps {
                match step {
                    0 => _ = fill(&mut ledger, channel),
                    1 => ledger.consumed(ChannelId(channel), bytes),
                    _ => ledger.remove(ChannelId(channel)),
                }
                prop_assert_eq!(ledger.borrowed, ledger.streams.values().map(Account::borrowed).sum::<u64>());
                prop_assert!(ledger.borrowed <= BUDGET);
            }
        }
    }
}
