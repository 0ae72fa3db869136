//! The entity of a [limit](crate::Limit).

use std::time::Duration;

use qmesh::{Code, Context, Failure, Outcome, Reason, ServiceClient as _, Status};

use super::{REMINDER, RunState};
use crate::{
    contract::RunsClient,
    limit,
    limiter::{Grants, Limiter},
    tickets::Exchange,
    value,
};

/// How often a limiter repeats its grants, to which a run that no longer has its ticket responds by returning it. An
/// unused limiter is deleted then.
const GRANT_REPEAT: Duration = Duration::from_mins(1);

impl RunState {
    pub(super) fn exchange(&mut self, cx: &Context, run: &str, exchange: Exchange) -> Result<(), Status> {
        if self.run.is_some() || !cx.key().starts_with(limit::KEY_PREFIX) {
            return Err(Status::new(
                Code::InvalidArgument,
                format!("{:?} is not the key of a limit", cx.key()),
            ));
        }
        self.limiter.get_or_insert_default().exchange(run, exchange);
        self.grant(cx);
        Ok(())
    }

    pub(super) async fn load_limiter(&mut self, cx: &Context) -> Result<(), Failure> {
        let Some(limiter) = &mut self.limiter else { return Ok(()) };
        limiter
            .load(&cx.rows().await?)
            .map_err(|why| Failure::new(Outcome::NotExecuted, Reason::Incompatible, why))
    }

    pub(super) fn remind_limiter(&mut self, cx: &Context) {
        let (Some(limiter), now) = (&mut self.limiter, value::unix_ms(cx.node_ref().now())) else { return };
        if limiter.is_unused(now) {
            return cx.delete_entity();
        }
        if limiter.repeat_at_ms <= now {
            send_grants(cx, limiter.held_tickets());
        }
        self.grant(cx);
    }

    /// Runs for `qmesh state delete`, before the tickets are loaded. It grants the waiting ones. The limiter
    /// stays until they are returned, because another deletion would drop the grants from its outbox.
    pub(super) async fn delete_limiter(&mut self, cx: &Context) -> Result<(), Failure> {
        match self.load_limiter(cx).await {
            Err(damage) if damage.reason() == Reason::Incompatible => {
                let (limit, why) = (cx.key(), damage.detail());
                tracing::warn!(target: "qmesh::workflow", limit, why, "a deleted limit has lost its queue; run `qmesh workflow retry --status waiting`");
                cx.delete_entity();
                return Ok(());
            }
            loaded => loaded?,
        }
        if let Some(limiter) = &mut self.limiter {
            limiter.admit_waiting();
            send_grants(cx, limiter.held_tickets());
        }
        if self.limiter.as_ref().is_some_and(Limiter::has_tickets) {
            self.grant(cx);
        } else {
            cx.delete_entity();
        }
        Ok(())
    }

    fn grant(&mut self, cx: &Context) {
        let (Some(limiter), now) = (&mut self.limiter, value::unix_ms(cx.node_ref().now())) else { return };
        send_grants(cx, limiter.grant(now));
        for (id, row) in std::mem::take(&mut limiter.changes) {
            match row {
                Some(row) => cx.put_row(&id, &row),
                None => cx.delete_row(&id),
            }
        }
        if !(now + 1..=value::later(now, GRANT_REPEAT)).contains(&limiter.repeat_at_ms) {
            limiter.repeat_at_ms = value::later(now, GRANT_REPEAT);
        }
        let due = limiter.next_grant_ms().map_or(limiter.repeat_at_ms, |due| due.min(limiter.repeat_at_ms));
        cx.remind_by(REMINDER, value::system_time(due));
    }
}

fn send_grants(cx: &Context, grants: Grants) {
    for (run, tickets) in grants {
        cx.client_named::<RunsClient>(cx.service())
            .by_key(&run)
            .grant_tickets(cx.key(), tickets)
            .after_commit(cx);
    }
}
