//! Hands over all of an instance's mailboxes when its node stops or the policy drains it.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::mailbox::{
    Standing,
    cluster::{EXCHANGE_TIMEOUT, POLL_DELAY},
    instance::Instance,
    instance_state::InstanceState,
};

/// The part of the drain timeout reserved for closing the store.
const TIME_TO_CLOSE: Duration = Duration::from_secs(1);

/// Whether the instance is no longer a member, and holds no mailbox.
fn has_left(state: &InstanceState) -> bool {
    // `own_standing` is the membership status of this instance.
    state.members.own_standing().is_none_or(|own| own == Standing::Left)
        && state.held_mailboxes().next().is_none()
}

impl InstanceState {
    /// Takes the next step out of the members, if it is due. Returns whether it was.
    pub(super) fn continue_leaving(&mut self) -> bool {
        let next = match self.members.own_standing() {
            Some(Standing::Serving) => Standing::Leaving,
            Some(Standing::Leaving) if self.held_mailboxes().next().is_none() => Standing::Left,
            _ => return false,
        };
        self.set_standing(next);
        true
    }

    /// Describes what a drain of this instance still waits for.
    pub(super) fn left_to_hand_over(&self) -> Option<String> {
        let (members, count) = (&self.members, self.held_mailboxes().count());
        let (is_done, can_leave) = if self.is_shared {
            let can_leave = members.live_owner("", false).is_some_and(|it| !members.drained.contains(it));
            (can_leave && count == 0 && members.drained.contains(&self.name), can_leave)
        } else {
            (has_left(self) && members.is_known_to_all(), members.is_drained_out())
        };
        let obstacle = match members.unavailable().next() {
            Some(member) => format!("; {member} is unavailable: start it, or see `qmesh mailbox forget`"),
            None if can_leave => String::new(),
            None => "; no other instance accepts them: start or undrain one".to_owned(),
        };
        (!is_done).then(|| format!("mailboxes to hand over: {count}{obstacle}"))
    }
}

impl Instance {
    /// Hands all mailboxes to the other members. If the handover is incomplete, the node's shutdown counts as
    /// unfinished.
    pub(super) async fn leave(&self) {
        let (must_hand_over, unavailable_member) = self.with(|state| {
            let has_peers = state.members.holders().any(|name| *name != state.name);
            (
                has_peers && !state.has_lost_store() && !has_left(state),
                state.members.unavailable().next().cloned(),
            )
        });
        if !must_hand_over {
            return;
        }
        let why = if let Some(unavailable_member) = unavailable_member {
            // Do not leave while a member is unavailable. That member last reported that it holds no rows for
            // this instance. Leaving would change this instance's entry in the member list, which invalidates
            // the report. Without the report, empty mailboxes would be unavailable after a restart.
            format!("{unavailable_member} is unavailable")
        } else {
            let time_left = self.node.time_to_stop().saturating_sub(TIME_TO_CLOSE);
            match timeout(time_left, self.hand_all_over()).await {
                Ok(()) => "no other instance accepts them".to_owned(),
                Err(_late) => "the drain timeout has passed".to_owned(),
            }
        };
        let (is_finished, mailboxes) = self.with(|state| (has_left(state), state.held_mailboxes().count()));
        if !is_finished {
            self.node.diagnostics().note_unfinished(format!(
                "the handover of mailboxes is unfinished, since {why}: {mailboxes} stay on this node, and the \
                 mailboxes that it owns are unavailable until it restarts; keep its file"
            ));
        }
    }

    /// Hands over mailboxes for as long as another member can accept them.
    async fn hand_all_over(&self) {
        if !self.with(|state| state.members.has_successor()) {
            return;
        }
        self.with(InstanceState::continue_leaving);
        let mut progress_at = Instant::now();
        while progress_at.elapsed() < EXCHANGE_TIMEOUT {
            self.exchange_membership().await;
            if self.move_strays().await {
                progress_at = Instant::now();
            }
            let is_done = self.with(|state| {
                state.continue_leaving();
                !state.members.has_successor() || (has_left(state) && state.members.is_known_to_all())
            });
            if is_done {
                break;
            }
            sleep(POLL_DELAY).await;
        }
    }
}
