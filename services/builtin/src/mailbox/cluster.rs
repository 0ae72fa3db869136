//! The loop in which an instance joins its peers and rebalances mailboxes with them.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use qmesh::{ServiceClient as _, directory::NodeState};
use tokio::time::{sleep, timeout};

use crate::mailbox::{
    MailboxError, Meeting, SERVICE, Standing, StoreError,
    instance::Instance,
    instance_state::{InstancePhase, InstanceState, MEMBERS},
    members::Location,
};

/// How often an idle instance checks for membership or handover work.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two checks for membership or handover work.
pub(super) const POLL_DELAY: Duration = Duration::from_millis(10);
/// How often an instance lists its mailboxes in a shared store while the directory is unchanged.
const LIST_EVERY: Duration = Duration::from_secs(10);
/// Timeout for a membership exchange with another instance.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent mailbox handovers, and maximum concurrent membership exchanges.
const MOVES_MAX: usize = 16;

impl Instance {
    /// Keeps the state's view of the directory and the drains up to date. Never returns.
    pub(super) async fn watch_directory(&self) {
        let (mut directory, mut drains) = (self.node.directory().watch(), self.node.watch_drains(SERVICE));
        loop {
            let changes = tokio::select! {
                biased;
                changes = directory.next() => changes,
                () = drains.changed() => Vec::new(),
            };
            for change in changes {
                if let qmesh::directory::Change::Updated { before, after } = change
                    && before.incarnation != after.incarnation
                {
                    self.with(|state| state.members.on_peer_restart(&after.name));
                }
            }
            self.refresh_peers();
        }
    }

    fn refresh_peers(&self) {
        let snapshot = self.node.directory().snapshot();
        let others = || {
            snapshot
                .nodes()
                .filter(|record| self.instances.is_instance(record) && record.id != self.node.id())
        };
        let live =
            others().filter(|record| record.state == NodeState::Ready).map(|record| record.name.clone());
        let present = others().map(|record| record.name.clone()).collect();
        let drains = self.node.watch_drains(SERVICE);
        let all = others().map(|record| &*record.name).chain([self.node.name()]);
        self.with(|state| {
            state.members.drained = all.filter(|name| drains.is_drained(name)).map(str::to_owned).collect();
            state.members.update_peers(live.collect(), present);
            state.wake_receivers();
        });
        self.changed.notify_waiters();
    }

    /// Participates in the cluster until the node drains.
    pub(super) async fn participate(
        self: &Arc<Self>,
        draining: impl Future<Output = ()>,
    ) -> Result<(), StoreError> {
        let (is_shared, is_alone) = self.with(|state| (state.is_shared, state.members.is_alone()));
        let serving = async {
            if !is_alone {
                // Wait until the directory has been filled.
                self.node.knows_mesh().await;
            }
            self.refresh_peers();
            if is_shared { self.serve_from_shared_store().await } else { self.serve_from_own_store().await }
        };
        tokio::select! {
            biased;
            () = draining => {}
            failed = serving => return Err(failed),
        }
        self.enter_phase(InstancePhase::Stopping);
        Ok(())
    }

    fn report_lost_store(&self) {
        tracing::error!(
            target: "qmesh::mailbox",
            "this node has a different store than before, or an older copy, and serves no mailbox; start it with its own \
             store, or accept the loss of its messages and settings with `qmesh mailbox forget {}`",
            self.node.name()
        );
    }

    fn enter_phase(&self, phase: InstancePhase) {
        self.with(|state| {
            if !matches!(state.phase, InstancePhase::Ended(_)) {
                state.phase = phase;
            }
        });
        self.changed.notify_waiters();
    }

    /// Serves from a shared store: loads the mailboxes that this instance owns, and unloads the others.
    /// Returns only if the store fails.
    async fn serve_from_shared_store(self: &Arc<Self>) -> StoreError {
        if self.with(|state| state.has_lost_store()) {
            self.report_lost_store();
        }
        self.enter_phase(InstancePhase::Serving);
        loop {
            let changed = pin!(self.changed.notified());
            self.with(|state| {
                let is_elsewhere =
                    |name: &&Arc<str>| matches!(state.locate(name), Ok(Location::Elsewhere(_)));
                for mailbox in state.mailboxes.keys().filter(is_elsewhere).cloned().collect::<Vec<_>>() {
                    state.step(&mailbox, self.now(), |queues, ctx| queues.release_all(ctx));
                    state.unload(&mailbox);
                }
            });
            let stored = match self.stored_mailboxes().await {
                Ok(stored) => stored,
                Err(why) => return why,
            };
            for mailbox in stored {
                if self.with(|state| state.locate(&mailbox)) == Ok(Location::Load)
                    && self.load(&mailbox).await.is_err()
                {
                    break;
                }
            }
            let _changed_or_due = timeout(LIST_EVERY, changed).await;
        }
    }

