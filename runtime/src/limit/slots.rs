//! A limit at which a burst waits, and which refuses at once while its holders do not leave.

use std::{pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::limiter::Limiter;
use crate::contract::Failure;

/// Interval at which a waiter asks an idle holder to leave. Waits are counted in these steps, so that a pause of the
/// process causes no rejections.
const STEP: Duration = Duration::from_millis(100);
/// The steps that the first waiter waits at least. A longer wait is reported even if it succeeds.
const STEPS_MIN: u32 = 10;
/// Time without a free slot after which waiters are refused.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for [`Slots::patient`].
const LONG_PATIENCE: Duration = Duration::from_secs(5);

/// The places within a limit.
///
/// While slots change hands, a taker waits for its turn. Once none has for 1 s, all takers are
/// refused without a wait, until a slot is free again.
#[derive(Debug)]
pub struct Slots {
    limiter: Limiter,
    free: Arc<Semaphore>,
    waiters: Semaphore,
    wanted: Notify,
    patience: Duration,
    /// When the last free slot was last taken. `None` once a waiter has given up since.
    filled_at: Mutex<Option<Instant>>,
}

/// A place in [`Slots`]. Dropping it frees the place.
#[derive(Debug)]
pub struct Slot {
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    /// Maximum takers that wait. Further ones are refused.
    pub const WAITERS_MAX: usize = 1024;

    /// Creates as many slots as the limit allows.
    #[must_use]
    pub fn new(limiter: Limiter) -> Self {
        Self {
            free: Arc::new(Semaphore::new(limiter.max().min(Semaphore::MAX_PERMITS))),
            limiter,
            waiters: Semaphore::new(Self::WAITERS_MAX),
            wanted: Notify::new(),
            patience: PATIENCE,
            filled_at: Mutex::new(Some(Instant::now())),
        }
    }

    /// Like [`new`](Self::new), but refuses only once no slot has changed hands for 5 s. This is for a limit that one
    /// client's batch of slow calls can fill.
    #[must_use]
    pub fn patient(limiter: Limiter) -> Self {
        Self { patience: LONG_PATIENCE, ..Self::new(limiter) }
    }

    /// Returns the number of slots.
    #[must_use]
    pub const fn max(&self) -> usize {
        self.limiter.max()
    }

    /// Takes a slot if one is free, and reports nothing otherwise.
    #[must_use]
    pub fn try_take(&self) -> Option<Slot> {
        Arc::clone(&self.free).try_acquire_owned().ok().map(|permit| self.grant(permit))
    }

    /// Takes a slot. Cancel safe.
    ///
    /// # Errors
    /// *Not executed: overloaded*. The limit has been reported.
    pub async fn take(&self) -> Result<Slot, Failure> {
        match self.try_take() {
            Some(slot) => Ok(slot),
            None => Box::pin(self.wait()).await.ok_or_else(|| self.limiter.refuse()),
        }
    }

    /// Resolves when a taker needs the slot of an idle holder, for the holder that has awaited this longest.
    /// Reports the limit then. Cancel safe.
    pub async fn wanted(&self) {
        // A holder is ready to leave, so waiting is worthwhile again.
        self.filled_at.lock().get_or_insert_with(Instant::now);
        loop {
            self.wanted.notified().await;
            // A notification outlasts its waiter if no holder was idle.
            if self.waiters.available_permits() < Self::WAITERS_MAX {
                return self.limiter.report();
            }
        }
    }

    async fn wait(&self) -> Option<Slot> {
        let _waiter = self.waiters.try_acquire().ok()?;
        let mut acquired = pin!(Arc::clone(&self.free).acquire_owned());
        let mut step = 0_u32;
        loop {
            let has_stalled =
                |filled_at: &mut Instant| step >= STEPS_MIN && filled_at.elapsed() >= self.patience;
            {
                let mut filled_at = self.filled_at.lock();
                if filled_at.take_if(has_stalled).is_some() || filled_at.is_none() {
                    return None;
                }
            }
            self.wanted.notify_one();
            if let Ok(permit) = timeout(STEP, &mut acquired).await {
                if step >= STEPS_MIN {
                    self.limiter.report();
                }
                return permit.ok().map(|permit| self.grant(permit));
            }
            step = step.saturating_add(1);
        }
    }

    fn grant(&self, permit: OwnedSemaphorePermit) -> Slot {
        if self.free.available_permits() == 0 {
            *self.filled_at.lock() = Some(Instant::now());
        }
        Slot { _permit: permit }
    }
}
