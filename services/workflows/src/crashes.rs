//! Finds the step that keeps ending its process, and blocks its run.
//!
//! A crash interrupts all running steps, so a count alone would blame them all. Steps that several crashes have
//! interrupted are *suspects*. A process starts one suspect at a time, and a crash counts against the one that it has
//! *isolated* in that way. The isolation lasts longer with each crash, so that innocent steps are delayed only briefly.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::{
    journal::Entry,
    operation::{Operation, Scope},
    process::Isolation,
    value,
};

/// A step is a suspect after this many crashes without a finished attempt between them.
const CRASHES_OF_SUSPECT: u32 = 2;
/// A step blocks its run after this many crashes during its isolation.
const ISOLATED_CRASHES_MAX: u32 = 2;
/// How long the first attempts of a suspect are isolated. Later ones are until they end.
const ISOLATIONS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];
/// A suspect waits this long after a crash, so that other work and operators get through.
const SUSPECT_DELAY: Duration = Duration::from_secs(2);

impl Operation<'_> {
    /// Counts the interruption of a step's last attempt. Returns `false` if the step ends as cancelled instead.
    pub(crate) async fn count_interruption(self, scope: &Scope) -> bool {
        let own = self.execution.process_id();
        let (crashes, is_guilty) = self.update(|entry| {
            entry.resumptions = entry.resumptions.saturating_add(1);
            let was_isolated = std::mem::take(&mut entry.is_isolated);
            // The same process only sees it again after a failed commit or a takeover.
            if entry.process.take().is_none_or(|process| process == own) {
                return (0, false);
            }
            entry.crashes = entry.crashes.saturating_add(1);
            entry.isolated_crashes = entry.isolated_crashes.saturating_add(was_isolated.into());
            (entry.crashes, was_isolated && entry.isolated_crashes >= ISOLATED_CRASHES_MAX)
        });
        let why = format!("its process has ended {crashes} times while it ran");
        if is_guilty {
            self.update(|entry| entry.unknown_since = None);
            if scope.cancelled.is_cancelled() {
                return false;
            }
            return self.block(format!("{why}; repair the cause")).await;
        }
        if crashes >= CRASHES_OF_SUSPECT {
            let until = value::later(self.execution.now(), SUSPECT_DELAY);
            self.update(|entry| (entry.until, entry.error) = (Some(until), Some(why)));
            self.execution.inner.lock().failing.insert(self.number);
        }
        true
    }

    /// Waits until no other suspect is isolated, if this step is one.
    pub(crate) async fn isolate(self) -> Option<Isolation> {
        if self.read(|entry| entry.crashes) < CRASHES_OF_SUSPECT {
            return None;
        }
        Some(Arc::clone(&self.execution.process.isolation).lock_owned().await)
    }

    /// Lets the next suspect start once this attempt has lasted long enough.
    pub(crate) async fn end_isolation(self, isolation: Option<Isolation>) -> ! {
        let earlier = |entry: &Entry| entry.crashes.saturating_sub(CRASHES_OF_SUSPECT) as usize;
        if isolation.is_some()
            && let Some(time) = ISOLATIONS.get(self.read(earlier))
        {
            sleep(*time).await;
            self.update(|entry| entry.is_isolated = false);
            self.stored().await;
            drop(isolation);
        }
        pending().await
    }
}
