//! The idle timeout of a streaming call. Each stream passes through a task on the caller's side, which aborts
//! the streams if no item is transferred for too long.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::{
    call::{
        Failure, Reason,
        stream::{Receiver, Sender, stream},
    },
    config::deadline_after,
    task::{self, Tasks},
    time::duration::HumanDuration,
};

/// The idle timeout of one call.
#[derive(Clone, Debug)]
pub struct Idle {
    clock: IdleClock,
    /// Spawns the tasks that forward the streams.
    tasks: Arc<Tasks>,
}

/// Measures the time since a call last transferred an item. Clones share one clock.
#[derive(Clone, Debug)]
pub(crate) struct IdleClock {
    limit: Duration,
    state: Arc<Mutex<ClockState>>,
}

#[derive(Debug, Default)]
struct ClockState {
    /// When the last item was transferred. `None` until the call first waits for an item.
    last_activity: Option<Instant>,
    /// Whether the clock is paused because the caller has not yet received a buffered item.
    is_paused: bool,
}

/// The side that must consume an item before the next one can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitingFor {
    Service,
    Caller,
}

impl IdleClock {
    /// A clock that has not started.
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, state: Arc::default() }
    }

    /// Restarts the clock when an item is transferred, or when the call starts waiting for one.
    pub(crate) fn record_activity(&self) {
        self.state.lock().last_activity = Some(Instant::now());
    }

    fn set_paused(&self, is_paused: bool) {
        self.state.lock().is_paused = is_paused;
    }

    /// Resolves with a failure when no item has been transferred for longer than the limit.
    pub(crate) async fn expired(&self) -> Failure {
        loop {
            let now = Instant::now();
            let until = match *self.state.lock() {
                ClockState { last_activity: Some(last_activity), is_paused: false } => {
                    deadline_after(last_activity, self.limit)
                }
                _ => deadline_after(now, self.limit),
            };
            if until <= now {
                let detail = format!("no item was sent or received for {}", HumanDuration(self.limit));
                return Failure::unknown(Reason::Idle, detail);
            }
            sleep_until(until).await;
        }
    }
}

impl Idle {
    /// Creates the timeout. Its clock starts with the first item, or with the first wait for an item.
    pub(crate) fn new(limit: Duration, tasks: Arc<Tasks>) -> Self {
        Self { clock: IdleClock::new(limit), tasks }
    }

    pub(crate) const fn clock(&self) -> &IdleClock {
        &self.clock
    }

    /// Applies the idle timeout to the stream that the caller sends.
    pub(crate) fn upload<T: Send + 'static>(&self, items: Receiver<T>) -> Receiver<T> {
        self.watch(items, WaitingFor::Service)
    }

    /// Applies the idle timeout to the stream that the service sends.
    pub(crate) fn download<T: Send + 'static>(&self, items: Receiver<T>) -> Receiver<T> {
        self.watch(items, WaitingFor::Caller)
    }

    fn watch<T: Send + 'static>(&self, items: Receiver<T>, consumer: WaitingFor) -> Receiver<T> {
        let (sender, receiver) = stream(1);
        let clock = self.clock.clone();
        task::spawn_in(&self.tasks, async move { clock.forward_items(items, sender, consumer).await });
        receiver
    }
}

impl IdleClock {
    /// Forwards a stream until it finishes, its receiver is dropped, or the call is idle for too long.
    async fn forward_items<T: Send + 'static>(
        self,
        mut from: Receiver<T>,
        to: Sender<T>,
        consumer: WaitingFor,
    ) {
        let expired = self.expired();
        tokio::pin!(expired);
        // `give_up` drops the receiver `from`, and passes the failure to the stream's senders.
        let failure = loop {
            let item = tokio::select! {
                biased;
                next = from.recv() => match next {
                    Ok(Some(item)) => item,
                    Ok(None) => return to.finish(),
                    Err(failure) => return to.fail(failure),
                },
                () = to.closed() => return from.give_up(to.gone()),
                failure = &mut expired => break failure,
            };
            self.record_activity();
            if consumer == WaitingFor::Caller {
                self.set_paused(true);
            }
            let sent = tokio::select! {
                biased;
                sent = to.send(item) => sent,
                failure = &mut expired => break failure,
            };
            if consumer == WaitingFor::Caller {
                // Keep the clock paused until the caller has received the buffered item.
                to.emptied().await;
                self.set_paused(false);
            }
            self.record_activity();
            if let Err(failure) = sent {
                return from.give_up(failure);
            }
        };
        to.fail(failure.clone());
        from.give_up(failure);
    }
}
