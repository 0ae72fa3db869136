//! Skips the polls of a future that was not woken.
//!
//! `select!` polls all of its branches whenever one of them wakes the task. This is expensive if a branch
//! must take a lock to find that it is still pending, as a QUIC stream read does.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    task::{Context, Poll, Wake, Waker},
};

use tokio::task::coop::has_budget_remaining;

/// The waker of one branch.
struct BranchWaker {
    is_woken: AtomicBool,
    task: Waker,
}

/// Polls `branch` once, and after that only when it has been woken.
pub(crate) fn when_woken<F: Future>(branch: Pin<&mut F>) -> impl Future<Output = F::Output> {
    when_woken_or(branch, || false)
}

/// Like [`when_woken`], but also polls `branch` whenever `is_due` returns true.
pub(crate) fn when_woken_or<F: Future>(
    mut branch: Pin<&mut F>,
    is_due: impl Fn() -> bool,
) -> impl Future<Output = F::Output> {
    let mut branch_waker: Option<(Arc<BranchWaker>, Waker)> = None;
    poll_fn(move |cx| {
        branch_waker.take_if(|(state, _)| !state.task.will_wake(cx.waker()));
        let (state, waker) = branch_waker.get_or_insert_with(|| {
            let state = Arc::new(BranchWaker { is_woken: AtomicBool::new(true), task: cx.waker().clone() });
            (Arc::clone(&state), Waker::from(state))
        });
        // Load first, so that most polls skip the slower swap.
        if (state.is_woken.load(Relaxed) && state.is_woken.swap(false, Acquire)) || is_due() {
            let polled = branch.as_mut().poll(&mut Context::from_waker(waker));
            if !has_budget_remaining() {
                // tokio has deferred the wake-up on this worker, which may block. Any poll can replace it.
                state.is_woken.store(true, Relaxed);
            }
            polled
        } else {
            Poll::Pending
        }
    })
}

impl Wake for BranchWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin, time::Duration};

    use futures_util::FutureExt as _;
    use tokio::{
        sync::{mpsc, oneshot},
        task::yield_now,
        time::{Instant, sleep, timeout},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_branch_is_not_polled_when_another_one_wakes_the_task() {
        let (polls, (done, mut receiver)) = (Cell::new(0), oneshot::channel());
        let waiting = pin!(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(cx)
        }));
        let busy = async {
            for _ in 0..10 {
                yield_now().await;
            }
            done.send(7).unwrap();
        };
        assert_eq!(tokio::join!(when_woken(waiting), busy), (Ok(7), ()));
        assert_eq!(polls.get(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_branch_that_is_due_is_polled_without_a_wake_up() {
        let (is_due, yielding) = (Cell::new(false), pin!(yield_now()));
        let mut branch = pin!(when_woken_or(yielding, || is_due.get()));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(branch.as_mut().poll(&mut cx).is_pending());
        is_due.set(true);
        assert!(branch.poll(&mut cx).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_branch_wakes_the_task_that_polled_it_last() {
        let sleeping = pin!(sleep(Duration::from_secs(1)));
        let mut branch = pin!(when_woken(sleeping));
        assert_eq!(branch.as_mut().now_or_never(), None);
        let began = Instant::now();
        timeout(Duration::from_secs(9), branch).await.unwrap();
        assert_eq!(began.elapsed().as_secs(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_branch_resumes_after_a_cooperative_yield() {
        let (sender, mut receiver) = mpsc::channel(1000);
        (0..1000).for_each(|number| sender.try_send(number).unwrap());
        drop(sender);
        let draining = pin!(async { while receiver.recv().await.is_some() {} });
        timeout(Duration::from_secs(1), when_woken(draining)).await.unwrap();
    }
}
