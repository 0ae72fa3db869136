//! A node's copy of the traffic policy: verifies it, obeys it, stores it, and passes it on.
//!
//! The policy with the highest number holds, and of two with the same number the one with the higher digest.
//! The verdicts on canaries travel with it. A node that cannot read the newest policy passes it on, and keeps
//! obeying the last one that it could read.

mod stored;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use qmesh_transport::SignedPolicy;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    events::{self, MeshEvent},
    node::{
        NodeInner,
        known_policy::{Known, ORPHANED, Rejection, Transfer, digest},
        spread::{self, Spreading},
    },
    policy::{
        canary::{Progress, Verdict},
        document::Document,
        in_force::InForce,
    },
    report::policy::NodePolicy,
    task::Changes,
    wire::{
        control,
        link::Link,
        messages::{PolicyStamp, control::Kind},
    },
};

/// Fetches newer policies and verdicts as peers announce them.
pub(crate) async fn run(node: &NodeInner) -> std::convert::Infallible {
    let announcements = node.parts.policy.announced.follow();
    spread::run(node, Spreading { announcements, lack: NodeInner::lacks_policy_from, fetch }).await
}

fn fetch<'a>(node: &'a NodeInner, link: &'a Link) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let Some(failures) = node.lacks_policy_from(link) else { return };
        let (announced, own) = (link.announced_policy.lock().stamp, node.parts.policy.known.lock().stamp);
        let peer = link.session().peer().name();
        let adopted =
            node.control().fetch_policy(link, own.digest).await.map(|it| node.adopt_transfer(peer, it));
        if let Err(why) = &adopted {
            tracing::debug!(target: "qmesh::runtime", peer, %why, "no policy was received");
        }
        let mut state = link.announced_policy.lock();
        state.failures = if adopted == Ok(true) { 0 } else { failures.saturating_add(1) };
        // The peer may have fewer verdicts than this node, so the stamps can still differ.
        if adopted == Ok(true) && state.stamp == announced {
            state.stamp = PolicyStamp::default();
        }
    })
}

impl NodeInner {
    pub(crate) fn policy(&self) -> Arc<InForce> {
        self.parts.policy.in_force.load_full()
    }

    pub(crate) fn policy_changes(&self) -> &Arc<Changes> {
        &self.parts.policy.changed
    }

    /// What this node has, for a recipient that has the policy with the digest `known`.
    pub(crate) fn policy_transfer(&self, known: u64) -> Transfer {
        let own = self.parts.policy.known.lock();
        let PolicyStamp { number, digest, .. } = own.stamp;
        let policy = own.newest.as_ref().filter(|_| digest != known).map(|it| it.text().to_owned());
        Transfer {
            number,
            digest,
            policy,
            verdicts: own.verdicts.values().cloned().collect(),
            is_orphaned: own.is_orphaned(),
        }
    }

    /// Which policy this node has. The faults and canaries are left empty.
    pub(crate) fn known_policy(&self) -> NodePolicy {
        let Known { stamp: PolicyStamp { number, digest, .. }, unreadable, unstored, .. } =
            &*self.parts.policy.known.lock();
        let (unreadable, unstored) = (unreadable.clone(), unstored.clone());
        NodePolicy { number: *number, digest: *digest, unreadable, unstored, ..NodePolicy::default() }
    }

    /// Adopts an operator's policy, provided that the current one has the digest `replaces`.
    pub(crate) fn submit_policy(&self, text: &str, replaces: u64) -> Result<(), Rejection> {
        let signed = self.current_credentials().read_policy(text)?;
        self.update_policy(|known| {
            known.check_newer(&signed)?;
            if known.stamp.digest != replaces {
                return Err(Rejection::Conflict);
            }
            self.install(known, signed);
            Ok(())
        })
    }

    /// Adopts this node's own verdict as a judge.
    pub(crate) fn submit_verdict(&self, verdict: Verdict) {
        self.update_policy(|known| known.merge([verdict]));
    }

    /// Adopts what a peer has. Returns `false` if its policy does not verify.
    fn adopt_transfer(&self, peer: &str, Transfer { policy, verdicts, .. }: Transfer) -> bool {
        let signed = policy.map(|text| self.current_credentials().read_policy(&text)).transpose();
        if let Err(error) = &signed {
            let event = || MeshEvent::RecordRejected { from: peer.to_owned(), reason: error.to_string() };
            self.events().emit_limited(&self.events().rejected_records, event);
        }
        let Ok(signed) = signed else { return false };
        self.update_policy(|known| {
            if let Some(signed) = signed.filter(|signed| known.check_newer(signed).is_ok()) {
                self.install(known, signed);
            }
            known.merge(verdicts);
        });
        true
    }

    /// Lets any valid policy replace one whose signer is no longer trusted. That one stays in force until then.
    pub(super) fn reverify_policy(&self) {
        let credentials = self.current_credentials();
        self.update_policy(|known| {
            if known.newest.take_if(|newest| credentials.read_policy(newest.text()).is_err()).is_some() {
                known.stamp = PolicyStamp::default();
            }
        });
    }

