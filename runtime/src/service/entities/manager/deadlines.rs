//! Rejects a call shortly before its deadline if its entity cannot run calls. The caller then learns that the
//! call was not executed, and what it was waiting for.

use std::sync::Arc;

use tokio::time::Instant;

use super::EntityManager;
use crate::{
    call::{Failure, Reason, inherited::nested_deadline},
    service::entities::entity::Phase,
};

impl EntityManager {
    /// Schedules a deadline check of this entity's calls for `at` or earlier.
    pub(super) fn watch_deadline(&mut self, key: &Arc<str>, at: Instant) {
        if self.entities.get(key).is_some_and(|entity| entity.check_at.is_none_or(|planned| at < planned)) {
            self.reschedule_check(key, Some(at));
        }
    }

    pub(super) fn reschedule_check(&mut self, key: &Arc<str>, at: Option<Instant>) {
        let Some(entity) = self.entities.get_mut(key) else { return };
        if let Some(planned) = std::mem::replace(&mut entity.check_at, at) {
            self.checks.remove(&(planned, Arc::clone(key)));
        }
        self.checks.extend(at.map(|at| (at, Arc::clone(key))));
    }

    pub(super) fn check_deadlines(&mut self, now: Instant) {
        while self.checks.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, key)) = self.checks.pop_first()
        {
            let mut next = None;
            if let (Some(why), Some(entity)) = (self.reason_not_ready(&key), self.entities.get(&key)) {
                // Use a failure reason that callers do not retry, because a retry with no time left would end
                // with an unknown outcome.
                let failure = Failure::not_executed(Reason::DeadlineExceeded, why);
                entity.inbox.refuse_where(|call, queued_at| {
                    let at = nested_deadline(call.conditions.deadline?, queued_at);
                    next = next.into_iter().chain((at > now).then_some(at)).min();
                    (at <= now).then(|| failure.clone())
                });
            }
            self.reschedule_check(&key, next);
        }
    }

    /// The reason that the entity cannot run calls, if any.
    fn reason_not_ready(&self, key: &Arc<str>) -> Option<String> {
        let (entity, core) = (self.entities.get(key)?, &self.parts.core);
        if entity.phase == Phase::Claiming {
            return Some(core.keys().handover_timeout_failure(key).detail().to_owned());
        }
        if let Some(node) = self.reloads.awaited() {
            return Some(format!(
                "{} has not yet reported whether it took over the key `{key}`",
                core.host.name_of(node)
            ));
        }
        if entity.is_ready() {
            return None;
        }
        let lifecycle = &self.parts.definition.lifecycle;
        let job = if entity.phase == Phase::Stopping {
            lifecycle.stopping.first()
        } else {
            lifecycle.started.last()
        };
        Some(match (entity.start_failure(), job) {
            (Some(why), _) => why,
            (None, Some(job)) => format!("the entity `{key}` is waiting for its job `{}`", job.name()),
            (None, None) => format!("the entity `{key}` has not started"),
        })
    }
}