    /// Serves as a member with a store of its own. Never returns.
    async fn serve_from_own_store(&self) -> StoreError {
        let membership_loop = async {
            let mut was_lost = false;
            loop {
                let changed = pin!(self.changed.notified());
                self.exchange_membership().await;
                let is_lost = self.with(|state| state.has_lost_store());
                if is_lost && !was_lost {
                    self.report_lost_store();
                }
                was_lost = is_lost;
                let has_changed = self.with(|state| {
                    if state.has_lost_store() {
                        return false;
                    }
                    if state.members.is_drained_out() {
                        return state.continue_leaving();
                    }
                    // The membership status of this instance.
                    let standing = state.members.own_standing();
                    // An instance that was stopped or undrained while leaving rejoins at once, because it
                    // still has messages.
                    let should_join = standing == Some(Standing::Leaving)
                        || (standing != Some(Standing::Serving) && state.members.may_join());
                    if should_join {
                        state.set_standing(Standing::Serving);
                    }
                    should_join
                });
                if has_changed {
                    self.exchange_membership().await;
                }
                if has_changed || self.with(|state| state.phase == InstancePhase::Starting) {
                    self.enter_phase(InstancePhase::Serving);
                }
                let _changed_or_due = timeout(POLL_INTERVAL, changed).await;
                sleep(POLL_DELAY).await;
            }
        };
        let handover_loop = async {
            loop {
                let changed = pin!(self.changed.notified());
                self.move_strays().await;
                let _changed_or_due = timeout(POLL_INTERVAL, changed).await;
                sleep(POLL_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            never = membership_loop => never,
            never = handover_loop => never,
        }
    }

    /// Hands over stray mailboxes, which are held here but owned by another live member. Returns whether any
    /// moved.
    pub(super) async fn move_strays(&self) -> bool {
        let strays: BTreeSet<_> = self.with(|state| {
            if state.has_lost_store() {
                return BTreeSet::new();
            }
            state.remove_obsolete_marks();
            let stray = |mailbox: &str| {
                let owner = state.members.owner(mailbox)?;
                (owner != state.name && state.members.is_live(owner))
                    .then(|| (mailbox.to_owned(), owner.to_owned()))
            };
            state.held_mailboxes().filter_map(stray).collect()
        });
        let moves = stream::iter(strays).map(|(mailbox, owner)| async move {
            // The owner may have become unavailable during the earlier handovers.
            if !self.with(|state| state.members.is_live(&owner)) {
                return false;
            }
            let moved = self.hand_over(&mailbox, &owner, true).await;
            moved.inspect_err(|error| tracing::debug!(target: "qmesh::mailbox", mailbox, owner, %error, "the mailbox has not moved")).is_ok()
        });
        let has_moved =
            moves.buffer_unordered(MOVES_MAX).fold(false, |any, moved| async move { any || moved }).await;
        if has_moved {
            self.changed.notify_waiters();
        }
        has_moved
    }

    pub(super) async fn exchange_membership(&self) {
        let peers =
            stream::iter(self.with(|state| state.members.peers_to_update(&state.stand_in_mailboxes())));
        let meet = |peer: String| async move {
            match self.meet(&peer).await {
                Ok(()) => {}
                Err(MailboxError::Invalid(why)) => self.store_mismatch_warning.call_once(|| {
                    tracing::warn!(target: "qmesh::mailbox", peer, why, "the messages of a mailbox may end up in two stores");
                }),
                Err(error) => {
                    tracing::debug!(target: "qmesh::mailbox", peer, %error, "the handshake with another instance failed");
                }
            }
        };
        peers.for_each_concurrent(MOVES_MAX, meet).await;
    }

    /// Exchanges membership reports with one peer. A [`Meeting`] is such a report.
    async fn meet(&self, peer: &str) -> Result<(), MailboxError> {
        let own_report = self.report_for(peer).await?;
        let peer_report =
            self.client.at(peer).meet(own_report.clone()).timeout(EXCHANGE_TIMEOUT).fail_fast().await?;
        self.with(|state| state.members.record_sent(peer, own_report));
        self.apply_report(peer, &peer_report)
    }

    /// Returns the membership report to send to a peer, once the state that it describes is on disk.
    pub(super) async fn report_for(&self, peer: &str) -> Result<Meeting, MailboxError> {
        let (meeting, commit) = self.with(|state| {
            let mut meeting = state.members.build_report(peer, state.held_mailboxes());
            // List the mailboxes that this instance serves in place of an unavailable owner.
            meeting.kept = state.stand_in_mailboxes();
            (meeting, state.commit(MEMBERS, [], true))
        });
        commit.wait().await.map(|_no_rows| meeting)
    }

    /// Applies a peer's membership report.
    pub(super) fn apply_report(&self, peer: &str, meeting: &Meeting) -> Result<(), MailboxError> {
        let has_changed = self.with(|state| {
            let before = (state.members.stored.clone(), state.members.has_lost_store(peer));
            state.merge_members(meeting)?;
            if state.change_members(|members| members.apply_report(peer, meeting)) {
                state.finish_transfers_from(peer);
            }
            Ok::<_, MailboxError>(
                state.members.stored != before.0 || state.members.has_lost_store(peer) != before.1,
            )
        });
        if has_changed? {
            self.changed.notify_waiters();
        }
        Ok(())
    }
}

impl InstanceState {
    /// Changes the membership status of this instance.
    pub(super) fn set_standing(&mut self, standing: Standing) {
        let name = self.name.clone();
        self.change_members(|members| members.set(&name, standing));
    }
}