    /// Runs a change. If it has an effect, applies the result, announces it and stores it.
    fn update_policy<T>(&self, change: impl FnOnce(&mut Known) -> T) -> T {
        let mut known = self.parts.policy.known.lock();
        let (stamp, before) = (known.stamp, self.policy());
        let result = change(&mut known);
        let verdicts = serde_json::json!(known.verdicts.values().collect::<Vec<_>>()).to_string();
        known.stamp.verdicts = if known.verdicts.is_empty() { 0 } else { xxh3_64(verdicts.as_bytes()) };
        if known.stamp == stamp {
            return result;
        }
        let in_force = self.policy();
        self.follow_verdicts(&known, &before, &in_force);
        self.services_changed();
        self.parts.policy.changed.bump();
        self.links().iter().for_each(|link| announce(link, known.stamp));
        known.unstored =
            if known.is_orphaned() { Some(ORPHANED.to_owned()) } else { self.store_policy(&known).err() };
        drop(known);
        // The program's own policies run here, so the lock has to be free.
        if !Arc::ptr_eq(&before, &in_force) {
            self.reauthorize();
            if before.drained != in_force.drained {
                self.announce_drains(&before, &in_force);
            }
        }
        result
    }

    fn install(&self, known: &mut Known, signed: SignedPolicy) {
        let number = signed.number();
        (known.stamp.number, known.stamp.digest) = (number, digest(&signed));
        let read = serde_json::from_str::<Document>(signed.content()).and_then(|document| {
            Ok((
                InForce::new(number, &document, self.clock().now_ms())?.continuing(&self.policy()),
                document.rollouts(),
            ))
        });
        known.unreadable = read.as_ref().err().map(events::why);
        self.events().emit(match known.unreadable.clone() {
            None => MeshEvent::PolicyApplied { number },
            Some(why) => MeshEvent::PolicyUnreadable { number, why },
        });
        if let Ok((in_force, rollouts)) = read {
            known.verdicts.retain(|rollout, _| rollouts.contains(rollout));
            // Set the verdicts first, so that no call sees an aborted canary at its first step.
            for (service, rollout) in &in_force.rollouts {
                *rollout.verdict.lock() =
                    known.verdicts.get(&(service.clone(), rollout.canary.rollout)).cloned();
            }
            (known.obeyed, known.rollouts) = (Some(signed.clone()), rollouts);
            self.parts.policy.in_force.store(Arc::new(in_force));
        }
        known.newest = Some(signed);
    }

    /// Passes the verdicts to the rollouts in force, and reports those that have moved on.
    fn follow_verdicts(&self, known: &Known, before: &InForce, in_force: &InForce) {
        for (service, rollout) in &in_force.rollouts {
            let Some(verdict) = known.verdicts.get(&(service.clone(), rollout.canary.rollout)) else {
                continue;
            };
            let was_running = before.rollouts.get(service).is_some_and(|earlier| {
                earlier.canary.rollout == verdict.rollout && earlier.progress() < verdict.progress
            });
            *rollout.verdict.lock() = Some(verdict.clone());
            if !was_running {
                continue;
            }
            let (service, version) = (service.clone(), rollout.canary.version.clone());
            let (stable, canary) = (verdict.stable.to_string(), verdict.canary.to_string());
            self.events().emit(match verdict.progress {
                Progress::Step(_) => {
                    let share = verdict.progress.share(&rollout.canary).to_string();
                    MeshEvent::CanaryAdvanced { service, version, share, canary, stable }
                }
                Progress::Promoted => MeshEvent::CanaryPromoted { service, version, canary, stable },
                Progress::Aborted => {
                    MeshEvent::CanaryAborted { service, version, why: verdict.why.clone(), canary, stable }
                }
            });
        }
    }

    /// Announces weight 0 for the drained services, which moves their keys and also reaches older callers.
    fn announce_drains(&self, before: &InForce, in_force: &InForce) {
        for service in self.own_service_names() {
            match [before, in_force].map(|policy| policy.is_drained(self.name(), &service)) {
                [false, true] => self.events().emit(MeshEvent::ServiceDrained { service }),
                [true, false] => self.events().emit(MeshEvent::ServiceUndrained { service }),
                _ => {}
            }
        }
        if let Err(error) = self.announce_services() {
            tracing::warn!(target: "qmesh::runtime", %error, "cannot update the weights in the directory");
        }
    }

    /// Tells a new peer what this node has.
    pub(crate) fn announce_policy(&self, link: &Link) {
        let known = self.parts.policy.known.lock();
        if known.stamp.number > 0 {
            announce(link, known.stamp);
        }
    }

    pub(crate) fn handle_announced_policy(&self, link: &Link, stamp: PolicyStamp) {
        link.announced_policy.lock().stamp = stamp;
        if self.lacks_policy_from(link).is_some() {
            self.parts.policy.announced.bump();
        }
    }

    /// See [`Spreading::lack`].
    fn lacks_policy_from(&self, link: &Link) -> Option<u32> {
        let theirs = *link.announced_policy.lock();
        // The peer's revocations come first, because its policy may end a lockout.
        if theirs.stamp.number == 0 || self.lacks_list_from(link) {
            return None;
        }
        let own = self.parts.policy.known.lock().stamp;
        let order = (theirs.stamp.number, theirs.stamp.digest).cmp(&(own.number, own.digest));
        let has_other_verdicts = ![0, own.verdicts].contains(&theirs.stamp.verdicts);
        (order.is_gt() || (order.is_eq() && has_other_verdicts)).then_some(theirs.failures)
    }
}

fn announce(link: &Link, stamp: PolicyStamp) {
    control::send(&link.control, Kind::Policy(stamp));
}
